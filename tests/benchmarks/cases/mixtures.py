"""The cost of what ordinary programs send: pipelines of reads and writes, and BullMQ."""

import contextlib
import random
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from ..case import Run, case, span
from ..client import REPLY_S_MAX, Command
from ..closed_loop import CONFIRM, CONFIRM_REPLIES, STAMP, ClosedLoop
from ..delays import SlowSyncs
from ..load import VALUE, Figures, name, strings
from ..processes import Failure
from ..servers import Servers
from . import jobs

PIPELINES_OF_A_CLIENT = 100
PIPELINES_WARM_UP_S = 0.3
JOBS_WARM_UP_S = 1.5


class Sizes(NamedTuple):
    keys: int
    clients: int
    seconds: float


# Measures one round. The clients connect to the ports of the servers, and the processor time is that of their pids.
Load = Callable[[Servers, Sizes], Figures]


def pipelines(*commands: str, redis_waits: bool = False) -> Load:
    """Returns a load whose pipelines have these GETs and SETs, on random keys. Those of Redis may end with WAITAOF."""
    value = STAMP + VALUE[len(STAMP) :].encode()

    def draw(keys: int) -> list[Command]:
        named = ((command, f"key:{name(random.randrange(keys))}") for command in commands)
        return [(command, key, value) if command == "SET" else (command, key) for command, key in named]

    def measure(servers: Servers, sizes: Sizes) -> Figures:
        end: list[Command] = [CONFIRM] if redis_waits and servers.name != "Caskade" else []
        clients = ((draw(sizes.keys) + end for _ in range(PIPELINES_OF_A_CLIENT)) for _ in range(sizes.clients))
        with contextlib.ExitStack() as stack:
            load = ClosedLoop(stack, servers.ports, clients)
            load.run(PIPELINES_WARM_UP_S)
            began = time.monotonic()
            before_s = servers.cpu_s()
            replies = load.run(sizes.seconds) * len(commands) / (len(commands) + CONFIRM_REPLIES * len(end))
            cpu_s = servers.cpu_s() - before_s
            took_s = time.monotonic() - began
            load.drain(REPLY_S_MAX)
        if load.errors or not replies:
            raise Failure(f"{servers.name}: {load.describe_errors() if load.errors else 'no reply; raise --seconds'}")
        return Figures(cpu_s / replies * 1e6, replies / took_s)

    return measure


def bullmq(prefix: str) -> Load:
    return lambda servers, sizes: jobs.measure("bullmq", servers, JOBS_WARM_UP_S, sizes.seconds, prefix)


# BullMQ is last, because each of its rounds ends with FLUSHALL.
ROWS: dict[str, tuple[str, Load]] = {
    "get": ("one GET", pipelines("GET")),
    "set": ("one SET", pipelines("SET")),
    "one_set": ("7 GET, 1 SET, 8 GET", pipelines(*["GET"] * 7, "SET", *["GET"] * 8)),
    "in_turn": ("GET and SET in turn, 16 commands", pipelines(*["GET", "SET"] * 8)),
    "sets": ("16 SET", pipelines(*["SET"] * 16)),
    "gets": ("16 GET", pipelines(*["GET"] * 16)),
    "tagged": ("BullMQ with a hash tag in its prefix", bullmq("{bull}")),
}


def compare(
    run: Run, sides: Sequence[Servers], rows: Sequence[tuple[str, Load]], rounds: int, sizes: Sizes
) -> dict[str, float]:
    """Fills both sides, and prints a row for each load. Returns the ratios of throughput by label."""
    # `pipe` would wait until the servers are idle, which six nodes on a busy machine never seem to be.
    for servers in sides:
        connection = servers.connect()
        for command in strings(range(sizes.keys), batch=200):
            connection.ask(*command)
    return {
        label: run.ratios(label, [(load(sides[0], sizes), load(sides[1], sizes)) for _ in range(rounds)])
        for label, load in rows
    }


@case("cc", "redis-server-8", "node:bullmq", seconds=1.0, keys=200, clients=6)
def mixtures(
    run: Run,
    *,
    rounds: int = 3,
    seconds: float = 3.0,
    keys: int = 20_000,
    clients: int = 50,
    nodes: int = 3,
    delay_ms: int = 2,
    rows: tuple[str, ...] = tuple(ROWS),
) -> None:
    """GET and SET, alone and in pipelines, and BullMQ, through all nodes, against Redis 8 with one replica."""
    syncs = SlowSyncs(run.stack)
    with syncs.preloaded():
        other = run.peer(nodes=nodes) if run.before else run.replicated_redis("redis-server-8")
        sides = other, run.caskade(nodes).servers()
    syncs.delay(delay_ms)
    run.comparison("Redis with a replica")
    chosen = [row for key, row in ROWS.items() if key in rows]
    ratios = compare(run, sides, chosen, rounds, Sizes(keys, clients, seconds))
    for key in ("get", "set", "tagged"):
        ratios.pop(ROWS[key][0], None)
    if ratios:
        label = f"pipelines of spread keys through any node, with {delay_ms} ms more for each sync"
        run.headlines.append((label, f"{span(ratios.values())} times Redis with a replica"))
