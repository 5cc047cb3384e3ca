"""A large database that is kept together, beside the same keys spread: the waits of clients during changes."""

import json
import random
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event
from typing import Any

from ..case import Run, case, span
from ..client import Connection, ReplyError
from ..load import CLIENTS as SCRIPTS
from ..load import Jobs, fill, name, pipe, strings
from ..processes import RUN_S_MAX, Failure
from ..servers import Cluster

VALUE_BYTES = 20
CLIENTS = 4
PAUSE_S = 0.002
# Longer than a lease, an election, and the wait of a new coordinator after it.
DOWN_S = 6.0
# A copy yields to the clients.
COPIED_KEYS_PER_S_MIN = 20_000
MOVED_KEYS_PER_S_MIN = 2_000
DRAIN_S_MAX = 180
EVENTS = ("a node is killed", "it returns", "a fourth node joins")


def work(port: int, keys: int, stop: Event, database: int = 0) -> tuple[float, int]:
    """Writes and reads random keys. Returns the longest time without a success, and the number of errors."""
    connection = Connection(port)
    connection.ask("SELECT", database)
    longest_s = 0.0
    errors = 0
    last = time.monotonic()
    while not stop.wait(PAUSE_S):
        key = f"key:{name(random.randrange(keys))}"
        try:
            connection.ask_all(("SET", key, "x" * VALUE_BYTES), ("GET", key))
        except ReplyError:
            errors += 1
            continue
        longest_s = max(longest_s, time.monotonic() - last)
        last = time.monotonic()
    return max(longest_s, time.monotonic() - last), errors


def longest_wait(run: Run, port: int, keys: int, event: Callable[[], None]) -> float:
    """Returns the longest wait of the clients of one node during an event."""
    stop = Event()
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(work, port, keys, stop) for _ in range(CLIENTS)]
        try:
            time.sleep(0.5)
            event()
        finally:
            stop.set()
    results = [client.result() for client in clients]
    if errors := sum(errors for _, errors in results):
        run.shortfalls.append(f"{errors} requests have failed")
    return max(longest_s for longest_s, _ in results)


def status(cluster: Cluster, node: int = 0) -> Any:
    return json.loads(Connection(cluster.ports[node]).ask("CASK.STATUS"))


def node_with(cluster: Cluster, peer_id: str) -> int:
    return next(node for node in cluster.processes if status(cluster, node)["node_id"] == peer_id)


def primary(cluster: Cluster) -> int:
    return node_with(cluster, status(cluster)["together"][0]["primary"])


def coordinator(cluster: Cluster) -> int:
    return node_with(cluster, status(cluster)["coordinator"])


def kill(cluster: Cluster, node: int) -> None:
    cluster.stop(node, signal.SIGKILL)
    time.sleep(DOWN_S)


def waits(run: Run, cluster: Cluster, victim: int, keys: int) -> list[float]:
    """Returns the longest wait during each of the events."""

    def settle() -> None:
        for goal in ("plan", "healthy"):
            cluster.caskctl(f"wait {goal}", limit_s=RUN_S_MAX + keys / COPIED_KEYS_PER_S_MIN)
        # The hand-overs follow the last copy.
        time.sleep(2.0)

    def bring_back() -> None:
        cluster.start(victim)
        settle()

    def join() -> None:
        # An equal node would leave a single database where it is.
        cluster.flags += " --weight 200"
        cluster.add()
        settle()

    port = cluster.ports[(victim + 1) % len(cluster.ports)]
    return [longest_wait(run, port, keys, event) for event in (partial(kill, cluster, victim), bring_back, join)]


@case(keys=20_000, rounds=1)
def together(run: Run, *, rounds: int = 1, keys: int = 2_000_000, copies: int = 2) -> None:
    """Three nodes with database 0 spread or kept together. The killed node is the primary of the latter."""
    spread: list[list[float]] = []
    kept: list[list[float]] = []
    for _ in range(rounds):
        cluster = run.caskade(3, f"--replicas {copies} --together 0")
        pipe([cluster.servers(entry=primary(cluster))], strings(range(keys), VALUE_BYTES, batch=500))
        victim = primary(cluster)
        kills_coordinator = victim == coordinator(cluster)
        kept.append(waits(run, cluster, victim, keys))
        if primary(cluster) != 3:
            raise Failure("the database has not moved to the fourth node")
        run.stack.close()

        cluster = run.caskade(3, f"--replicas {copies}")
        fill(cluster.servers(), range(keys), VALUE_BYTES)
        # The loss of the coordinator costs an election, so both sides lose it, or neither.
        victim = (coordinator(cluster) + (0 if kills_coordinator else 1)) % 3
        spread.append(waits(run, cluster, victim, keys))
        run.stack.close()
    run.table("longest wait of a client", "spread", "together")
    for index, event in enumerate(EVENTS):
        run.row(event, *(f"{span((waited[index] for waited in side), 2)} s" for side in (spread, kept)))


def move(run: Run, cluster: Cluster, placement: str, keys: int) -> list[float]:
    """Moves database 0. Returns the duration, the pause, and the longest waits of a client of it and of database 1."""
    stop = Event()
    with ThreadPoolExecutor(2) as pool:
        clients = [pool.submit(work, cluster.ports[1], keys, stop, database) for database in (0, 1)]
        began = time.monotonic()
        try:
            limit_s = RUN_S_MAX + keys / MOVED_KEYS_PER_S_MIN
            report = cluster.caskctl(f"--json database {placement} 0 --move", limit_s=limit_s)
        finally:
            stop.set()
    took_s = time.monotonic() - began
    results = [client.result() for client in clients]
    if errors := sum(errors for _, errors in results):
        run.shortfalls.append(f"{errors} requests have failed")
    pause_s = json.loads(report.splitlines()[-1])["pause_ms"] / 1000
    return [took_s, pause_s, *(longest_s for longest_s, _ in results)]


def finish(run: Run, jobs: Jobs) -> int:
    """Ends BullMQ, and returns the number of its jobs. Fails if one is lost."""
    _, errors = jobs.counts()
    report = jobs.process.communicate(timeout=DRAIN_S_MAX)[0].decode()
    if jobs.process.returncode:
        raise Failure(f"BullMQ has lost jobs: {report}")
    if errors:
        run.shortfalls.append(f"BullMQ has seen errors: {report}")
    return int(report.splitlines()[-1].split()[0])


@case("node:bullmq", keys=10_000)
def placement(run: Run, *, keys: int = 1_000_000) -> None:
    """A database on three nodes moves from together to spread and back under BullMQ, also with a fifth of the keys."""
    run.table("keys", "to", "duration", "pause", "longest wait of its client", "of another database", labels=2)
    acknowledged = 0
    for count in (keys // 5, keys):
        cluster = run.caskade(3, "--together 0")
        pipe([cluster.servers(entry=primary(cluster))], strings(range(count), VALUE_BYTES, batch=500))
        jobs = Jobs(run.stack, "node", SCRIPTS / "load/bullmq_ledger.js", cluster.ports[2])
        while not jobs.counts()[0]:
            time.sleep(0.1)
        for wanted in ("spread", "together"):
            took_s, *waits_s = move(run, cluster, wanted, count)
            run.row(f"{count:,}", wanted, f"{took_s:.0f} s", *(f"{wait_s:.2f} s" for wait_s in waits_s))
        acknowledged += finish(run, jobs)
        if (left := Connection(cluster.ports[0]).ask("DBSIZE")) < count:
            raise Failure(f"only {left} keys are left")
        run.stack.close()
    run.note(f"BullMQ has lost none of its {acknowledged:,} jobs.")
