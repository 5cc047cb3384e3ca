#!/usr/bin/env python3
"""Runs the usual loads on nodes of an instrumented caskd, which count the code that they execute.

packaging/build calls this. The compiler optimizes the counted code for speed and all other code for size, so
every path whose speed matters needs a load here. Needs Debian's redis-tools.
Usage: packaging/train.py CASKD, with caskctl in the same folder.
"""

import contextlib
import os
import socket
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

CASKD = Path(sys.argv[1]).resolve()
RUN_S_MAX = 300
KEY = "k:__rand_int__"
MEMBER = "member:__rand_int__"
# Commands beside SET and GET, each with its number of requests.
COMMANDS = {
    "INCR counter": 100_000,
    f"SET {KEY} value EX 2": 50_000,
    f"SET {KEY} value NX PX 30000": 30_000,
    f"EXPIRE {KEY} 100": 20_000,
    f"MSET {KEY} 1 {KEY} 2 {KEY} 3": 10_000,
    f"MGET {KEY} {KEY} {KEY}": 20_000,
    f"EXISTS {KEY}": 20_000,
    f"EVAL redis.call('set',KEYS[1],ARGV[1])return(redis.call('get',KEYS[1])) 1 {KEY} value": 30_000,
    f"DEL {KEY}": 50_000,
    "SCAN 0 COUNT 100": 2_000,
    "PUBLISH channel message": 10_000,
    f"PFADD visitors {MEMBER}": 20_000,
    "PFCOUNT visitors absent": 2_000,
    f"APPEND journal {MEMBER}": 20_000,
    "GETRANGE journal 70000 70100": 10_000,
}
# Each runs on many small collections, and on one that has pages. Removals come last, so that reads find elements.
COLLECTION_COMMANDS = {
    f"HSET h{{}} {MEMBER} value:__rand_int__": 40_000,
    "HINCRBY h{} counter 1": 10_000,
    f"HGET h{{}} {MEMBER}": 30_000,
    "HSCAN h{} 0": 5_000,
    f"HDEL h{{}} {MEMBER}": 10_000,
    f"SADD s{{}} {MEMBER}": 40_000,
    f"SISMEMBER s{{}} {MEMBER}": 30_000,
    f"SREM s{{}} {MEMBER}": 10_000,
    f"ZADD z{{}} __rand_int__ {MEMBER}": 40_000,
    f"ZINCRBY z{{}} 1.5 {MEMBER}": 10_000,
    f"ZRANK z{{}} {MEMBER}": 20_000,
    "ZRANGE z{} __rand_int__ +inf BYSCORE LIMIT 0 20 WITHSCORES": 10_000,
    "ZPOPMIN z{}": 5_000,
    f"LPUSH l{{}} {MEMBER}": 40_000,
    "LRANGE l{} 0 49": 10_000,
    "RPOP l{}": 20_000,
    f"XADD x{{}} * field {MEMBER}": 20_000,
    "XRANGE x{} - + COUNT 20": 5_000,
}
# Commands that walk through those large collections.
LARGE_COMMANDS = ["HGETALL h", "SMEMBERS s", "ZUNIONSTORE union 2 z s", "LREM l 1 absent", "SORT l ALPHA LIMIT 0 9"]


@dataclass(frozen=True)
class Node:
    """The ports of a node."""

    redis: int
    memcached: int
    peers: int


def plan_nodes(count):
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3 * count)]
        ports = [listener.getsockname()[1] for listener in listeners]
    return [Node(*ports[first::count]) for first in range(count)]


def run(*command, **options):
    words = [str(word) for word in command]
    return subprocess.run(words, stdout=subprocess.PIPE, timeout=RUN_S_MAX, check=True, **options).stdout


def caskctl(node, words):
    return run(CASKD.with_name("caskctl"), "--addr", f"127.0.0.1:{node.redis}", *words.split())


def start(stack, folder, node, founder=None):
    """Starts a node. `stack` stops it in good order: only then does it write its counts."""
    flags = f"--listen 127.0.0.1:{node.redis} --memcached-listen 127.0.0.1:{node.memcached} --log-level off"
    flags += f" --peer-listen 127.0.0.1:{node.peers} --http-listen 127.0.0.1:0 --data-dir {node.redis}"
    flags += f" --bootstrap 127.0.0.1:{founder.peers}" if founder else ""
    # The cluster secret of these nodes does not belong into the home of the user.
    command, variables = [CASKD, *flags.split()], os.environ | {"XDG_STATE_HOME": str(folder)}
    process = stack.enter_context(subprocess.Popen(command, cwd=folder, env=variables, stdout=subprocess.PIPE))
    stack.callback(process.terminate)
    if not process.stdout.readline():
        raise SystemExit(f"{CASKD} ended before it served")


def repeat(node: Node, command: str, requests: int) -> None:
    """Sends a command one by one, and in pipelines."""
    for pipeline, count in {1: requests // 5, 10: requests}.items():
        flags = f"-p {node.redis} -q -c 20 -r 20000 -P {pipeline} -n {count}"
        run("redis-benchmark", *flags.split(), *command.split())


def load_redis(node):
    for pipeline, requests in {1: 60_000, 10: 400_000}.items():
        caskctl(node, f"bench -t RW -s 200 -c 40 -P {pipeline} -n {requests} --keyspace 50000 --cluster")
        caskctl(node, f"bench -t R -s 200 -c 40 -P {pipeline} -n {requests} --keyspace 50000")
    caskctl(node, "bench -t RW -s 512K -c 4 -n 600 --keyspace 20")
    for command, requests in COMMANDS.items():
        repeat(node, command, requests)


def load_collections(node: Node) -> None:
    for suffix in (":__rand_int__", ""):
        for command, requests in COLLECTION_COMMANDS.items():
            repeat(node, command.format(suffix), requests)
    for command in LARGE_COMMANDS:
        run("redis-benchmark", "-p", node.redis, "-q", "-c", 1, "-n", 10, *command.split())


def load_memcached(node):
    with socket.create_connection(("127.0.0.1", node.memcached)) as connection:
        replies = connection.makefile("rb")
        for number in range(40_000):
            write = b"set m%d 0 0 5\r\nvalue\r\n" % (number % 1000) if number % 8 == 0 else b""
            connection.sendall(write + b"get m%d\r\n" % (number % 125 * 8))
            while (line := replies.readline()) != b"END\r\n":
                if not line or b"ERROR" in line:
                    raise SystemExit(f"the memcached port answered {line!r}")


def load_transactions(node):
    transaction = "MULTI\r\nINCR a:{0}\r\nSET b:{0} value\r\nEXEC\r\n"
    commands = "".join(transaction.format(number % 500) for number in range(3000))
    run("redis-cli", "-p", node.redis, "--pipe", input=commands.encode())


def load(node):
    load_redis(node)
    load_collections(node)
    load_memcached(node)
    load_transactions(node)


def train(folder):
    """Loads one node; then restarts it, lets two nodes join, and loads the three."""
    founder, *others = plan_nodes(3)
    with contextlib.ExitStack() as stack:
        start(stack, folder, founder)
        load(founder)
        # Enough overwrites for merges and hint files.
        caskctl(founder, "bench -t W -s 100 -c 16 -P 64 -n 1000000 --keyspace 200000")
    with contextlib.ExitStack() as stack:
        start(stack, folder, founder)
        for node in others:
            start(stack, folder, node, founder)
        caskctl(founder, "wait plan")
        caskctl(founder, "wait healthy --timeout 10m")
        caskctl(founder, f"backup create {folder}/backup --rate full")
        load(others[0])


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        train(temporary)
