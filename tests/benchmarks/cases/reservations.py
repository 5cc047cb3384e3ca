"""Compares the memory that each command allocates with the memory that it has reserved.

A build for tests counts both at each allocation (`DEBUG ALLOCATIONS`). The commands are in large_keys.txt and
reservations.txt. Fails if a command has no line there, or if a node's peak exceeds that of its reservations by
more than `SLACK_BYTES` and a quarter. The pool leaves more than that unused, and a buffer that has doubled counts in
full. Memory that is left after the command, such as the index, does not count.
"""

import hashlib
import itertools
import re
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from ..case import Run, case
from ..client import Connection, ReplyError, encode
from ..processes import Failure
from ..servers import Cluster, slot_of
from .large_keys import CONTENTS, Keys, commands_of, exchange, is_error, member

# The buffers of links and of the log, and the first memory of an interpreter.
SLACK_BYTES = 2 << 20
# What the connections of this case keep reserved.
IDLE_BYTES_MAX = 256 << 10
FLAGS = (
    "--sync never --debug-commands --memory-limit 512M --index ordered --memcached-listen 127.0.0.1:0"
    " --max-file-size 2G --scrub-bytes-per-s 0 --merge-window never --lease-ms 20000 --request-timeout-ms 60000"
    " --redirect proxy"
)
IDLE_WITHIN_S = 90
PAUSES_S = (0.0, 0.5, 2.0)
WAYS = ("alone", "pipelined", "MULTI", "script")
PIPELINED = 4
ECHO = "return(ARGV[1])"
LIBRARY = "#!lua name=l\nredis.register_function{function_name='echo',flags={'no-writes'},callback=function(k,a) return a end}"
# Upper bound of the results of `unpack` in Lua.
UNPACKED_MAX = 7000
MEMCACHED_PAGE = Path(__file__).parents[3] / "docs/memcached.md"


class Size(NamedTuple):
    elements: int
    element_bytes: int
    value_bytes: int


SIZES = {"small": Size(1000, 36, 100), "many": Size(20_000, 36, 500_000), "long": Size(1000, 3000, 4 << 20)}


class Peak(NamedTuple):
    allocated: int
    reserved: int

    def excess(self) -> int:
        return self.allocated - self.reserved * 5 // 4 - SLACK_BYTES


def sections(name: str) -> list[list[str]]:
    _, *texts = Path(__file__).with_name(name).read_text().strip().split("\n\n")
    return [[line for line in text.splitlines() if not line.startswith("#")] for text in texts]


class Audit:
    """Commands of one size through one node of a cluster. `rows` gets the worst node of each run."""

    def __init__(self, cluster: Cluster, node: int, size: Size, target: int, label: str) -> None:
        self.port, self.label = cluster.ports[node], label
        self.connection, self.observers = Connection(self.port), [Connection(port) for port in cluster.ports]
        self.keys = Keys(size.elements, lambda k: member(k).ljust(size.element_bytes, "-"), self.dump)
        self.value, keys = "v" * size.value_bytes, [f"key:{number}" for number in range(100)]
        self.names = {
            "v": self.value,
            "keys": " ".join(keys),
            "pairs": " ".join(f"{key} {self.value[::20]}" for key in keys),
            "absent": " ".join(f"absent:{number}" for number in range(size.elements)),
            "echo": ECHO,
            "sha": hashlib.sha1(ECHO.encode()).hexdigest(),
            "slot": slot_of("from"),
            "partition": slot_of("from") // 16,
            "target": target,
        }
        self.rows: dict[str, Peak] = {}
        self.latest, self.pause_s = "", 0.0
        self.faults: list[str] = []

    def dump(self) -> Any:
        return self.connection.ask("DUMP", "{from}list") or self.connection.ask("DUMP", "{from}text")

    def peaks(self) -> list[Any]:
        return [observer.ask("DEBUG", "ALLOCATIONS") for observer in self.observers]

    def idle_peaks(self) -> list[Any]:
        """Returns the figures once all reservations have returned."""
        time.sleep(self.pause_s)
        end = time.monotonic() + IDLE_WITHIN_S
        while any(granted > IDLE_BYTES_MAX for *_, granted in self.peaks()):
            if time.monotonic() > end:
                raise Failure(f"reservations have not returned after {self.latest}: {self.peaks()}")
            time.sleep(0.01)
        return self.peaks()

    def words(self, text: str, way: int = 0) -> tuple[list[Any], list[str]]:
        words, keys = self.keys.words(text.replace("{{", "\0").replace("}}", "\1"), way, **self.names)
        literal = {"LIBRARY": LIBRARY} | {it: it.replace("\0", "{").replace("\1", "}") for it in words[1:2]}
        return [literal.get(word, word) for word in words[:4]] + words[4:], keys

    def note(self, label: str, before: list[Any]) -> None:
        after = self.peaks()
        peaks = (Peak(new[0] - max(old[1], new[1]), new[2]) for old, new in zip(before, after, strict=True))
        peak, label = max(peaks, key=Peak.excess), f"{label}, {self.label}"
        self.rows[label] = min(peak, self.rows.get(label, peak), key=Peak.excess)
        self.latest = label

    def measure(self, connection: Connection, text: str, way: int, must_succeed: bool) -> None:
        words, keys = self.words(text, way)
        script = ["EVAL", "return redis.call(unpack(ARGV))", len(keys), *keys, *words[:UNPACKED_MAX]]
        commands = [[words], [words] * PIPELINED, [["MULTI"], words, ["EXEC"]], [script]][way]
        request, before = encode(*commands), self.peaks() if text in ("EXEC", "DISCARD") else self.idle_peaks()
        if words[0] in ("QUIT", "MONITOR", "MULTI") or words[0].endswith("SUBSCRIBE"):
            connection.socket.sendall(request)
            reply = connection.socket.recv(1 << 20)
        else:
            reply = exchange(connection, request)
        self.note(f"{text}, {WAYS[way]}", before)
        if must_succeed and is_error(reply):
            self.faults.append(f"{text}, {WAYS[way]}, {self.label}: {reply[:200]!r}")

    def tries(self) -> Iterator[None]:
        """Repeats a run with an excess, after a pause: earlier commands leave work to the background."""
        for pause_s in PAUSES_S:
            self.pause_s = pause_s
            yield
            if self.rows[self.latest].excess() <= 0:
                return

    def run_all(self, texts: list[str], way: int, connection: Connection) -> None:
        for text in texts:
            connection.send(self.words(text, way)[0])
            connection.read()

    def run_collections(self, only: str) -> None:
        for kind, section in zip(CONTENTS, sections("large_keys.txt"), strict=True):
            # Some lines need those before them.
            lines = section if any(re.search(only, line) for line in section) else []
            for request in itertools.chain(*map(self.keys.requests, ["tenth", kind] if lines else [])):
                exchange(self.connection, request)
            # The pipeline comes last, because it takes the most away.
            for line, way in [*itertools.product(lines, (0, 2, 3)), *itertools.product(lines, (1,))]:
                text, *afterwards = line[2:].split(" && ")
                for _ in self.tries():
                    self.measure(self.connection, text, way, way == 0 and not self.latest.startswith(f"{text},"))
                    self.run_all(afterwards, way, self.connection)
            self.run_all([f"DEL @{kind} @to"], 0, self.connection)

    def run_line(self, line: str) -> None:
        *preparations, text = line[2:].split(" && ")
        for way in range(1 if line[0] == "1" else len(WAYS)):
            for _ in self.tries():
                self.connection.ask("MSET", "{from}text", self.value, "{from}number", 1)
                connection = Connection(self.port)
                self.run_all(preparations, way, connection)
                self.measure(connection, text, way, line[0] == "=" and way == 0)

    def run_memcached(self, line: str, port: int) -> None:
        text = re.sub(r"\{(.*?)\}", lambda part: str(eval(part[1], dict(self.names))), line[2:])
        for count in (it for it in (1, PIPELINED) for _ in self.tries()):
            self.connection.ask("MSET", "text", self.value, "number", 1)
            with socket.create_connection(("127.0.0.1", port)) as stream:
                request, before = (text.replace(r"\r\n", "\r\n") + "\r\n").encode() * count, self.idle_peaks()
                stream.sendall(request + b"quit\r\n")
                while stream.recv(1 << 20):
                    pass
            self.note(f"{line[2:]}, {count} for memcached", before)

    def run(self, only: str, memcached: int) -> None:
        self.run_collections(only)
        of_keys, alone, of_memcached, bare = sections("reservations.txt")
        for line in (*(f"1 {name}" for name in " ".join(bare).split()), *of_keys, *alone, *of_memcached):
            if re.search(only, line):
                self.run_memcached(line, memcached) if line[0] == "m" else self.run_line(line)
        self.idle_peaks()


def without_a_case(connection: Connection) -> list[str]:
    *lines, of_memcached, bare = sections("large_keys.txt") + sections("reservations.txt")
    known = {line.split()[1] for line in itertools.chain(*lines)} | {line.split(" && ")[-1].split()[0] for line in itertools.chain(*lines)}
    lacking = {name.split()[0] for name, _group in commands_of(connection)} - known - set(" ".join(bare).split())
    table = MEMCACHED_PAGE.read_text().partition("| command | support |")[2].partition("\n\n")[0]
    names = {name for row in table.splitlines()[2:] for name in re.findall(r"(?:^\| |, )`(\w+)", row.partition(" | ")[0])}
    return sorted(lacking | names - {"sizes", "slabs"} - {line.split()[1] for line in of_memcached})


@case(sizes=("small",), only="^. GET ")
def reservations(run: Run, *, sizes: tuple[str, ...] = tuple(SIZES), only: str = "") -> None:
    """Each command's memory beside its reservation, or that of the lines that match `only`."""
    target = run.caskade(1, "--sync never").ports[0]
    cluster = run.caskade(3, FLAGS)
    try:
        Connection(cluster.ports[0]).ask("DEBUG", "ALLOCATIONS")
    except ReplyError:
        raise Failure("this caskd counts no allocations; take the one that `cargo test --workspace` builds") from None
    faults = [f"{name} has no line in reservations.txt" for name in without_a_case(Connection(cluster.ports[0]))]
    places = {"local": cluster.copies_of("from")[0], "forwarded": cluster.stranger_to("from")}
    rows: list[tuple[str, Peak]] = []
    for size, (place, node) in itertools.product(sizes, places.items()):
        audit = Audit(cluster, node, SIZES[size], target, f"{size}, {place}")
        audit.run(only, cluster.memcached_port(node))
        rows += audit.rows.items()
        faults += audit.faults
    rows.sort(key=lambda row: -row[1].excess())
    run.table("command", "allocated", "reserved")
    for label, peak in rows[:10]:
        run.row(label, *(f"{it >> 10:,} KiB" for it in peak))
    faults += [f"{label}: {peak}" for label, peak in rows if peak.excess() > 0]
    if faults:
        raise Failure("\n".join(faults))
    run.note(f"all {len(rows):,} runs stay within their reservations")
