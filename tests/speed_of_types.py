#!/usr/bin/env python3
"""Measures collections, for docs/performance.md.

`peers` loads one node, Valkey and Kvrocks in turn with redis-benchmark (50 connections); all sync each write.
It needs valkey-server and kvrocks in PATH. `large` takes a list and a sorted set through kill -9, a join, a backup
and a restore, and fails unless they stay equal. `busy` sends pipelines to single large keys, beside Valkey.
Servers are on loopback.
Example: tests/speed_of_types.py --caskd target/release/caskd peers
"""

import argparse
import contextlib
import hashlib
import os
import random
import shlex
import socket
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import speed

BATCH = 2000
SMALL_KEYS = 1000
SMALL_ELEMENTS = 50
RAND = "__rand_int__"


class Connection:
    """A connection that speaks RESP2."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=speed.RUN_S_MAX)
        self.replies = self.socket.makefile("rb")

    def send(self, *words: object) -> None:
        texts = [str(word).encode() for word in words]
        self.socket.sendall(b"*%d\r\n" % len(texts) + b"".join(b"$%d\r\n%s\r\n" % (len(t), t) for t in texts))

    def read(self) -> Any:
        line = self.replies.readline()
        kind, text = line[:1], line[1:-2]
        if kind in (b"-", b""):
            raise RuntimeError(f"the server replied {line!r}")
        if kind == b"*":
            return [self.read() for _ in range(int(text))]
        if kind == b"$" and text != b"-1":
            return self.replies.read(int(text) + 2)[:-2]
        return int(text) if kind == b":" else text

    def ask(self, *words: object) -> Any:
        self.send(*words)
        return self.read()


def name(number: int) -> str:
    """Returns a number as redis-benchmark writes it for RAND."""
    return f"{number:012}"


ADD: dict[str, tuple[str, Callable[[int], tuple[object, ...]]]] = {
    "list": ("RPUSH", lambda n: (name(n),)),
    "hash": ("HSET", lambda n: (name(n), "value")),
    "set": ("SADD", lambda n: (name(n),)),
    "zset": ("ZADD", lambda n: (n, name(n))),
}


def fill(connection: Connection, kind: str, key: str, count: int) -> None:
    command, element = ADD[kind]
    for first in range(0, count, BATCH):
        connection.ask(command, key, *(word for n in range(first, min(count, first + BATCH)) for word in element(n)))


def fill_stream(connection: Connection, key: str, count: int) -> None:
    """Adds entries in transactions, since Kvrocks syncs each command of a pipeline by itself."""
    for first in range(0, count, BATCH):
        commands = [("MULTI",), *[("XADD", key, "*", "a", "b")] * min(BATCH, count - first), ("EXEC",)]
        for words in commands:
            connection.send(*words)
        for _ in commands:
            connection.read()


def loads(key: str, member: str, score: str) -> Iterator[tuple[str, list[str]]]:
    """Yields each command with its arguments. RPOP takes what LPUSH has added."""
    yield "LPUSH", [f"list{key}", "element"]
    yield "RPOP", [f"list{key}"]
    yield "HSET", [f"hash{key}", member, RAND]
    yield "HGET", [f"hash{key}", member]
    yield "SADD", [f"set{key}", f"new{member}"]
    yield "ZADD", [f"zset{key}", score, member]
    yield "ZRANK", [f"zset{key}", member]
    yield "LRANGE", [f"list{key}", "0", "99"]
    yield "XADD", [f"stream{key}", "*", "field", "value"]


def draws(numbers: int) -> list[list[object]]:
    """Returns the flags for RAND in each round.

    The seed of redis-benchmark is the time XOR its process id, which is often that of an earlier round. With the
    same range, it would then repeat that round's commands, and these would change nothing.
    """
    return [["-r", numbers - turn] for turn in range(ARGS.rounds)]


def start_peers(stack: contextlib.ExitStack) -> list[Any]:
    ports = [speed.free_port(), speed.free_port()]
    valkey = f"valkey-server --bind 127.0.0.1 --port {ports[0]} --appendonly yes --appendfsync always --save"
    kvrocks = f"kvrocks --bind 127.0.0.1 --port {ports[1]} --dir . --rocksdb.write_options.sync yes"
    pids = [speed.start(stack, [*valkey.split(), ""]), speed.start(stack, kvrocks.split())]
    for port in ports:
        speed.wait_for("PONG", "redis-cli", "-p", port, "ping")
    return [speed.Servers([port], [pid]) for port, pid in zip(ports, pids, strict=True)]


def peers(stack: contextlib.ExitStack) -> None:
    """Compares throughput on 1,000 collections of 50 elements, and on one of `--elements`."""
    servers = [speed.caskade(stack, 1), *start_peers(stack)]
    for server in servers:
        connection = Connection(server.ports[0])
        for kind in ADD:
            fill(connection, kind, kind, ARGS.elements)
            for key in range(SMALL_KEYS):
                fill(connection, kind, f"{kind}:{name(key)}", SMALL_ELEMENTS)
        fill_stream(connection, "stream", ARGS.elements)
        speed.wait_until_idle(server)
    print("| size | command | caskd | to Valkey | to Kvrocks |\n|---|---|--:|--:|--:|")
    sizes = [("small", SMALL_KEYS, f":{RAND}", name(7)), ("large", ARGS.elements, "", RAND)]
    for size, keys, key, member in sizes:
        # A random member of a small set would soon be present, and SADD would not write.
        for command, words in loads(key, member, RAND):
            words = [words[0], RAND] if (size, command) == ("small", "SADD") else words
            # Kvrocks scans for a rank.
            counts = [ARGS.requests] * 2 + [100 if (size, command) == ("large", "ZRANK") else ARGS.requests]
            load, sides = [command, *words], list(zip(servers, counts, strict=True))
            rates = [[speed.measure(*side, [*draw, *load])[1] for side in sides] for draw in draws(keys)]
            own, to_valkey, to_kvrocks = speed.medians([[a, a / b, a / c] for a, b, c in rates])
            print(f"| {size} | {command} | {own:,.0f}/s | {to_valkey:.2f} | {to_kvrocks:.2f} |", flush=True)


def written_bytes(server: speed.Servers) -> int:
    return int(Path(f"/proc/{server.pids[0]}/io").read_text().split("wchar:")[1].split()[0])


def busy(stack: contextlib.ExitStack) -> None:
    """Compares pipelines on single large keys with Valkey, or with the caskd of `--before`."""
    servers = [speed.caskade(stack, 1), speed.peer(stack, 1, "valkey-server")]
    sketches = [f"sketch{number}" for number in range(30)]
    for connection in (Connection(server.ports[0]) for server in servers):
        connection.ask("SET", "bitmap", "U" * 12_500_000)
        connection.ask("SETBIT", "bitmap", 0, 1)
        fill(connection, "list", "list", speed.KEYS)
        for key in sketches:
            connection.ask("PFADD", key, *(f"{key}{number}" for number in range(5000)))
    cases = [
        ("-P 4", speed.KEYS, speed.KEYS // ARGS.rounds, words)
        for words in (
            *(f"HSET hash {RAND} {RAND}", f"SADD set {RAND}", f"ZADD zset {RAND} {RAND}"),
            *(f"HGET hash {RAND}", f"SISMEMBER set {RAND}", f"ZRANK zset {RAND}", "LRANGE list 1000 1099"),
        )
    ]
    cases += [("-c 1", speed.KEYS, 1000, f"PFCOUNT {' '.join(sketches)}")]
    if not ARGS.before:
        flip = "EVAL 'redis.call(\"setbit\", KEYS[1], ARGV[1] * 2, 1)' 1 bitmap"
        cases += [("-c 1", 50_000_000, 1000, f"{flip} {RAND}"), ("-c 1", speed.KEYS, 1000, f"APPEND log {'x' * 2000}")]
    print("| command | caskd | bytes written | CPU | throughput |\n|---|--:|--:|--:|--:|")
    for flags, numbers, count, words in cases:
        rounds = []
        for draw in draws(numbers):
            before, load = written_bytes(servers[0]), [*draw, *shlex.split(f"{flags} {words}")]
            ours, theirs = (speed.measure(server, count, load) for server in servers)
            written = (written_bytes(servers[0]) - before) / count
            rounds.append([ours[1], written, ours[0] / max(theirs[0], 0.1), ours[1] / theirs[1]])
        rate, written, cpu, ratio = speed.medians(rounds)
        command = words.split()[0].replace("EVAL", "SETBIT in a script")
        print(f"| {command} | {rate:,.0f}/s | {written:,.0f} | {cpu:.2f} | {ratio:.2f} |", flush=True)
        speed.wait_until_idle(servers[0])


def digest(port: int) -> str:
    """Returns a hash of the elements of both collections."""
    connection, content = Connection(port), hashlib.sha256()
    for words in (["LRANGE", "list"], ["ZRANGE", "zset"]):
        for first in range(0, ARGS.elements + 1, 100_000):
            scores = ["WITHSCORES"] if words[0] == "ZRANGE" else []
            content.update(b" ".join(connection.ask(*words, first, first + 99_999, *scores)))
    return content.hexdigest()


def own_memory(pid: int) -> int:
    """Returns the bytes of a process's memory that are no mapped files."""
    return 1024 * int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0])


def median_us(connection: Connection, count: int) -> list[float]:
    """Returns the median times of LINDEX, ZRANK, LSET and ZADD of random elements, which stay as they are."""
    commands: list[Callable[[int], list[tuple[object, ...]]]] = [
        lambda n: [("LINDEX", "list", n)],
        lambda n: [("ZRANK", "zset", name(n))],
        lambda n: [("LSET", "list", n, "other"), ("LSET", "list", n, name(n))],
        lambda n: [("ZADD", "zset", count - n, name(n)), ("ZADD", "zset", n, name(n))],
    ]
    medians = []
    for command in commands:
        times = []
        for words in (words for _ in range(500) for words in command(random.randrange(count))):
            began = time.perf_counter()
            connection.ask(*words)
            times.append(1e6 * (time.perf_counter() - began))
        medians.append(round(statistics.median(times)))
    return medians


def large(stack: contextlib.ExitStack) -> None:
    """Takes a list and a sorted set of `--elements` through faults."""
    folder, port, peer = stack.enter_context(tempfile.TemporaryDirectory()), speed.free_port(), speed.free_port()
    flags = f"--listen 127.0.0.1:{port} --peer-listen 127.0.0.1:{peer} --http-listen 127.0.0.1:0"
    fast = "--background-bytes-per-s 1G"

    def start() -> int:
        pid: int = speed.start(stack, [ARGS.caskd.resolve(), "--data-dir", f"{folder}/data", *f"{flags} {fast}".split()])
        speed.wait_for("OK", "redis-cli", "-p", port, "set", "started", 1)
        return pid

    def check(what: str, at: int) -> None:
        if digest(at) != expected:
            raise SystemExit(f"the collections differ after {what}")
        print(f"equal after {what}", flush=True)

    pid = start()
    empty, connection = own_memory(pid), Connection(port)
    for count in (ARGS.elements // 10, ARGS.elements):
        connection.ask("DEL", "list", "zset")
        for kind in ("list", "zset"):
            fill(connection, kind, kind, count)
        print(f"{count:,} elements: LINDEX, ZRANK, LSET, ZADD take {median_us(connection, count)} µs", flush=True)
    expected = digest(port)
    os.kill(pid, 9)
    # A large process keeps its port and its directory for a while.
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    pid = start()
    time.sleep(5)
    print(f"{(own_memory(pid) - empty) / (2 * ARGS.elements):.2f} bytes of memory for each element after a start")
    check("kill -9", port)
    joined = speed.caskade(stack, 1, founder=f"127.0.0.1:{peer}", more_flags=fast)
    for words in ("wait plan", "wait healthy", "verify", f"backup create {folder}/backup --rate full"):
        speed.run(*speed.caskctl(port, words), check=True)
    check("a join", joined.ports[0])
    restored = speed.caskade(stack, 1, more_flags=fast).ports[0]
    speed.run(*speed.caskctl(restored, f"backup restore {folder}/backup --rate full"), check=True)
    check("a backup and a restore", restored)
    connection, began = Connection(restored), time.perf_counter()
    connection.ask("DEL", "zset")
    print(f"DEL replies after {1000 * (time.perf_counter() - began):.1f} ms")
    connection.ask("DEL", "list")
    while (figures := connection.ask("MEMORY", "STATS"))[figures.index(b"dataset.bytes") + 1] > 1000:
        if time.perf_counter() - began > speed.RUN_S_MAX:
            raise SystemExit("the pages of the deleted collections are still there")
        time.sleep(0.2)
    print(f"their pages are removed after {time.perf_counter() - began:.0f} s")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("case", choices=["peers", "busy", "large"])
    parser.add_argument("--before", type=Path, help="for busy: a caskd in the place of Valkey")
    parser.add_argument("--caskd", type=Path, default=Path("target/release/caskd"), help="caskctl must be beside it")
    parser.add_argument("--elements", type=int, help="default: a million for peers, ten million for large")
    parser.add_argument("--requests", type=int, default=20_000, help="of one command in one round")
    parser.add_argument("--rounds", type=int, default=3)
    ARGS = speed.ARGS = parser.parse_args()
    ARGS.elements = ARGS.elements or (1_000_000 if ARGS.case == "peers" else 10_000_000)
    with contextlib.ExitStack() as servers_and_folders:
        {"peers": peers, "busy": busy, "large": large}[ARGS.case](servers_and_folders)
