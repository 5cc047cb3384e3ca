"""More pipelines than three nodes can answer at once: of many clients, and of clients that do not wait."""

import contextlib
import itertools
import os
import random
import re
import sys
import time
from collections.abc import Callable, Iterator

from ..case import PLACEMENTS, Run, case
from ..client import Command, Connection, ReplyError
from ..closed_loop import ClosedLoop, allow_connections
from ..processes import RUN_S_MAX, Failure, spawn, wait_until

ZIPF_KEYS = 20_000
ZIPF_EXPONENT = 0.99
ZIPF_WEIGHTS = list(itertools.accumulate(rank**-ZIPF_EXPONENT for rank in range(1, ZIPF_KEYS + 1)))
# Few clients get several pipelines each, so that their keys still follow the distribution.
ZIPF_DRAWS_MIN = 50_000
# A shorter window holds too few of the bursts in which replies arrive, so its rate is not judged.
WINDOW_S = 6.0
# The nodes take in the million commands of the largest crowd meanwhile, beside their work.
WARM_UP_S = 6.0
SHARE_OF_PEAK_MIN = 0.5

SCRIPT = ("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])", 2, "hot:a", "hot:b")
SCRIPTS_OF_A_CLIENT = 50
PATIENCE_S = 0.2
RECOVERY_S_MAX = 5
BUSY_LOOP = "import sys, time\nend = time.monotonic() + float(sys.argv[1])\nwhile time.monotonic() < end: pass"

Pipelines = Iterator[list[Command]]


def own_keys(client: int, _clients: int, depth: int) -> Pipelines:
    yield [("INCR", f"own:{client}:{number}") for number in range(depth)]


def zipf_keys(_client: int, clients: int, depth: int) -> Pipelines:
    for _ in range(1 + ZIPF_DRAWS_MIN // (clients * depth)):
        yield [("INCR", f"zipf:{rank}") for rank in random.choices(range(ZIPF_KEYS), cum_weights=ZIPF_WEIGHTS, k=depth)]


KEY_KINDS: dict[str, tuple[str, Callable[[int, int, int], Pipelines]]] = {
    "own": ("own keys", own_keys),
    "zipf": ("Zipf-distributed keys", zipf_keys),
}


@case(connections=(5, 20), depths=(16,), key_kinds=("zipf",), seconds=0.5, warm_up=0.2)
def crowds(
    run: Run,
    *,
    connections: tuple[int, ...] = (50, 200, 1000, 2000),
    depths: tuple[int, ...] = (16, 500),
    key_kinds: tuple[str, ...] = tuple(KEY_KINDS),
    seconds: float = WINDOW_S,
    warm_up: float = WARM_UP_S,
    placements: tuple[str, ...] = tuple(PLACEMENTS),
) -> None:
    """The rate of pipelined INCR on three nodes, as clients are added. Fails on an error, or below half the peak."""
    allow_connections(max(connections))
    run.table("pipeline", *(f"{count:,} clients" for count in connections), "lowest ÷ peak", "errors")
    failures = []
    for placement, kind, depth in itertools.product(placements, key_kinds, depths):
        keys, draw = KEY_KINDS[kind]
        label = f"{depth} INCR of {keys}, {placement}"
        rates = []
        errors = 0
        for count in connections:
            ports = run.caskade(3, PLACEMENTS[placement]).ports
            load = ClosedLoop(run.stack, ports, (draw(client, count, depth) for client in range(count)))
            load.run(warm_up)
            began = time.monotonic()
            earlier_errors = load.errors.total()
            replies = load.run(seconds)
            successes = replies - (load.errors.total() - earlier_errors)
            rates.append(successes / (time.monotonic() - began))
            errors += load.errors.total()
            if load.errors:
                failures.append(f"{label}, {count} clients: {load.describe_errors()}")
            # The pipelines in flight can take a minute, so the next cell gets new nodes.
            run.stack.close()
        share = min(rates) / max(rates) if any(rates) else 0
        run.row(label, *(f"{rate:,.0f}/s" for rate in rates), f"{share:.2f}", f"{errors:,}")
        if not share or (share < SHARE_OF_PEAK_MIN and seconds >= WINDOW_S):
            run.shortfalls.append(f"the rate of {label} falls to {share:.2f} of its peak")
    if failures:
        raise Failure("\n".join(failures))


def connected_clients(connections: list[Connection]) -> int:
    """Returns the number of clients of these connections' nodes, without the connections themselves."""
    reports = (connection.ask("INFO", "clients") for connection in connections)
    return sum(int(re.findall(rb"connected_clients:(\d+)", report)[0]) - 1 for report in reports)


def runs_script(connection: Connection) -> bool:
    with contextlib.suppress(ReplyError):
        connection.ask(*SCRIPT)
        return True
    return False


@case(seconds=0.5, clients=4, busy_loops=1)
def deserters(run: Run, *, seconds: float = 15.0, clients: int = 32, busy_loops: int = 4) -> None:
    """Clients send scripts on two keys and leave, beside `busy_loops` for each processor. Fails if the keys stall."""
    cluster = run.caskade(3)
    observers = [Connection(port) for port in cluster.ports]
    for _ in range(busy_loops * len(os.sched_getaffinity(0))):
        spawn(run.stack, sys.executable, "-c", BUSY_LOOP, seconds + RUN_S_MAX)
    deserted = 0
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with contextlib.ExitStack() as stack:
            load = ClosedLoop(stack, cluster.ports, [[[SCRIPT] * SCRIPTS_OF_A_CLIENT]] * clients)
            load.run(PATIENCE_S, repeats=False)
            deserted += sum(client.unanswered > 0 for client in load.clients)
    began = time.monotonic()
    left_open = connected_clients(observers)
    wait_until("all nodes run a script on the keys", lambda: all(map(runs_script, observers)), RUN_S_MAX)
    took_s = time.monotonic() - began
    run.table("clients that left before their last reply", "still open at the end", "the keys serve after", labels=0)
    run.row(f"{deserted:,}", f"{left_open:,}", f"{took_s:.1f} s")
    if took_s > RECOVERY_S_MAX:
        run.shortfalls.append(f"the keys serve after {took_s:.1f} s, not within {RECOVERY_S_MAX} s")
