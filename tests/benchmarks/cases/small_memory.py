"""Large requests on nodes with little memory, beside a bystander with small ones."""

import contextlib
import itertools
import multiprocessing
import os
import random
import re
import signal
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from ..case import PLACEMENTS, Run, case
from ..client import Command, Connection, ReplyError, encode, error_in
from ..closed_loop import allow_connections
from ..processes import Failure, memory_bytes
from ..servers import Cluster

MIB = 1 << 20
FORK = multiprocessing.get_context("fork")
SAMPLE_S = 0.002
CACHED_KEYS = 7_000_000
MEMCACHED = "--memcached-listen 127.0.0.1:0"
SAME_STRINGS = "local s, t = string.rep('x', 1e6), {} for i = 1, %d do t[i] = s end return %s"
NEVER_FITS = "the request needs at least"
# The errors of the commands that a killed node had in flight, or that have waited for its successor in vain.
OF_A_FAILOVER = re.compile(r"UNKNOWN|TRYAGAIN|CLUSTERDOWN")

Errors = Counter[str]


def sample(pids: list[int], peak_bytes: Any, beside: Callable[[int], int] = lambda _: 0, pause_s: float = SAMPLE_S) -> None:
    """Keeps the peak of the processes' anonymous memory, and of what `beside` counts for the one at each place."""
    parent = os.getppid()
    while os.getppid() == parent:
        for place, pid in enumerate(pids):
            # A killed node has no such field.
            with contextlib.suppress(OSError, IndexError):
                peak_bytes.value = max(peak_bytes.value, memory_bytes(pid, "RssAnon") + beside(place))
        time.sleep(pause_s)


def stand_by(ports: list[int], longest_s: Any, errors: Any) -> None:
    parent = os.getppid()
    for number, connection in enumerate(itertools.cycle([Connection(port) for port in ports])):
        began = time.monotonic()
        connection.send(["SET", f"bystander:{number % 50}", number], ["GET", f"bystander:{number % 50}"])
        if (replies := [connection.read(), connection.read()]) != [b"OK", b"%d" % number]:
            errors.put(f"the bystander got {replies}")
        longest_s.value = max(longest_s.value, time.monotonic() - began)
        time.sleep(0.01)
        if os.getppid() != parent:
            return


class Watch:
    """The peak of the nodes' anonymous memory, and a bystander at all nodes but a third one."""

    def __init__(self, stack: contextlib.ExitStack, cluster: Cluster) -> None:
        self.peak_bytes, self.longest_s, self.errors = FORK.Value("q", 0), FORK.Value("d", 0), FORK.SimpleQueue()
        self.processes = [
            FORK.Process(target=sample, args=(cluster.servers().pids, self.peak_bytes), daemon=True),
            FORK.Process(target=stand_by, args=(cluster.ports[:2], self.longest_s, self.errors), daemon=True),
        ]
        for process in self.processes:
            process.start()
            stack.callback(process.kill)

    def faults(self, limit_mib: int) -> list[str]:
        faults = [] if self.errors.empty() else [self.errors.get()]
        faults += [] if self.processes[1].is_alive() else ["the bystander has lost its connection"]
        return faults + [f"a node has {self.peak_bytes.value >> 20} MiB"] * (self.peak_bytes.value > limit_mib * MIB)


def errors_of(connection: Connection, commands: Sequence[Command]) -> list[str]:
    try:
        connection.send(*commands)
        return [str(error) for _ in commands if (error := error_in(connection.read()))]
    except OSError as error:
        return [f"the connection has ended: {error}"]


def at_once(ports: Iterable[int], pipelines: Sequence[Sequence[Command]]) -> Errors:
    """Sends each pipeline on a connection of its own."""
    connections = [Connection(port) for port, _ in zip(itertools.cycle(ports), pipelines)]
    with ThreadPoolExecutor(len(pipelines)) as threads:
        return Counter(itertools.chain.from_iterable(threads.map(errors_of, connections, pipelines)))


def push(cluster: Cluster, key: str, elements: int) -> None:
    connection = Connection(cluster.ports[0])
    for _ in range(elements // 1000):
        connection.ask("RPUSH", key, *[b"e" * 1000] * 1000)


def refused(work: Callable[[Cluster], Errors]) -> Callable[[Cluster], Errors]:
    """Returns a load that must be refused as too large."""

    def check(cluster: Cluster) -> Errors:
        errors = work(cluster)
        return Counter() if any(NEVER_FITS in text for text in errors) else Counter([f"not refused: {errors}"])

    return check


def huge_range(cluster: Cluster) -> Errors:
    push(cluster, "list", 300_000)
    return at_once(cluster.ports, [[["LRANGE", "list", 0, -1]]])


def many_gets(cluster: Cluster) -> Errors:
    for number in range(6):
        Connection(cluster.ports[0]).ask("SET", number, b"v" * 2 * MIB)
    return at_once(cluster.ports, [[["GET", number // 3 % 6]] for number in range(200)])


def deaf_subscribers(cluster: Cluster) -> Errors:
    subscribers = [Connection(cluster.ports[0]) for _ in range(20)]
    for number, subscriber in enumerate(subscribers):
        subscriber.ask("SUBSCRIBE", number)
    return at_once(cluster.ports, [[["PUBLISH", number, b"m" * 50_000]] * 400 for number in range(20)])


def wide_unlink(cluster: Cluster) -> Errors:
    errors = at_once(cluster.ports, [[["SET", number, b"v" * 100_000] for number in range(2500)]])
    return errors + at_once(cluster.ports, [[["UNLINK", *range(2500)]]])


def many_ranges(cluster: Cluster) -> Errors:
    push(cluster, "list", 20_000)
    return at_once(cluster.ports, [[["LRANGE", "list", 0, -1]]] * 16)


def long_transaction(cluster: Cluster) -> Errors:
    writes = [["SET", number, b"v" * 200] for number in range(100_000)]
    return at_once(cluster.ports, [[["MULTI"], *writes, ["EXEC"]]])


def greedy_scripts(cluster: Cluster) -> Errors:
    scripts = [
        "local t = {} for i = 1, 400 do t[i] = string.rep('x', 1e6) .. i end return #t",
        SAME_STRINGS % (400, "#cmsgpack.pack(t)"),
        SAME_STRINGS % (400, "#cjson.encode(t)"),
        SAME_STRINGS % (400, "#table.concat(t)"),
        SAME_STRINGS % (400, "t"),
        SAME_STRINGS % (200, "redis.call('RPUSH', 'l', unpack(t))"),
        "return #struct.pack('c400000000', string.rep('x', 4e8))",
    ]
    replies = {script: errors_of(Connection(cluster.ports[0]), [["EVAL", script, 0]]) for script in scripts}
    return Counter(str(it) for it in replies.items() if not re.search("memory|too long", str(it[1])))


def long_elements(cluster: Cluster) -> Errors:
    push: list[Command] = [["RPUSH", "queue", b"e" * 8 * MIB]]
    return at_once(cluster.ports, [push] * 9 + [[["BLPOP", "queue", 30]]] * 9)


def long_retrieval(cluster: Cluster) -> Errors:
    keys = [f"value:{number}" for number in range(15)]
    errors = at_once(cluster.ports, [[["SET", key, b"v" * 16 * MIB] for key in keys]])
    for node, port in enumerate(cluster.ports):
        errors += at_once([port], [[["GET", key] for key in keys]])
        with socket.create_connection(("127.0.0.1", cluster.memcached_port(node))) as stream:
            stream.sendall(f"get {' '.join(keys)}\r\nquit\r\n".encode())
            reply = stream.makefile("rb").read()
        errors.update([repr(reply[-200:])] * (reply.count(b"VALUE") != len(keys)))
    return errors


def idle_connections(cluster: Cluster) -> Errors:
    allow_connections(6144)
    connections = [Connection(cluster.ports[0]) for _ in range(6144)]
    return Counter(error for connection in connections for error in errors_of(connection, [["PING"]]))


def many_sets(cluster: Cluster) -> Errors:
    value = b"v" * MIB
    return at_once(cluster.ports[:1], [[["SET", number, value]] for number in range(102)])


def largest_set(cluster: Cluster) -> Errors:
    commands: list[Command] = [["SET", "largest", b"v" * 64 * MIB], ["GET", "largest"]]
    return sum((at_once([port], [[words]]) for words in commands for port in cluster.ports), Counter())


def full_cache(cluster: Cluster) -> Errors:
    cluster.caskctl("database limit 1 2G --policy allkeys-lru")
    cache, queue, errors = Connection(cluster.ports[0]), Connection(cluster.ports[0]), Counter[str]()
    cache.ask_all(["SELECT", 1], ["CASK.ORDER", "KEY"])
    for job in range(CACHED_KEYS // 1000):
        errors.update(errors_of(cache, [["MSET", *(f"{{{job}}}{number // 2}" for number in range(2000))]]))
        errors.update(errors_of(queue, [["SET", f"job:{job}", job]]))
    errors.update(["a key of database 0 is lost"] * (queue.ask("EXISTS", *(f"job:{n}" for n in range(job))) != job))
    return errors + Counter(["nothing was evicted"] * (cache.ask("DBSIZE") == CACHED_KEYS))


class Load(NamedTuple):
    label: str
    work: Callable[[Cluster], Errors]
    limit_mib: int = 256
    nodes: tuple[int, ...] = (3,)


LOADS = {
    "huge_range": Load("LRANGE of 300 MB, which is refused", refused(huge_range), nodes=(1, 3)),
    "many_gets": Load("200 clients GET 2 MiB", many_gets),
    "deaf_subscribers": Load("20 subscribers do not read 20 MB each", deaf_subscribers),
    "wide_unlink": Load("UNLINK of 2,500 values of 100 KB", wide_unlink),
    "many_ranges": Load("16 clients read a list of 20 MB", many_ranges),
    "huge_transaction": Load("MULTI of 100,000 SET of 200 bytes, which is refused", refused(long_transaction)),
    "long_transaction": Load("MULTI of 100,000 SET of 200 bytes", long_transaction, 512),
    "greedy_scripts": Load("scripts that build 400 MB, which are refused", greedy_scripts, nodes=(1,)),
    "long_elements": Load("nine clients push 8 MiB, and nine pop it", long_elements),
    "long_retrieval": Load("a pipeline, and a memcached client, get 15 values of 16 MiB", long_retrieval),
    "full_cache": Load("7 million keys in a cache of 2 GiB", full_cache, nodes=(1,)),
    "idle_connections": Load("6,144 connections", idle_connections, 512, (1,)),
    "many_sets": Load("102 clients SET 1 MiB", many_sets, 512, (1, 3)),
    "largest_set": Load("SET and GET of 64 MiB", largest_set, 512, (1, 3)),
}


def large_request(draw: random.Random) -> list[Command]:
    value, key = b"v" * draw.choice([10_000, 100_000, MIB, 4 * MIB]), f"string:{draw.randrange(40)}"
    keys = [f"string:{number}" for number in draw.sample(range(40), 8)]
    choices: list[list[Command]] = [
        [["SET", key, value]],
        [["GET", key]],
        [["GET", key] for key in keys],
        [["MGET", *keys]],
        [["MSET", keys[0], value, keys[1], value]],
        [["UNLINK", *keys[:2]]],
        [["COPY", keys[0], keys[1], "REPLACE"]],
        [["LRANGE", "list", 0, draw.choice([100, 2000, 20_000])]],
        [["RPUSH", "queue", *[b"e" * 1000] * 1000], ["LPOP", "queue", 1000]],
        [["MULTI"], *(["SET", f"small:{number}", b"v" * 200] for number in range(2000)), ["EXEC"]],
        [["EVAL", "return redis.call('GET', KEYS[1])", 1, key]],
        [["PUBLISH", "news", value]],
    ]
    return draw.choice(choices)


def mixture(cluster: Cluster, clients: int, seconds: float) -> Errors:
    push(cluster, "list", 20_000)
    deaf = Connection(cluster.ports[0])
    deaf.socket.sendall(encode(["SUBSCRIBE", "news"]))
    end = time.monotonic() + seconds

    def client(number: int) -> list[str]:
        draw, errors = random.Random(number), []
        connection = Connection(cluster.ports[number % 2])
        while time.monotonic() < end and not any("has ended" in text for text in errors):
            errors += errors_of(connection, large_request(draw))
        return errors

    with ThreadPoolExecutor(clients) as threads:
        results = threads.map(client, range(clients))
        time.sleep(seconds / 2)
        cluster.stop(2, signal.SIGKILL)
        return Counter(text for errors in results for text in errors if not OF_A_FAILOVER.search(text))


@case(loads=("many_gets", "mixture"), placements=("spread",), seconds=1.0, clients=2)
def small_memory(
    run: Run,
    *,
    loads: tuple[str, ...] = (*LOADS, "mixture"),
    placements: tuple[str, ...] = tuple(PLACEMENTS),
    seconds: float = 60.0,
    clients: int = 40,
) -> None:
    """Large requests within `memory_limit`. Fails on a node beyond its limit, or on an error of any client."""
    label = f"{clients} clients mix large requests for {seconds:.0f} s; a node is killed"
    known = LOADS | {"mixture": Load(label, lambda cluster: mixture(cluster, clients, seconds))}
    run.table("load", "nodes", "limit", "peak", "time", "longest wait of a bystander", labels=2)
    failures = []
    for label, work, limit_mib, counts in map(known.__getitem__, loads):
        for nodes, placement in ((n, it) for n in counts for it in placements[: 1 if n == 1 else None]):
            cluster = run.caskade(nodes, f"--memory-limit {limit_mib}M {MEMCACHED} {PLACEMENTS[placement]}")
            watch, began = Watch(run.stack, cluster), time.monotonic()
            try:
                errors = work(cluster)
            except (ReplyError, OSError) as error:
                errors = Counter([str(error)])
            took_s = time.monotonic() - began
            where = "one" if nodes == 1 else f"three, {placement}"
            sizes = f"{limit_mib} MiB", f"{watch.peak_bytes.value >> 20} MiB"
            run.row(label, where, *sizes, f"{took_s:.1f} s", f"{watch.longest_s.value:.2f} s")
            faults = watch.faults(limit_mib) + [f"{count} times {text}" for text, count in errors.most_common(3)]
            failures += [f"{label}, {where}: {fault}" for fault in faults]
            run.stack.close()
    if failures:
        raise Failure("\n".join(failures))
