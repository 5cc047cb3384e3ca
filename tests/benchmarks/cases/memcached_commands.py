"""Counts the instructions of each command of memcached on keys, beside memcached itself."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from ..case import Run, case
from ..client import Connection
from ..processes import Failure, free_port
from ..servers import Callgrind
from .costs import net_count

# Each line uses the keys that the lines before it have left. VALUE stands for a length, a line break and a value.
COMMANDS = (
    "add KEY 0 0 VALUE",
    "set KEY 0 0 VALUE",
    "replace KEY 0 0 VALUE",
    "get KEY",
    "gets KEY",
    "gat 600 KEY",
    "gats 600 KEY",
    "touch KEY 600",
    "cas KEY 0 0 LENGTH 1\r\nBYTES",
    "append KEY 0 0 1\r\nv",
    "prepend KEY 0 0 1\r\nv",
    "ms KEY VALUE",
    "mg KEY v",
    "delete KEY",
    "ma KEY N0",
    "incr KEY 1",
    "decr KEY 1",
    "md KEY",
)
VALUE_BYTES = {"small": 100, "large": 100_000}


def send_each(connection: Connection, command: str, value_bytes: int, keys: int) -> None:
    text = command.replace("VALUE", "LENGTH\r\nBYTES").replace("LENGTH", str(value_bytes))
    request = text.replace("BYTES", "v" * value_bytes).encode() + b"\r\n"
    for number in range(keys):
        connection.socket.sendall(request.replace(b"KEY", b"key:%d" % number))
        reply = connection.replies.readline()
        if not reply or b"ERROR" in reply or reply.startswith((b"NOT_", b"NF", b"EN")):
            raise Failure(f"{command.split()[0]} has the reply {reply!r}")
        # A value follows, and in the classic protocol an END.
        for _ in range(reply.startswith(b"VA") + reply.startswith(b"VALUE")):
            connection.replies.readline()


@case("cc", "valgrind", "memcached", sizes=("small",), keys=2, only="add")
def memcached_commands(
    run: Run, *, sizes: tuple[str, ...] = tuple(VALUE_BYTES), keys: int = 200, only: str = ""
) -> None:
    """Thousands of instructions for each command of memcached on one node, with those of a round trip."""

    def count_all(counter: Callgrind, port: int) -> dict[str, float]:
        counts = {}
        connection = Connection(port)
        for size in sizes:
            for command in COMMANDS:
                work = partial(send_each, connection, command, VALUE_BYTES[size], keys)
                if command.startswith(only):
                    counts[f"`{command.split()[0]}`, {size}"] = net_count(counter, work) / keys / 1000
                else:
                    work()
        return counts

    def node(program: Path) -> tuple[Callgrind, int]:
        port = free_port()
        return Callgrind(run.stack, program, f"--memcached-listen 127.0.0.1:{port}"), port

    ours, port = node(run.caskd)
    other, other_port = node(run.before) if run.before else (it := Callgrind(run.stack, "memcached"), it.node.ports[0])
    with ThreadPoolExecutor() as pool:
        theirs, counts = pool.map(count_all, [other, ours], [other_port, port])
    run.table("command", "before" if run.before else other.node.name, "Caskade", "ratio")
    for label in sorted(counts, key=lambda it: theirs[it] / counts[it]):
        run.row(label, f"{theirs[label]:,.1f}", f"{counts[label]:,.1f}", f"{counts[label] / theirs[label]:.2f}")
