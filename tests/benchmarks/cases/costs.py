"""Counts that do not depend on the speed of the machine: syncs and instructions of requests."""

import contextlib
import http.client
import itertools
import random
import re
import signal
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from ..case import Run, case
from ..client import Command
from ..delays import SlowSyncs
from ..load import CLIENTS, Jobs
from ..processes import RUN_S_MAX, Failure
from ..servers import Callgrind, Cluster, Servers

TOGETHER = "--together 0"
BURSTS: dict[str, Callable[[str], list[Command]]] = {
    "SET, EXPIRE": lambda key: [("SET", key, 1), ("EXPIRE", key, 600)],
    "SET, PUBLISH": lambda key: [("SET", key, 1), ("PUBLISH", "news", key)],
    "MULTI, INCR, EXPIRE, EXEC": lambda key: [("MULTI",), ("INCR", key), ("EXPIRE", key, 600), ("EXEC",)],
}
BURST_SYNCS_MAX = 100
LOOP = "for _ = 1, ARGV[1] do end return redis.call('GET', KEYS[1])"
ADD_JOB = "local id = redis.call('INCR', KEYS[1]) return redis.call('SET', KEYS[1] .. id % 100, id)"
WORKERS = 16
SMALL_ELEMENTS = 50


def syncs_of(cluster: Cluster) -> list[int]:
    counts = []
    for node in cluster.processes:
        address = re.findall(r"for HTTP clients.*?(127\.0\.0\.1:\d+)", (cluster.folder / f"{node}.log").read_text())[0]
        with contextlib.closing(http.client.HTTPConnection(address)) as page:
            page.request("GET", "/metrics")
            counts.append(int(re.findall(rb"store_sync_seconds_count\S* (\d+)", page.getresponse().read())[0]))
    return counts


@case(requests=50)
def burst_syncs(run: Run, *, requests: int = 500) -> None:
    """The syncs of the busiest node for a burst of requests on different keys, from one connection."""
    sides = [run.caskade(1), run.caskade(3), run.caskade(3, TOGETHER)]
    run.table("request", "one node", "three nodes", "together")
    for label, request in BURSTS.items():
        counts = []
        for cluster in sides:
            connection = cluster.servers().connect()
            before = syncs_of(cluster)
            connection.ask_all(*(words for number in range(requests) for words in request(f"key:{number}")))
            counts.append(max(new - old for old, new in zip(before, syncs_of(cluster), strict=True)))
        run.row(label, *counts)
        if max(counts) > BURST_SYNCS_MAX:
            run.shortfalls.append(f"a burst of {label} takes more than {BURST_SYNCS_MAX} syncs")


@contextlib.contextmanager
def unrelated_writes(servers: Servers) -> Iterator[None]:
    """Keeps a write waiting for each sync."""
    has_ended = threading.Event()

    def write(number: int) -> None:
        connection = servers.connect()
        while not has_ended.wait(random.random() / 100):
            connection.ask("SET", f"other:{number}", 1)

    with ThreadPoolExecutor() as pool:
        writers = pool.map(write, range(4))
        try:
            yield
        finally:
            has_ended.set()
        list(writers)


def script_wait_s(servers: Servers, scripts: int) -> float:
    """Returns the mean wait of workers that share a connection, and each take a millisecond for a job."""
    connection = servers.connect()
    sent = []
    waits = []
    for number in range(scripts + WORKERS):
        if number >= WORKERS:
            if (reply := connection.read()) != b"OK":
                raise Failure(f"a script has the reply {reply}")
            waits.append(time.monotonic() - sent[number - WORKERS])
        time.sleep(0.001)
        sent.append(time.monotonic())
        connection.send(("EVAL", ADD_JOB, 1, "queue"))
    return statistics.mean(waits)


@case("cc", "redis-server-8", scripts=20)
def awaited_syncs(run: Run, *, scripts: int = 1000, delay_ms: int = 40) -> None:
    """The syncs that a queue's script awaits beside unrelated writes, in a database that is kept together."""
    syncs = SlowSyncs(run.stack)
    with syncs.preloaded():
        sides = run.peer("redis-server-8", flags=TOGETHER), run.caskade(1, TOGETHER).servers()
    syncs.delay(delay_ms)
    run.table("server", "syncs")
    for servers in sides:
        with unrelated_writes(servers):
            run.row(servers.name, f"{script_wait_s(servers, scripts) * 1000 / delay_ms:.1f}")


@case(calls=2000)
def slow_script(run: Run, *, calls: int = 100_000) -> None:
    """The CPU of a script's short calls after ten long ones, and that of a twin without long calls."""
    servers = run.caskade(1).servers()
    connection = servers.connect()
    run.table("long calls", "CPU of a short call")
    for long_calls in 0, 10:
        digest = connection.ask("SCRIPT", "LOAD", f"{LOOP} -- {long_calls}")
        for _ in range(long_calls):
            connection.ask("EVALSHA", digest, 1, "key", 10_000_000)
        before_s = servers.cpu_s()
        for _ in range(calls):
            connection.ask("EVALSHA", digest, 1, "key", 1)
        run.row(long_calls, f"{(servers.cpu_s() - before_s) / calls * 1e6:.0f} µs")


def net_count(counter: Callgrind, work: Callable[[], object]) -> int:
    """Returns the instructions during some work, less those of an idle node in the same time."""
    times = []

    def timed() -> None:
        times.append(time.monotonic())
        work()
        times.append(time.monotonic())

    return counter.count(timed) - counter.count(lambda: time.sleep(times[1] - times[0]))


def instructions_of_job(counter: Callgrind, jobs: int) -> float:
    connection = counter.node.connect()
    with contextlib.ExitStack() as stack:
        client = Jobs(stack, "node", CLIENTS / "load" / "bullmq_chain.js", counter.node.ports[0])
        client.counts()
        ids = []

        def work() -> None:
            end = time.monotonic() + RUN_S_MAX
            ids.append(int(connection.ask("GET", "bull:jobs:id")))
            client.process.send_signal(signal.SIGCONT)
            while ids[-1] < ids[0] + jobs:
                if time.monotonic() > end:
                    raise Failure("BullMQ does not complete its jobs")
                time.sleep(0.2)
                ids.append(int(connection.ask("GET", "bull:jobs:id")))
            client.process.send_signal(signal.SIGSTOP)
            ids.append(int(connection.ask("GET", "bull:jobs:id")))

        # It must add no job while the counting begins and ends.
        client.process.send_signal(signal.SIGSTOP)
        stack.callback(client.process.send_signal, signal.SIGCONT)
        return net_count(counter, work) / (ids[-1] - ids[0])


def instructions_of_requests(counter: Callgrind, elements: int) -> Iterator[tuple[str, float]]:
    """Yields the counts of requests in pipelines of four."""
    connection = counter.node.connect()
    for key, size in ("small", SMALL_ELEMENTS), ("large", elements):
        for first in range(0, size, SMALL_ELEMENTS):
            numbers = range(first, first + SMALL_ELEMENTS)
            connection.ask("HSET", f"{key}:hash", *itertools.chain(*((f"element:{it}", it) for it in numbers)))
            connection.ask("ZADD", f"{key}:set", *itertools.chain(*((it, f"element:{it}") for it in numbers)))
    digest = connection.ask("SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])")
    requests: dict[str, Callable[[int], Command]] = {
        "GET": lambda it: ("GET", it),
        "INCR": lambda it: ("INCR", it),
        "a short script with one write": lambda it: ("EVALSHA", digest, 1, it),
        "HGET of a small hash": lambda it: ("HGET", "small:hash", f"element:{it % SMALL_ELEMENTS}"),
        "ZRANK of a small set": lambda it: ("ZRANK", "small:set", f"element:{it % SMALL_ELEMENTS}"),
        f"HGET among {elements:,}": lambda it: ("HGET", "large:hash", f"element:{it}"),
        f"ZRANK among {elements:,}": lambda it: ("ZRANK", "large:set", f"element:{it}"),
        f"HSET among {elements:,}": lambda it: ("HSET", "large:hash", f"element:{it}", it + 1),
        f"ZADD among {elements:,}": lambda it: ("ZADD", "large:set", it * 7919 % elements, f"element:{it}"),
    }
    draws = random.Random(0)
    pipelines = max(1, elements // 200)

    def send(request: Callable[[int], Command]) -> None:
        for _ in range(pipelines):
            connection.ask_all(*(request(draws.randrange(elements)) for _ in range(4)))

    for label, request in requests.items():
        # The first passes fill the caches, and outlast the compaction of the loaded elements.
        send(request)
        send(request)
        yield label, net_count(counter, partial(send, request)) / (4 * pipelines)


@case("cc", "valgrind", "redis-server-8", "node:bullmq", elements=200, jobs=1)
def request_instructions(run: Run, *, elements: int = 100_000, jobs: int = 300) -> None:
    """Thousands of instructions for a request on one node, in a database that is kept together, beside Redis 8."""
    sides = [Callgrind(run.stack, program, TOGETHER) for program in (run.before or "redis-server-8", run.caskd)]
    run.table("request", "before" if run.before else sides[0].node.name, "Caskade")
    counts = zip(*(instructions_of_requests(side, elements) for side in sides), strict=True)
    for (label, theirs), (_, ours) in counts:
        run.row(label, f"{theirs / 1000:,.1f}", f"{ours / 1000:,.1f}")
    run.row("a BullMQ job", *(f"{instructions_of_job(side, jobs) / 1000:,.0f}" for side in sides))
