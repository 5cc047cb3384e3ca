"""One job queue whose clients are connected to several nodes."""

import contextlib
import itertools
import os
import signal
import statistics
import time

from ..case import Run, case
from ..delays import SlowSyncs
from ..load import CLIENTS, Jobs
from ..processes import Failure
from ..servers import Servers

FIRST_JOBS = 100


def rates(clients: list[Jobs], seconds: float) -> list[float]:
    """Returns the jobs of each second."""
    samples = []
    for _ in range(max(1, round(seconds)) + 1):
        samples.append((sum(client.counts()[0] for client in clients), time.monotonic()))
        time.sleep(1)
    return [(new[0] - old[0]) / (new[1] - old[1]) for old, new in itertools.pairwise(samples)]


def measure(servers: Servers, ports: list[int], seconds: float) -> tuple[list[float], list[float]]:
    """Returns the rates without a fault, and those after a node was frozen for a second."""
    script = CLIENTS / "load" / "bullmq_chain.js"
    with contextlib.ExitStack() as stack:
        clients = [Jobs(stack, "node", script, port, "bull", FIRST_JOBS) for port in ports]
        rates(clients, 1)
        steady = rates(clients, seconds)
        try:
            os.kill(servers.pids[-1], signal.SIGSTOP)
            time.sleep(1)
        finally:
            os.kill(servers.pids[-1], signal.SIGCONT)
        rates(clients, 2)
        recovered = rates(clients, seconds / 4)
        if errors := sum(client.counts()[1] for client in clients):
            raise Failure(f"BullMQ has seen {errors} errors")
    servers.connect().ask("FLUSHALL")
    return steady, recovered


@case("cc", "node:bullmq", seconds=1.0)
def contention(run: Run, *, seconds: float = 60.0, delay_ms: int = 0) -> None:
    """Three BullMQ clients share one spread queue on three nodes, through one of them and through all."""
    syncs = SlowSyncs(run.stack)
    with syncs.preloaded():
        servers = run.caskade(3).servers()
    syncs.delay(delay_ms)
    run.table("clients at", "jobs a second", "worst second", "after a freeze")
    rows = []
    for label, ports in ("one node", servers.ports[:1] * 3), ("three nodes", servers.ports):
        steady, recovered = measure(servers, ports, seconds)
        rows.append((statistics.mean(steady), min(steady), statistics.mean(recovered)))
        run.row(label, *(f"{rate:,.0f}" for rate in rows[-1]))
    (of_one, _, _), (mean, worst, after) = rows
    if min(mean, after) < of_one / 2 or worst < of_one / 5:
        run.shortfalls.append("clients at three nodes get less than half the rate of one, or a fifth in some second")
