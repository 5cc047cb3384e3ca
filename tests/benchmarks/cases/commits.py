"""Counts the syncs and round trips of transactions.

With a sync or a round trip between nodes slowed to 40 ms, times become counts. `syncs` and `trips` are the
median time of one client's consecutive requests, through the slowest node. `shared` is the number of requests
that clients on all nodes complete in the time of a sync, when their first key is common. The keys of a request
have different primaries. The times include those of the processor and the real disk: on a busy machine, raise
--delay-ms.
"""

import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from ..case import Run, case
from ..client import Command, Connection
from ..delays import SlowLinks, SlowSyncs
from ..servers import Placement

COUNT = "local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 600) return n"
ADD_JOB = """local id = redis.call('INCR', KEYS[1])
redis.call('HSET', 'job:' .. id, 'data', 'x')
return redis.call('LPUSH', KEYS[2], id)"""
# Each request has three keys and a new value, because a write that changes nothing may need no sync.
ROWS: dict[str, tuple[str, Callable[[list[str], int], list[Command]]]] = {
    "lpush": ("LPUSH", lambda k, n: [("LPUSH", k[0], n)]),
    "multi1": (
        "`MULTI; INCR k; EXPIRE k`",
        lambda k, n: [("MULTI",), ("INCR", k[0]), ("EXPIRE", k[0], 600), ("EXEC",)],
    ),
    "script1": ("INCR and EXPIRE as a script", lambda k, n: [("EVAL", COUNT, 1, k[0])]),
    "multi2": (
        "`MULTI; SADD a; LPUSH b`",
        lambda k, n: [("MULTI",), ("SADD", k[0], n), ("LPUSH", k[1], n), ("EXEC",)],
    ),
    "mset": ("MSET of three keys", lambda k, n: [("MSET", k[0], n, k[1], n, k[2], n)]),
    "script3": ("script: INCR, HSET of an undeclared key, LPUSH", lambda k, n: [("EVAL", ADD_JOB, 2, *k[:2])]),
}
COLUMNS = {"syncs": "syncs", "trips": "round trips", "shared": "shared"}
WARM_UP_S = 0.4


class Client:
    """A client that repeats the request of a row. It fails if a request does."""

    def __init__(self, placement: Placement, row: str, number: int, owner: int) -> None:
        self.connection = Connection(placement.ports[number % len(placement.ports)])
        self.commands = ROWS[row][1]
        self.keys = [placement.key_at(0, row), *(placement.key_at(n, f"{row}:{n}:of:{owner}") for n in (1, 2))]
        # The first request creates the keys and compiles the script.
        self.request()

    def request(self) -> float:
        """Returns the seconds that it takes."""
        began = time.monotonic()
        self.connection.ask_all(*self.commands(self.keys, time.monotonic_ns()))
        return time.monotonic() - began

    def completed(self, begin: float, end: float) -> int:
        count = 0
        while time.monotonic() < end:
            self.request()
            count += begin <= time.monotonic() < end
        return count


def completed_per_s(clients: list[Client], seconds: float) -> float:
    begin = time.monotonic() + WARM_UP_S
    with ThreadPoolExecutor(len(clients)) as threads:
        return sum(threads.map(lambda client: client.completed(begin, begin + seconds), clients)) / seconds


def start(run: Run, side: str, with_relays: bool) -> tuple[Placement, SlowSyncs | SlowLinks]:
    if with_relays:
        links = SlowLinks()
        return Placement(run.caskade(3, links=links).ports), links
    syncs = SlowSyncs(run.stack)
    with syncs.preloaded():
        servers = run.redis("redis-server-8") if side == "Redis" else run.caskade(3 if side == "three" else 1)
    return Placement(servers.ports), syncs


@case("cc", samples=1, seconds=0.2, clients=4)
def commits(
    run: Run,
    *,
    delay_ms: int = 40,
    samples: int = 3,
    seconds: float = 1.6,
    clients: int = 24,
    rows: tuple[str, ...] = tuple(ROWS),
    columns: tuple[str, ...] = tuple(COLUMNS),
    sides: tuple[str, ...] = ("one", "three"),
    with_redis: bool = False,
    all_keys_common: bool = False,
) -> None:
    """The syncs and round trips of a request, and the requests of `clients` that share a sync."""
    sides += ("Redis",) if with_redis else ()
    cells = [(side, column) for column in columns for side in sides if column != "trips" or side == "three"]
    # Only round trips have relays, because these would add their own time to the other columns.
    servers = {kind: start(run, *kind) for kind in {(side, column == "trips") for side, column in cells}}

    def measure(row: str, side: str, column: str) -> float:
        placement, slow = servers[side, column == "trips"]
        numbers = range(clients if column == "shared" else len(placement.ports))
        connected = [Client(placement, row, number, 0 if all_keys_common else number) for number in numbers]
        slow.delay(delay_ms)
        if column == "shared":
            figure = completed_per_s(connected, seconds) * delay_ms / 1000
        else:
            figure = max(statistics.median(it.request() for _ in range(samples)) for it in connected) * 1000 / delay_ms
        slow.delay(0)
        return figure

    run.table("request", *(f"{COLUMNS[column]}: {side}" for side, column in cells))
    for row in rows:
        run.row(ROWS[row][0], *(f"{measure(row, *cell):.2f}" for cell in cells))
