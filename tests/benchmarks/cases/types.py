"""Collections on one node, beside Valkey and Kvrocks."""

import hashlib
import itertools
import random
import signal
import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from ..case import Run, case, span
from ..client import Command, Connection
from ..load import RAND, measure, median_round, name, pipe
from ..processes import RUN_S_MAX, Failure, memory_bytes, wait_until
from ..servers import Servers

BATCH = 2000
SMALL_ELEMENTS = 50
# A range of RAND in which a member is almost never drawn twice, so that SADD writes.
NEW_MEMBERS = 10**9
FLIP = "redis.call('setbit', KEYS[1], ARGV[1] * 2, 1)"

ADD: dict[str, tuple[str, Callable[[int], tuple[object, ...]]]] = {
    "list": ("RPUSH", lambda n: (name(n),)),
    "hash": ("HSET", lambda n: (name(n), "value")),
    "set": ("SADD", lambda n: (name(n),)),
    "zset": ("ZADD", lambda n: (n, name(n))),
}


def adds(kind: str, key: str, count: int) -> Iterator[Command]:
    command, element = ADD[kind]
    for first in range(0, count, BATCH):
        yield command, key, *(word for n in range(first, min(count, first + BATCH)) for word in element(n))


def stream_adds(key: str, count: int) -> Iterator[Command]:
    """Yields transactions, since Kvrocks syncs each command of a pipeline by itself."""
    for first in range(0, count, BATCH):
        yield from [("MULTI",), *[("XADD", key, "*", "a", "b")] * min(BATCH, count - first), ("EXEC",)]


def loads(key: str, member: str) -> Iterator[list[str]]:
    """Yields each command with its arguments. RPOP takes what LPUSH has added."""
    yield ["LPUSH", f"list{key}", "element"]
    yield ["RPOP", f"list{key}"]
    yield ["HSET", f"hash{key}", member, RAND]
    yield ["HGET", f"hash{key}", member]
    yield ["SADD", f"set{key}", f"new{RAND}"]
    yield ["ZADD", f"zset{key}", RAND, member]
    yield ["ZRANK", f"zset{key}", member]
    yield ["LRANGE", f"list{key}", "0", "99"]
    yield ["XADD", f"stream{key}", "*", "field", "value"]


@case("redis-benchmark", "valkey-server", "kvrocks", elements=5000, keys=50)
def collections(
    run: Run, *, rounds: int = 3, elements: int = 1_000_000, keys: int = 1000, requests: int = 12_000
) -> None:
    """Throughput on `keys` collections of 50 elements, and on one of `elements`, against Valkey and Kvrocks."""
    sides = [run.caskade(1).servers(), run.peer("valkey-server"), run.kvrocks()]
    small = (adds(kind, f"{kind}:{name(key)}", SMALL_ELEMENTS) for kind in ADD for key in range(keys))
    large = (adds(kind, kind, elements) for kind in ADD)
    pipe(sides, itertools.chain(*small, *large, stream_adds("stream", elements)))
    run.table("elements", "command", "Caskade", "Valkey", "ratio to Valkey", "Kvrocks", "ratio to Kvrocks", labels=2)
    for size, numbers, key, member in ((SMALL_ELEMENTS, keys, f":{RAND}", name(7)), (elements, elements, "", RAND)):
        ratios = []
        for words in loads(key, member):
            # Kvrocks is several times slower, and scans for a rank.
            of_kvrocks = 50 if words[:2] == ["ZRANK", "zset"] else requests // 4
            counts = [run.requests(count) for count in (requests, requests, of_kvrocks)]
            rates = [
                [measure(*side, *words, numbers=numbers).per_s for side in zip(sides, counts, strict=True)]
                for _ in range(rounds)
            ]
            own, *others = median_round(rates, lambda it: it[0] / it[1])
            cells = (cell for other in others for cell in (f"{other:,.0f}/s", f"{own / other:,.2f}"))
            run.row(f"{size:,}", words[0], f"{own:,.0f}/s", *cells)
            ratios.append(own / others[0])
        run.headlines.append((f"collections of {size:,} elements", f"{span(ratios)} times Valkey, without pipelines"))


def written_bytes(server: Servers) -> int:
    return int(Path(f"/proc/{server.pids[0]}/io").read_text().split("wchar:")[1].split()[0])


@case("redis-benchmark", "valkey-server", elements=5000)
def busy(run: Run, *, rounds: int = 3, elements: int = 400_000, requests: int = 30_000) -> None:
    """Pipelines of 4 on single large keys, and one connection on large strings, against Valkey."""
    node = run.caskade(1).servers()
    sides = [node, run.peer("valkey-server")]
    sketches = [f"sketch{number}" for number in range(30)]
    counted = [("PFADD", key, *(f"{key}{number}" for number in range(5000))) for key in sketches]
    bitmap = [("SET", "bitmap", "U" * 12_500_000), ("SETBIT", "bitmap", 0, 1)]
    pipe(sides, itertools.chain(bitmap, counted, *(adds(kind, kind, elements) for kind in ADD)))
    reads = f"HGET hash {RAND}", f"SISMEMBER set {RAND}", f"ZRANK zset {RAND}", "LRANGE list 1000 1099"
    writes = {
        f"HSET hash {RAND} {RAND}": elements,
        f"SADD set {RAND}": NEW_MEMBERS,
        f"ZADD zset {RAND} {RAND}": elements,
    }
    rows = [(text.split()[0], "-P 4", 2 * requests, elements, text.split()) for text in reads]
    rows += [(text.split()[0], "-P 4", requests, numbers, text.split()) for text, numbers in writes.items()]
    rows += [
        ("PFCOUNT of 30 keys", "-c 1", 1000, 0, ["PFCOUNT", *sketches]),
        ("SETBIT in 12.5 MB, in a script", "-c 1", 1000, 50_000_000, ["EVAL", FLIP, "1", "bitmap", RAND]),
        ("APPEND of 2 KB", "-c 1", 1000, 0, ["APPEND", "log", "x" * 2000]),
    ]
    run.table("command", "Caskade", "bytes written", "CPU", "throughput")
    for label, flags, count, numbers, words in rows:
        results = []
        for _ in range(rounds):
            before = written_bytes(node)
            ours, theirs = (measure(side, run.requests(count), *words, numbers=numbers, flags=flags) for side in sides)
            written = (written_bytes(node) - before) / run.requests(count)
            results.append([ours.per_s, written, ours.cpu_us / theirs.cpu_us, ours.per_s / theirs.per_s])
        rate, written, cpu, ratio = median_round(results)
        run.row(label, f"{rate:,.0f}/s", f"{written:,.0f}", f"{cpu:.2f}", f"{ratio:.2f}")
        if written >= 1:
            node.wait_until_idle()


def digest(port: int, elements: int) -> str:
    """Returns a hash of the elements of both collections."""
    connection, content = Connection(port), hashlib.sha256()
    for words in (["LRANGE", "list"], ["ZRANGE", "zset"]):
        for first in range(0, elements + 1, 100_000):
            scores = ["WITHSCORES"] if words[0] == "ZRANGE" else []
            content.update(b" ".join(connection.ask(*words, first, first + 99_999, *scores)))
    return content.hexdigest()


def median_us(connection: Connection, count: int) -> list[float]:
    """Returns the median times of LINDEX, ZRANK, LSET and ZADD of random elements, which stay as they are."""
    commands: list[Callable[[int], list[tuple[object, ...]]]] = [
        lambda n: [("LINDEX", "list", n)],
        lambda n: [("ZRANK", "zset", name(n))],
        lambda n: [("LSET", "list", n, "other"), ("LSET", "list", n, name(n))],
        lambda n: [("ZADD", "zset", count - n, name(n)), ("ZADD", "zset", n, name(n))],
    ]
    results = []
    for command in commands:
        times = []
        for words in (words for _ in range(500) for words in command(random.randrange(count))):
            began = time.perf_counter()
            connection.ask(*words)
            times.append(1e6 * (time.perf_counter() - began))
        results.append(round(statistics.median(times)))
    return results


def delete_both(run: Run, connection: Connection) -> None:
    def are_pages_removed() -> bool:
        figures = connection.ask("MEMORY", "STATS")
        return bool(figures[figures.index(b"dataset.bytes") + 1] <= 1000)

    began = time.perf_counter()
    connection.ask("DEL", "zset")
    replied_ms = 1000 * (time.perf_counter() - began)
    connection.ask("DEL", "list")
    wait_until("the pages of the deleted collections are removed", are_pages_removed, RUN_S_MAX)
    run.note(f"DEL replies after {replied_ms:.1f} ms. The pages are removed after {time.perf_counter() - began:.0f} s.")


@case(elements=5000)
def large_collections(run: Run, *, elements: int = 10_000_000) -> None:
    """A list and a sorted set through kill -9, a join, a backup and a restore. Fails unless they stay equal."""
    fast = "--background-bytes-per-s 1G"
    cluster = run.caskade(1, fast)
    empty = memory_bytes(cluster.processes[0].pid, "RssAnon")
    run.table("elements", "LINDEX", "ZRANK", "LSET", "ZADD", labels=0)
    for count in (elements // 10, elements):
        fills = (adds(kind, kind, count) for kind in ("list", "zset"))
        pipe([cluster.servers()], itertools.chain([("DEL", "list", "zset")], *fills))
        run.row(f"{count:,}", *(f"{time_us} µs" for time_us in median_us(Connection(cluster.ports[0]), count)))
    expected = digest(cluster.ports[0], elements)

    def check(what: str, port: int) -> None:
        if digest(port, elements) != expected:
            raise Failure(f"the collections differ after {what}")
        run.note(f"The collections are equal after {what}.")

    cluster.stop(0, signal.SIGKILL)
    cluster.start(0)
    time.sleep(5)
    grown = memory_bytes(cluster.processes[0].pid, "RssAnon") - empty
    run.note(f"After a start, each element takes {grown / (2 * elements):.2f} bytes of memory.")
    check("kill -9", cluster.ports[0])
    cluster.add()
    for words in ("wait plan", "wait healthy", "verify", f"backup create {cluster.folder}/backup --rate full"):
        cluster.caskctl(words)
    check("a join", cluster.ports[1])
    restored = run.caskade(1, fast)
    restored.caskctl(f"backup restore {cluster.folder}/backup --rate full")
    check("a backup and a restore", restored.ports[0])
    delete_both(run, Connection(restored.ports[0]))
