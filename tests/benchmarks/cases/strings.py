"""Strings on one node and on three, beside Redis, Valkey, memcached and etcd."""

import re
import subprocess
import time
from collections.abc import Sequence
from dataclasses import replace

from ..case import Run, case, span
from ..load import RAND, VALUE, Figures, measure, median_round, pipe, strings
from ..processes import Failure, free_port, new_folder, output, spawn, wait_for
from ..servers import ROUTABLE, Servers, start_memcached

KEYS = 400_000
UNLOCK = "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end"


def sets_and_gets(
    run: Run, sides: Sequence[Servers], rounds: int, keys: int, requests: dict[int, tuple[int, int]]
) -> list[float]:
    """Prints rows for these numbers of SETs and GETs at each depth of pipeline. Returns the ratios of throughputs."""
    ratios = []
    for depth, counts in requests.items():
        for command, count in zip(("SET", "GET"), counts, strict=True):
            # With --cluster, redis-benchmark measures in steps of 250 ms, so such a load must last for seconds.
            each = [count * (4 if side.routed and not sides[-1].routed else 1) for side in sides]
            options = {"numbers": keys, "flags": f"-P {depth} -d {len(VALUE)}"}
            ratios.append(run.compare(f"{command}, pipeline {depth}", sides, rounds, each, "-t", command, **options))
    return ratios


@case("redis-benchmark", "redis-server", keys=2000)
def one(run: Run, *, rounds: int = 5, keys: int = KEYS) -> None:
    """One node, small values."""
    sides = run.peer(), run.caskade(1).servers()
    pipe(sides, strings(range(keys)))
    run.comparison("Redis")
    sets_and_gets(run, sides, rounds, keys, {1: (60_000, 120_000), 16: (400_000, 800_000)})


@case("redis-benchmark", "redis-server-8", "valkey-server", keys=2000)
def peers(run: Run, *, rounds: int = 3, keys: int = KEYS) -> None:
    """One node, small values, against the faster of Redis 8 and Valkey."""
    sides = run.peer("redis-server-8"), run.peer("valkey-server"), run.caskade(1).servers()
    pipe(sides, strings(range(keys)))
    run.comparison("Redis or Valkey")
    ratios = sets_and_gets(run, sides, rounds, keys, {1: (40_000, 80_000), 16: (300_000, 800_000)})
    run.headlines.append(("throughput of one node, small values", f"{span(ratios)} times Redis 8 or Valkey"))


@case("redis-benchmark", "redis-server")
def three(run: Run, *, rounds: int = 3, keys: int = KEYS) -> None:
    """Three nodes with two copies, and a client that knows the primaries, against Redis Cluster."""
    sides = run.peer(nodes=3), run.caskade(3, ROUTABLE).servers(routed=True)
    run.comparison("Redis Cluster")
    ratios = sets_and_gets(run, sides, rounds, keys, {1: (30_000, 125_000), 16: (200_000, 1_000_000)})
    run.headlines.append(("throughput of three nodes, cluster clients", f"{span(ratios)} times Redis Cluster"))


@case("redis-benchmark")
def forwarded(run: Run, *, rounds: int = 3, keys: int = KEYS) -> None:
    """Three nodes through one of them, against the same nodes with a client that knows the primaries."""
    cluster = run.caskade(3, ROUTABLE)
    run.table("", "cluster clients", "through one node", "CPU", "throughput")
    sides = cluster.servers(routed=True), cluster.servers()
    sets_and_gets(run, sides, rounds, keys, {16: (50_000, 250_000)})


@case("redis-benchmark", "redis-server")
def counter(run: Run, *, rounds: int = 5) -> None:
    """One counter through a node of three that has no copy of it, against one server."""
    cluster = run.caskade(3)
    sides = run.peer(), cluster.servers(entry=cluster.stranger_to("n"))
    run.comparison("Redis")
    for depth, requests in {1: 40_000, 16: 400_000}.items():
        run.compare(f"INCR, pipeline {depth}", sides, rounds, requests, "INCR", "n", flags=f"-P {depth}")


@case("redis-benchmark", "redis-server")
def large(run: Run, *, rounds: int = 5) -> None:
    """Values of 1 MiB, 10 connections: one node against Redis, then three nodes against that node."""
    node = run.caskade(1).servers()
    pairs = {"one node": (run.peer(), node), "three nodes": (node, run.caskade(3, ROUTABLE).servers(routed=True))}
    run.comparison("Redis, then one node")
    for label, sides in pairs.items():
        for command, requests in {"SET": 400, "GET": 1500}.items():
            options = {"numbers": 20 + rounds, "flags": f"-c 10 -d {1 << 20}"}
            run.compare(f"{command}, {label}", sides, rounds, requests, "-t", command, **options)


@case("redis-benchmark", "redis-server", keys=8000)
def scripts(run: Run, *, rounds: int = 5, keys: int = KEYS) -> None:
    """A compare-and-delete by EVAL on one node. About nine of ten calls find their key and delete it."""

    def refill(servers: Servers) -> None:
        pipe([servers], (("SET", key, VALUE) for _set, key, _value in strings(range(keys))))

    sides = run.peer(), run.caskade(1).servers()
    run.comparison("Redis")
    for depth, requests in {1: 50_000, 16: 100_000}.items():
        words = "EVAL", UNLOCK, 1, f"key:{RAND}", VALUE
        label = f"EVAL, pipeline {depth}"
        run.compare(label, sides, rounds, requests, *words, prepare=refill, numbers=keys, flags=f"-P {depth}")


def memcaslap(run: Run, servers: Servers, window: str) -> Figures:
    shape = new_folder(run.stack) / "shape"
    shape.write_text(f"key\n16 16 1\nvalue\n{len(VALUE)} {len(VALUE)} 1\ncmd\n0 0\n1 1\n")
    flags = f"-s 127.0.0.1:{servers.ports[0]} -F {shape} -T 1 -c 50 -w {window} -S 1s -t 6s"
    load = spawn(run.stack, "stdbuf", "-oL", "memcaslap", *flags.split(), stdout=subprocess.PIPE, text=True)
    assert load.stdout
    totals = {row[1]: (servers.cpu_s(), row) for row in map(str.split, load.stdout) if row[:1] == ["Global"]}
    # Reports begin after the sets. The first two are left out, so that the work after the sets does not count.
    (before_s, first), (after_s, last) = totals["2"], totals["6"]
    if last[5] != "0":
        raise Failure(f"{last[5]} gets found no value")
    requests = int(last[2]) - int(first[2])
    return Figures((after_s - before_s) / requests * 1e6, requests / 4)


@case("memcached", "memcaslap", window="1k")
def memcached(run: Run, *, rounds: int = 5, window: str = "8k") -> None:
    """One node against memcached with two threads: `get` by memcaslap, which first sets 50 windows of keys."""
    results = []
    for _ in range(rounds):
        theirs = start_memcached(run.stack, "-t", 2, "-m", 1024)
        ours = free_port()
        node = replace(run.caskade(1, f"--memcached-listen 127.0.0.1:{ours}").servers(), ports=[ours])
        results.append((memcaslap(run, theirs, window), memcaslap(run, node, window)))
        run.stack.close()
    run.table("", "memcached", "Caskade", "CPU", "throughput")
    run.ratios("get, pipeline 1", results)


def measure_etcd(run: Run, load: str) -> Figures:
    """Starts three etcd nodes, and runs `etcdctl check perf`, which takes a minute."""
    urls = {free_port(): f"http://127.0.0.1:{free_port()}" for _ in range(3)}
    members = ",".join(f"{port}={url}" for port, url in urls.items())
    pids = []
    for port, url in urls.items():
        flags = f"--name {port} --initial-cluster {members} --listen-peer-urls {url}"
        flags += f" --initial-advertise-peer-urls {url} --listen-client-urls http://127.0.0.1:{port}"
        flags += f" --advertise-client-urls http://127.0.0.1:{port}"
        pids.append(spawn(run.stack, "etcd", *flags.split(), cwd=new_folder(run.stack), stderr=subprocess.DEVNULL).pid)
    etcdctl = ["etcdctl", "--endpoints", ",".join(f"127.0.0.1:{port}" for port in urls)]
    wait_for("OK", *etcdctl, "put", "started", 1)
    # The check fails if etcd is slower than its load.
    per_s = int(re.findall(r"(\d+) writes/s", output(*etcdctl, "check", "perf", "--load", load, check=False))[0])
    return Figures(Servers([], pids).cpu_s() / (60 * per_s) * 1e6, per_s)


@case("redis-benchmark", "etcd", "etcdctl", etcd_load="s")
def etcd(run: Run, *, rounds: int = 5, etcd_load: str = "xl") -> None:
    """Three etcd nodes under their own check of speed, and three nodes through one under a load of its shape."""
    results = []
    for _ in range(rounds):
        theirs = measure_etcd(run, etcd_load)
        run.stack.close()
        words = "SET", "k" * 244 + RAND, "x" * 1024
        ours = measure(run.caskade(3).servers(), run.requests(200_000), *words, numbers=10**9, flags="-c 1000")
        results.append((theirs, ours))
        run.stack.close()
    run.table("", "etcd", "Caskade", "CPU", "throughput")
    run.ratios("SET, 1000 connections, 1 KiB", results)


@case("redis-server", seconds=1.0)
def idle(run: Run, *, rounds: int = 5, seconds: float = 10.0) -> None:
    """Three nodes without clients, against Redis Cluster without clients."""
    sides = run.peer(nodes=3), run.caskade(3).servers()
    sides[1].wait_until_idle()
    results = []
    for _ in range(rounds):
        before_s = [servers.cpu_s() for servers in sides]
        time.sleep(seconds)
        theirs, ours = ((it.cpu_s() - s) / seconds / len(it.pids) for it, s in zip(sides, before_s, strict=True))
        results.append([theirs, ours, ours / theirs])
    theirs, ours, ratio = median_round(results)
    run.table("", "before" if run.before else "Redis Cluster", "Caskade", "CPU")
    run.row("share of a core for each process", f"{theirs:.2%}", f"{ours:.2%}", f"{ratio:.2f}")
