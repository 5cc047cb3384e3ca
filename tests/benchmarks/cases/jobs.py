"""Job queues on disks whose syncs are slow, as on a cloud volume."""

import contextlib
import sys
import time

from ..case import Run, case
from ..delays import SlowSyncs
from ..load import CLIENTS, Figures, Jobs, median_round
from ..processes import Failure
from ..servers import Servers

LIBRARIES = {
    "bullmq": ("BullMQ", "16 workers, and each job adds the next", "node", "bullmq_chain.js"),
    "kombu": ("Celery's kombu", "4 threads put, get and acknowledge", sys.executable, "kombu_threads.py"),
    "sidekiq": ("Sidekiq", "8 threads push", "ruby", "sidekiq_pushes.rb"),
}
PROCESSES = 3


def measure(library: str, servers: Servers, warm_up: float, seconds: float, *arguments: str) -> Figures:
    """Returns the figures of a job. The clients get `arguments` after their port. Fails if one sees an error."""
    name, _load, program, script = LIBRARIES[library]
    with contextlib.ExitStack() as stack:
        ports = (servers.ports * PROCESSES)[:PROCESSES]
        clients = [Jobs(stack, program, CLIENTS / "load" / script, port, *arguments) for port in ports]

        def totals() -> list[float]:
            return [sum(client.counts()[0] for client in clients), time.monotonic(), servers.cpu_s()]

        # The first report arrives when a client has started.
        totals()
        time.sleep(warm_up)
        before = totals()
        time.sleep(seconds)
        done, took_s, cpu_s = (last - first for first, last in zip(before, totals(), strict=True))
        errors = sum(client.counts()[1] for client in clients)
    if errors or not done:
        raise Failure(f"{name} has done {done} jobs, with {errors} errors, on {len(servers.ports)} × {servers.name}")
    # The next round must not find the jobs of this one.
    servers.connect().ask("FLUSHALL")
    return Figures(cpu_s / done * 1e6, done / took_s)


@case("cc", "redis-server-8", "node:bullmq", "python:kombu", "python:redis", "ruby:sidekiq", seconds=1.0, warm_up=0.2)
def jobs(
    run: Run,
    *,
    rounds: int = 3,
    seconds: float = 2.0,
    warm_up: float = 1.5,
    delay_ms: int = 2,
    libraries: tuple[str, ...] = tuple(LIBRARIES),
) -> None:
    """Three client processes of each job queue, against Redis 8, with `delay_ms` more for each sync."""
    syncs = SlowSyncs(run.stack)
    with syncs.preloaded():
        sides = run.peer("redis-server-8"), run.caskade(1).servers(), run.caskade(3).servers()
    syncs.delay(delay_ms)
    run.table("load of each process", "Redis", "one node", "ratio", "three nodes", "ratio")
    of_three = []
    for library in libraries:
        results = [[measure(library, side, warm_up, seconds) for side in sides] for _ in range(rounds)]
        # The row has two ratios, so their product selects its round.
        chosen = median_round(results, lambda it: it[1].per_s * it[2].per_s / it[0].per_s ** 2)
        figures = [(*it, it.per_s / chosen[0].per_s) for it in chosen]
        redis, one, three = ([f"{rate:,.0f}/s, {cpu_us:,.0f} µs", f"{ratio:.2f}"] for cpu_us, rate, ratio in figures)
        run.row(": ".join(LIBRARIES[library][:2]), redis[0], *one, *three)
        of_three.append(f"{LIBRARIES[library][0]} {figures[-1][-1]:.1f}")
    label = f"job queues on three nodes, with {delay_ms} ms more for each sync"
    run.headlines.append((label, f"{', '.join(of_three)} times one Redis server"))
