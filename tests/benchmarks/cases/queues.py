"""Job queues and commands on several keys on three nodes, also while nodes fail."""

import os
import signal
import subprocess
import sys
import time

from ..case import Run, case, span
from ..client import Connection
from ..load import CLIENTS, RAND, VALUE, median_round
from ..processes import Failure, spawn, wait_for

BULLMQ = ["node", str(CLIENTS / "queues/bullmq_jobs.js")]
CELERY = [sys.executable, str(CLIENTS / "queues/celery_jobs.py")]
JOBS_S_MAX = 900
WAITERS = 30


def start_jobs(run: Run, script: list[str], jobs: int, ports: list[int], database: int = 0) -> subprocess.Popen[str]:
    environment = {**os.environ, "DATABASE": str(database)}
    addresses = (f"127.0.0.1:{port}" for port in ports)
    return spawn(run.stack, *script, jobs, *addresses, env=environment, stdout=subprocess.PIPE, text=True)


def figures_of(jobs: subprocess.Popen[str]) -> str:
    """Waits until all jobs have arrived, and returns the script's figures."""
    lines = jobs.communicate(timeout=JOBS_S_MAX)[0].splitlines()
    if jobs.returncode or lines[-1:] != ["ok"]:
        raise Failure(f"{jobs.args!r} failed")
    return lines[-2]


@case("redis-server", "node:bullmq", jobs=100)
def bullmq(run: Run, *, rounds: int = 3, jobs: int = 20_000) -> None:
    """BullMQ on three nodes, also in a database that is kept together, against one Redis server."""
    cluster = run.caskade(3)
    cluster.caskctl("database together 1")
    redis = run.peer()

    def rate(port: int, database: int) -> float:
        return float(figures_of(start_jobs(run, BULLMQ, jobs, [port], database)).split()[0])

    results = [(rate(cluster.ports[0], 0), rate(cluster.ports[0], 1), rate(redis.ports[0], 0)) for _ in range(rounds)]
    run.table("database", "jobs", "ratio to Redis")
    for database, label in enumerate(("default", "kept together")):
        per_s, ratio = median_round([rates[database], rates[database] / rates[-1]] for rates in results)
        run.row(label, f"{per_s:,.0f}/s", f"{ratio:.2f}")


@case("redis-benchmark")
def atomic_keys(run: Run, *, rounds: int = 3, keys: int = 100_000) -> None:
    """Atomic MSET and MGET on three nodes, against `atomic_keys = false`."""
    sides = [run.caskade(3, f"--atomic-keys={value}").servers() for value in ("false", "true")]
    run.table("", "not atomic", "atomic", "CPU", "throughput")
    run.compare("MSET of 10 keys", sides, rounds, 10_000, "MSET", *[f"key:{RAND}", VALUE] * 10, numbers=keys)
    run.compare("MGET of 100 keys", sides, rounds, 3_000, "MGET", *[f"key:{RAND}"] * 100, numbers=keys)


@case("node:bullmq", "python:celery", "python:redis", jobs=300, down_s=2.0)
def faults(run: Run, *, jobs: int = 20_000, down_s: float = 4.0) -> None:
    """Jobs of BullMQ and Celery while each node is killed in turn and a fourth joins. Fails unless all arrive."""
    cluster = run.caskade(3)
    scripts = {"BullMQ": BULLMQ, "Celery": CELERY}
    running = {name: start_jobs(run, script, jobs, cluster.ports) for name, script in scripts.items()}
    run.table("healthy after the start of", "still at work", labels=2)
    for node in range(4):
        time.sleep(down_s)
        if node in cluster.processes:
            cluster.stop(node, signal.SIGKILL)
            time.sleep(down_s)
            cluster.start(node)
        else:
            cluster.add()
        cluster.wait_until_healthy()
        run.row(f"node {node}", ", ".join(name for name, process in running.items() if process.poll() is None))
    for name, process in running.items():
        run.note(f"{name}: all jobs have arrived; {figures_of(process)}.")


@case()
def waiters(run: Run) -> None:
    """The time from the crash of each node of three until blocked clients of another node have their jobs."""
    run.table("killed node", f"all {WAITERS} workers have their job after")
    times_s = []
    for victim, label in enumerate(("the first, which created the cluster", "the second", "the third")):
        cluster = run.caskade(3)
        ports = [port for node, port in enumerate(cluster.ports) if node != victim]
        workers = [Connection(ports[0]) for _ in range(WAITERS)]
        producer = Connection(ports[1])
        for queue, worker in enumerate(workers):
            worker.send(("BLPOP", queue, 0))
        wait_for(f"blocked_clients:{WAITERS}", "redis-cli", "-p", ports[0], "info", "clients")
        began = time.perf_counter()
        cluster.stop(victim, signal.SIGKILL)
        producer.ask_all(*(("RPUSH", queue, "job") for queue in range(WAITERS)))
        for queue, worker in enumerate(workers):
            if (reply := worker.read()) != [b"%d" % queue, b"job"]:
                raise Failure(f"a worker has got {reply!r} instead of its job")
        times_s.append(time.perf_counter() - began)
        run.row(label, f"{times_s[-1]:.2f} s")
        run.stack.close()
    run.headlines.append(("failover after a crash", f"{span(times_s)} s"))
