"""Transactions of many keys or commands, on one node."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from ..case import Run, case
from ..client import Command, Connection
from ..load import median_round, pipe
from ..processes import Failure, memory_bytes, reset_peak
from ..servers import Callgrind, Servers

READ_ALL = "local n = 0 for i = 0, ARGV[1] - 1 do n = n + #redis.call('HGETALL', 'hash:' .. i) end return n"
ADD_UP = """local sum = 0
for _, id in ipairs(redis.call('LRANGE', KEYS[1], 0, ARGV[1] - 1)) do
    sum = sum + redis.call('HGET', 'item:' .. id, 'n')
end
return sum"""
FLIP_BITS = """local bit = 1 - redis.call('GETBIT', KEYS[1], 8000)
for i = 1, ARGV[1] do redis.call('SETBIT', KEYS[1], i * 8000, bit) end
return bit"""

Load = Callable[[Connection, int], Any]


def data(keys: int) -> Iterator[Command]:
    for n in range(keys):
        yield "HSET", f"hash:{n}", *(word for field in range(60) for word in (field, "v" * 100))
        yield "ZADD", f"set:{n}", *(word for member in range(210) for word in (member, f"member:{n}:{member}"))
        yield "HSET", f"item:{n}", "n", n
        yield "RPUSH", "ids", n
    yield "SETBIT", "bitmap", 8 * 2**20 - 1, 1


def read_in_multi(connection: Connection, count: int) -> int:
    commands = [("MULTI",), *(("HGETALL", f"hash:{n}") for n in range(count)), ("EXEC",)]
    return sum(map(len, connection.ask_all(*commands)[-1]))


def unite(connection: Connection, count: int) -> Any:
    return connection.ask("ZUNIONSTORE", "all", count, *(f"set:{n}" for n in range(count)))


# The bits come first, so that the memory which other loads have freed does not hide their own.
LOADS: dict[str, Load] = {
    "a script with SETBITs on a bitmap of 1 MiB": lambda c, count: c.ask("EVAL", FLIP_BITS, 1, "bitmap", count),
    "a script with an HGET for each id in a list": lambda c, count: c.ask("EVAL", ADD_UP, 1, "ids", count),
    "MULTI with HGETALL of hashes of 6 KB": read_in_multi,
    "a script with the same commands": lambda c, count: c.ask("EVAL", READ_ALL, 0, count),
    "ZUNIONSTORE of sets of 210 members": unite,
}


def measure(servers: Servers, load: Load, keys: int) -> tuple[Any, float, int]:
    """Returns the reply, milliseconds of processor time, and the MiB by which the resident memory has grown."""
    connection = servers.connect()
    before_bytes = reset_peak(servers.pids[0])
    before_s = servers.cpu_s()
    reply = load(connection, keys)
    return reply, (servers.cpu_s() - before_s) * 1e3, memory_bytes(servers.pids[0], "VmHWM") - before_bytes >> 20


@case("redis-server-8", keys=30)
def many_keys(run: Run, *, rounds: int = 3, keys: int = 1000) -> None:
    """The processor time of one request with many keys or commands, against Redis 8."""
    sides = run.peer("redis-server-8"), run.caskade(1).servers()
    both = Servers([], sides[0].pids + sides[1].pids)
    pipe(sides, data(keys))
    run.table("request", "before" if run.before else "Redis", "Caskade", "CPU", "memory")
    for label, load in LOADS.items():
        results = []
        most_mib = 0
        for _ in range(rounds):
            (expected, peer_ms, _mib), (reply, own_ms, mib) = (measure(servers, load, keys) for servers in sides)
            if reply != expected:
                raise Failure(f"{label}: the reply is {reply}, and that of the peer {expected}")
            results.append([peer_ms, own_ms, own_ms / peer_ms])
            most_mib = max(most_mib, mib)
            both.wait_until_idle()
        peer_ms, own_ms, ratio = median_round(results)
        run.row(label, f"{peer_ms:.1f} ms", f"{own_ms:.1f} ms", f"{ratio:.1f}", f"{most_mib} MiB")


@case("cc", "valgrind", keys=10)
def many_keys_growth(run: Run, *, keys: int = 1000) -> None:
    """The instructions of the requests of `many_keys`, for a tenth of the size and for all of it."""
    counter = Callgrind(run.stack, run.caskd)
    connection = counter.node.connect()
    for command in data(keys):
        connection.ask(*command)
    run.table("request", "a tenth", "all", "ratio")
    for label, load in LOADS.items():
        # Compiles the script, and starts the threads.
        load(connection, 1)
        # At this speed, more keys would outlast the time limit of a script, or the locks.
        count = min(keys, 300) if label.startswith(("a script with the same", "ZUNIONSTORE")) else keys
        few, many = (counter.count(partial(load, connection, size)) for size in (count // 10, count))
        run.row(label, f"{few / 1e6:.1f} M", f"{many / 1e6:.1f} M", f"{many / few:.1f}")
