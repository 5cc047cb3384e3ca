"""Counts the instructions of each command on keys, beside Redis 8, and lists the worst ratios.

The commands are those of large_keys.txt, and of the first section of reservations.txt. Each runs once in a round,
alone and in MULTI, between two LOLWUT, at which callgrind writes its counts. The least count of the rounds has
the least background work. Commands that the other server refuses are left out.
"""

import itertools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ..case import Run, case
from ..client import encode
from ..servers import Callgrind
from .large_keys import CONTENTS, Keys, exchange, is_error, member
from .reservations import sections

# The elements of a collection, and the bytes of a string.
SIZES = {"small": (100, 100), "large": (5000, 100_000)}
WAYS = ("alone", "in MULTI")
# The label of the count of a PING.
NOTHING = "nothing"


class Tour:
    """The commands of one size on one server. `counts` gets the least count of each."""

    def __init__(self, counter: Callgrind, size: str, only: str, counts: dict[str, int]) -> None:
        self.counter, self.size, self.only, self.counts = counter, size, only, counts
        self.connection = counter.node.connect()
        elements, value_bytes = SIZES[size]
        self.keys = Keys(elements, member, self.dump)
        self.value = "v" * value_bytes
        keys = [f"key:{number}" for number in range(elements // 50)]
        self.names = {
            "v": self.value,
            "keys": " ".join(keys),
            "pairs": " ".join(f"{key} {self.value[::20]}" for key in keys),
            "absent": " ".join(f"absent:{number}" for number in range(elements // 10)),
        }

    def dump(self) -> Any:
        return self.connection.ask("DUMP", "{from}list") or self.connection.ask("DUMP", "{from}text")

    def request(self, text: str, way: int = 0) -> bytes:
        return encode(self.keys.words(text, way, **self.names)[0])

    def measure(self, label: str, request: bytes) -> None:
        replies = []
        count = self.counter.count_once(lambda: replies.append(exchange(self.connection, request)))
        if not is_error(replies[0].removeprefix(b"+OK\r\n").removeprefix(b"+QUEUED\r\n")):
            self.counts[label] = min(count, self.counts.get(label, count))

    def run_line(self, before: list[str], text: str, after: list[str], way: int) -> None:
        for other in before:
            exchange(self.connection, self.request(other, way))
        request = self.request(text, way)
        request = encode(["MULTI"]) + request + encode(["EXEC"]) if way else request
        if text.startswith(self.only):
            self.measure(f"`{text}`, {self.size}, {WAYS[way]}", request)
        else:
            exchange(self.connection, request)
        for other in after:
            exchange(self.connection, self.request(other, way))

    def run(self) -> None:
        self.connection.ask("FLUSHALL")
        for kind, lines in zip(CONTENTS, sections("large_keys.txt"), strict=True):
            self.measure(NOTHING, encode(["PING"]))
            for request in itertools.chain(*map(self.keys.requests, ["tenth", kind])):
                exchange(self.connection, request)
            for line, way in itertools.product(lines, range(len(WAYS))):
                text, *after = line[2:].split(" && ")
                self.run_line([], text, after, way)
            exchange(self.connection, self.request(f"DEL @{kind} @to"))
        for line, way in itertools.product(sections("reservations.txt")[0], range(len(WAYS))):
            *before, text = line[2:].split(" && ")
            self.connection.ask("MSET", "{from}text", self.value, "{from}number", 1)
            self.run_line(before, text, [], way)


def ratios(ours: dict[str, int], theirs: dict[str, int]) -> Iterator[tuple[float, str]]:
    return ((ours[label] / theirs[label], label) for label in ours.keys() & theirs.keys() - {NOTHING})


@case("cc", "valgrind", "redis-server-8", sizes=("small",), rounds=1, only="HGET ")
def all_commands(
    run: Run, *, sizes: tuple[str, ...] = tuple(SIZES), rounds: int = 4, only: str = "", rows: int = 20
) -> None:
    """Thousands of instructions for each command on one node, with those of a round trip. Lists the worst ratios."""

    def count_all(counter: Callgrind) -> dict[str, int]:
        counts: dict[str, int] = {}
        for size, _ in itertools.product(sizes, range(rounds)):
            Tour(counter, size, only, counts).run()
        # A count includes LOLWUT, and an ECHO behind the command. A PING stands for each of the three.
        return {label: count - 2 * counts[NOTHING] // 3 for label, count in counts.items()}

    other = Callgrind(run.stack, run.before or "redis-server-8", is_marked=True)
    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(count_all, [other, Callgrind(run.stack, run.caskd, run.flags, is_marked=True)])
    run.table("command", "before" if run.before else other.node.name, "Caskade", "ratio")
    ranked = sorted(ratios(ours, theirs), reverse=True)
    for ratio, label in ranked[:rows]:
        run.row(label, f"{theirs[label] / 1000:,.0f}", f"{ours[label] / 1000:,.0f}", f"{ratio:.2f}")
    run.note(f"The median ratio of {len(ranked)} cases is {ranked[len(ranked) // 2][0]:.2f}.")
