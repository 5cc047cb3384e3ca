#!/usr/bin/env python3
"""Runs every command of a collection on large keys, beside Redis 8.8: alone, in MULTI and in a script.

The commands are in large_keys_cases.txt. They go to the node that has no copy of their keys, while a bystander
writes and reads another key of that partition through all three nodes. Fails if a command of COMMAND DOCS has no
case, if replies differ, if the bystander gets an error, or if a node is declared down. Times are only reported.
Servers are on loopback.
Example: tests/large_keys.py --caskd target/release/caskd --elements 200000 2000000
"""

import argparse
import binascii
import contextlib
import itertools
import multiprocessing
import os
import re
import tempfile
import time
from pathlib import Path

import speed
from speed_cluster import SLOTS, Cluster, Pipeline

GROUPS = {b"list", b"set", b"hash", b"sorted-set", b"geo", b"stream"}
WAYS = ("alone", "MULTI", "script")
# The limit of docs/limits.md that the cases can meet.
LISTED_REFUSAL = b"too large for DUMP"
END = b"the end of the reply"
BATCH = 250_000
DUMPED_ELEMENTS_MAX = 1_000_000
CONTENTS = {
    "list": "LRANGE @list 0 -1",
    "set": "SMEMBERS @set",
    "hash": "HGETALL @hash",
    "zset": "ZRANGE @zset 0 -1 WITHSCORES",
    "geo": "ZCARD @geo",
    "stream": "XRANGE @stream - +",
}


def member(number):
    """Returns an id of 36 bytes. Ids sort as their numbers do."""
    return f"{number:09}-{number * 0x9E3779B97F4A7C15F39CC0605D % (1 << 104):026x}"


def encode(*commands):
    parts = []
    for words in commands:
        texts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        parts += [b"*%d\r\n" % len(texts), *(b"$%d\r\n%s\r\n" % (len(text), text) for text in texts)]
    return b"".join(parts)


def exchange(connection, request):
    """Returns the bytes of the replies. Parsing millions of elements would take longer than the commands."""
    connection.socket.sendall(request)
    reply, end = bytearray(connection.socket.recv(1 << 20)), b"$%d\r\n%s\r\n" % (len(END), END)
    # Only now, so that the request is no pipeline.
    connection.socket.sendall(encode(["ECHO", END]))
    while not reply.endswith(end):
        reply += (part := connection.socket.recv(1 << 20))
        if not part:
            raise SystemExit(f"the connection has ended after {reply[-300:]!r}")
    return bytes(memoryview(reply)[: -len(end)])


def essence(how, reply):
    if how == "~":
        return sum(map(hash, reply.split(b"\r\n$")[1:-1])) + hash(reply[:-2].rpartition(b"\r\n$")[2])
    if how == "t":
        return re.sub(rb"\n:\d+", b"", reply)
    return {"=": reply, "?": None}[how] if how != "n" else reply.count(b"\n")


def is_error(reply):
    return re.match(rb"(\*1\r\n)?-", reply) is not None


def stand_by(ports, key, longest_s, errors):
    parent = os.getppid()
    for number, connection in enumerate(itertools.cycle([Pipeline(port) for port in ports])):
        for words, expected in ((["SET", key, number], b"OK"), (["GET", key], b"%d" % number), (["PING"], b"PONG")):
            began = time.monotonic()
            if (reply := connection.ask(*words)) != expected:
                errors.put(f"the bystander's {words[0]} got {reply!r}")
            longest_s.value = max(longest_s.value, time.monotonic() - began)
        time.sleep(0.01)
        if os.getppid() != parent:
            return


def probe_disk(longest_s):
    """Times syncs of a file beside those of the nodes. No durable write can be faster than these."""
    parent = os.getppid()
    with tempfile.TemporaryFile(buffering=0) as file:
        while os.getppid() == parent:
            began = time.monotonic()
            file.write(b"x")
            os.fsync(file.fileno())
            longest_s.value = max(longest_s.value, time.monotonic() - began)
            time.sleep(0.01)


def memory_mib(pids, field):
    return [int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) >> 10 for pid in pids]


class Table:
    """A cluster and a Redis with equal keys."""

    def __init__(self, stack, elements):
        self.n, self.faults, self.rows = elements, [], {}
        self.cluster, port = Cluster(stack, ARGS.caskd, 3), speed.free_port()
        pid = speed.start(stack, [ARGS.redis, "--bind", "127.0.0.1", "--port", str(port), "--save", ""])
        speed.wait_for("PONG", "redis-cli", "-p", port, "ping")
        slot, slots = binascii.crc_hqx(b"from", 0) % SLOTS, Pipeline(self.cluster.ports[0]).ask("CLUSTER", "SLOTS")
        copies = next([copy[1] for copy in row[2:]] for row in slots if row[0] <= slot <= row[1])
        entry = next(port for port in self.cluster.ports if port not in copies)
        self.sides = [(Pipeline(entry), self.cluster.servers()), (Pipeline(port), speed.Servers([port], [pid]))]
        self.loaders = [Pipeline(copies[0]), self.sides[1][0]]
        self.longest_s, self.errors = multiprocessing.Value("d", 0), multiprocessing.SimpleQueue()
        arguments = (self.cluster.ports, "{from}other", self.longest_s, self.errors)
        self.bystander = multiprocessing.Process(target=stand_by, args=arguments, daemon=True)
        self.sync_s = multiprocessing.Value("d", 0)
        for process in (self.bystander, multiprocessing.Process(target=probe_disk, args=[self.sync_s], daemon=True)):
            process.start()
            stack.callback(process.kill)

    def check_cases(self, lines):
        docs = self.sides[0][0].ask("COMMAND", "DOCS")
        while docs:
            doc, name = docs.pop(), docs.pop().decode().upper().replace("|", " ")
            doc = dict(zip(doc[::2], doc[1::2], strict=True))
            docs += doc.get(b"subcommands", [])
            is_needed = doc.get(b"group") in GROUPS and not name.endswith(" HELP")
            if is_needed and not any(line[2:].startswith(f"{name} ") for line in lines):
                self.faults.append(f"{name} has no case")

    def fill(self, kind):
        key, side = f"{{from}}{kind}", int(self.n**0.5) + 1
        name, element = {
            "list": ("RPUSH", lambda k: [f"often{k // 10 % 3}" if k % 10 == 1 else member(k)]),
            "set": ("SADD", lambda k: [member(k)]),
            "tenth": ("SADD", lambda k: [member(2 * k)] * (k % 10 == 0)),
            "hash": ("HSET", lambda k: [member(k), k]),
            "zset": ("ZADD", lambda k: [k, member(k)]),
            "geo": ("GEOADD", lambda k: [f"{k % side * 10 / side:.5f}", f"{k // side * 10 / side:.5f}", member(k)]),
            "stream": ("XADD", lambda k: [k + 1, "field", member(k)]),
        }[kind]
        batch = 2000 if kind == "stream" else BATCH
        for first in range(0, self.n, batch):
            elements = map(element, range(first, min(self.n, first + batch)))
            if kind == "stream":
                request = encode(["MULTI"], *([name, key, *words] for words in elements), ["EXEC"])
            else:
                request = encode([name, key, *itertools.chain.from_iterable(elements)])
            self.compare(f"the fill of {kind}", "=", *(exchange(loader, request) for loader in self.loaders))

    def words(self, text, way=0):
        names = {"n": self.n, "p": self.n // 100, "i": way, "m": member, "dump": "DUMPED"}
        names["many"] = " ".join(member(k * (self.n // 1000) + way) for k in range(1000)) if "many" in text else ""
        words = re.sub(r"\{(.*?)\}", lambda part: str(eval(part[1], names)), text).split()
        keys = [f"{{{word[1:] if word.startswith('@to') else 'from'}}}{word[1:]}" for word in words if word[0] == "@"]
        named = iter(keys)
        return [next(named) if word[0] == "@" else self.dump() if word == "DUMPED" else word for word in words], keys

    def dump(self):
        trim = ["LTRIM", "dumped", 0, DUMPED_ELEMENTS_MAX]
        return self.loaders[1].ask_all(["COPY", "{from}list", "dumped", "REPLACE"], trim, ["DUMP", "dumped"])[-1]

    def compare(self, name, how, ours, theirs):
        if is_error(ours) and LISTED_REFUSAL in ours[:300] and self.n > DUMPED_ELEMENTS_MAX:
            print(f"refused, as listed: {name}")
        elif is_error(ours) or is_error(theirs) or ours != theirs and essence(how, ours) != essence(how, theirs):
            self.faults.append(f"{name}: {ours[:200]!r} instead of {theirs[:200]!r}")
            print(self.faults[-1], flush=True)

    def ask_both(self, how, text, way=0):
        request = encode(self.words(text, way)[0])
        self.compare(text, how, *(exchange(connection, request) for connection, _ in self.sides))

    def measure(self, connection, servers, words, keys, way):
        if WAYS[way] == "MULTI":
            connection.socket.sendall(encode(["MULTI"], words))
            assert [connection.read(), connection.read()] == [b"OK", b"QUEUED"]
        script = ["EVAL", "return redis.call(unpack(ARGV))", len(keys), *keys, *words]
        request = encode([words, ["EXEC"], script][way])
        for pid in servers.pids:
            Path(f"/proc/{pid}/clear_refs").write_text("5")
        before_mib, before_s, self.longest_s.value = memory_mib(servers.pids, "VmRSS"), servers.cpu_s(), 0
        began, self.sync_s.value = time.monotonic(), 0
        reply = exchange(connection, request)
        took_s, cpu_s = time.monotonic() - began, servers.cpu_s() - before_s
        grown_mib = max(map(int.__sub__, memory_mib(servers.pids, "VmHWM"), before_mib))
        # The bystander may be waiting still.
        time.sleep(0.05 if took_s > 0.05 else 0)
        return reply, (took_s, cpu_s, grown_mib, self.longest_s.value, self.sync_s.value)

    def run(self, line):
        text, *afterwards = line[2:].split(" && ")
        for way, name in enumerate(WAYS):
            words, keys = self.words(text, way)
            (ours, figures), (theirs, of_redis) = (self.measure(*side, words, keys, way) for side in self.sides)
            self.compare(f"{text}, {name}", line[0], ours, theirs)
            took_s, cpu_s, grown_mib, *waits_s = self.rows[text, name] = figures
            cells = [f"{1000 * seconds:.0f}" for seconds in (of_redis[0], took_s, cpu_s, *waits_s)]
            print("|", " | ".join([str(self.n), text, name, *cells, str(grown_mib)]), "|", flush=True)
            for command in afterwards:
                self.ask_both("=", command, way)

    def run_all(self):
        _, *sections = Path(__file__).with_name("large_keys_cases.txt").read_text().strip().split("\n\n")
        self.check_cases("\n".join(sections).splitlines())
        self.fill("tenth")
        for kind, section in zip(CONTENTS, sections, strict=True):
            if lines := [line for line in section.splitlines() if re.search(ARGS.only, line)]:
                self.fill(kind)
                for line in lines:
                    self.run(line)
                self.ask_both("~" if kind in ("set", "hash") else "=", CONTENTS[kind])
                self.ask_both("=", f"DEL @{kind} @to")
        while not self.errors.empty():
            self.faults.append(self.errors.get())
        self.faults += [] if self.bystander.is_alive() else ["the bystander has lost its connection"]
        self.faults += [line for line in self.cluster.caskctl("events").splitlines() if re.search(r"\bdown\b", line)]
        self.cluster.caskctl("verify")


def summarize(tables):
    for table in tables:
        late = [row for row, (took_s, _, _, waited_s, _) in table.rows.items() if waited_s > max(0.1, took_s / 10)]
        print(f"{table.n}: the bystander waited over 100 ms and a tenth in {len(late)} of {len(table.rows)}: {late}")
    for small, large in itertools.pairwise(tables):
        # Smaller figures are noise of the background work.
        for name, column, floor in (("CPU", 1, 0.05), ("memory", 2, 32)):
            growth = {row: large.rows[row][column] / max(floor, small.rows[row][column]) for row in small.rows}
            worst = sorted(growth, key=growth.get)[-3:]
            print(f"{name} grows most from {small.n} to {large.n}:", [(*row, round(growth[row])) for row in worst])
    if faults := [fault for table in tables for fault in table.faults]:
        raise SystemExit("\n".join(faults))
    print("all replies are equal")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--caskd", type=Path, default=Path("target/release/caskd"), help="caskctl must be beside it")
    parser.add_argument("--redis", default="redis-server-8")
    parser.add_argument("--elements", type=int, nargs="+", default=[200_000, 2_000_000])
    parser.add_argument("--only", default="", help="run the cases that match this regular expression")
    ARGS = speed.ARGS = parser.parse_args()
    multiprocessing.set_start_method("fork")
    print("| elements | command | way | Redis, ms | Caskade, ms | CPU, ms | bystander, ms | sync, ms | memory, MiB |")
    print("|--:|---|---|--:|--:|--:|--:|--:|--:|")
    finished = []
    for size in ARGS.elements:
        with contextlib.ExitStack() as servers_and_folders:
            finished.append(Table(servers_and_folders, size))
            finished[-1].run_all()
    summarize(finished)
