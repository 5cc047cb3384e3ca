"""One node and Kvrocks on a model of a cloud volume: the requests of walks and jobs, and the bytes of compaction."""

import contextlib
import json
import os
import re
import statistics
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

from ..case import PLACEMENTS, Run, case
from ..client import Command
from ..processes import Failure, new_folder, output, wait_until
from ..servers import Cluster, Servers
from ..volume import CLOUD, Counts, Volume
from .cold_data import drop_from_cache

NEEDS = ("kvrocks", "root", "cc", "losetup", "mkfs.ext4")
# Kvrocks keeps no blocks of its own in memory, so that both are equally cold.
KVROCKS = "--rocksdb.write_options.sync no --rocksdb.block_cache_size 0"
# Its files are scaled like ours. A load repeats one value, which compression would make unrealistically small.
SMALL_KVROCKS = (
    "--rocksdb.compression no --rocksdb.write_buffer_size 1 --rocksdb.target_file_size_base 2 "
    "--rocksdb.max_bytes_for_level_base 4194304 --rocksdb.wal_ttl_seconds 0 --rocksdb.wal_size_limit_mb 0"
)
SPACE_MAX = 1.8
LARGE_SCALE = 6
SETS_PER_S = 200
# The time that the sweeper gets for its first pass, and the expiring keys for their loading.
SETTLE_S = 8


def text(size: int) -> str:
    """Returns a value that compresses to half its size, as JSON does."""
    return os.urandom(size // 2).hex()


class Side:
    """A server on the volume, with the measurements of the rows. `node` is absent for Kvrocks."""

    def __init__(self, volume: Volume, servers: Servers, node: Cluster | None) -> None:
        self.volume, self.servers, self.node = volume, servers, node
        self.client = servers.connect()

    def load(self, commands: Iterator[Command]) -> None:
        while batch := [command for _, command in zip(range(100), commands, strict=False)]:
            self.client.ask_all(*batch)

    def settle(self) -> None:
        if not self.node:
            self.client.ask("COMPACT")
        self.servers.wait_until_idle()

    def cold(self, work: Callable[[], object]) -> Counts:
        drop_from_cache(self.servers)
        before = self.volume.limit(CLOUD)
        work()
        return self.volume.since(before)

    def unused_hashes(self, count: int, seconds: int) -> list[float]:
        self.load(("HSET", f"hash:{key}", *(it for field in range(60) for it in (field, text(100)))) for key in range(count))
        self.settle()
        time.sleep(SETTLE_S)
        waits_ms = []

        def set_and_get() -> None:
            began = time.monotonic()
            for number in range(seconds * SETS_PER_S):
                time.sleep(max(0, began + number / SETS_PER_S - time.monotonic()))
                self.client.ask("SET", f"small:{number}", number)
                asked = time.perf_counter()
                self.client.ask("GET", f"small:{number}")
                waits_ms.append((time.perf_counter() - asked) * 1e3)

        return [self.cold(set_and_get).reads / seconds, statistics.mean(waits_ms)]

    def walks(self, count: int) -> list[float | None]:
        self.load(("SET", f"string:{key}", text(2000)) for key in range(count))
        self.settle()

        def scan() -> None:
            cursor, found = b"0", set()
            while cursor != b"0" or not found:
                cursor, keys = self.client.ask("SCAN", cursor, "COUNT", 100)
                found.update(keys)
            if len(found) < count:
                raise Failure(f"SCAN has returned {len(found)} of {count} keys")

        scanned = self.cold(scan).reads
        if not (node := self.node):
            return [scanned, None]
        folder = new_folder(node.stack)
        return [scanned, self.cold(lambda: node.caskctl(f"backup create {folder}/backup --rate full")).reads]

    def expiry(self, count: int) -> float | None:
        """Kvrocks leaves expired keys to its compaction."""
        if not self.node:
            return None
        self.load(("SET", f"expiring:{key}", text(4000), "EX", SETTLE_S) for key in range(count))

        def has_expired() -> bool:
            return b"expired_keys:%d\r\n" % count in self.client.ask("INFO", "stats")

        return self.cold(lambda: wait_until("the keys have expired", has_expired)).reads

    def ranges(self) -> list[float]:
        self.load(("HSET", "hash", f"field:{field}", text(140)) for field in range(1000))
        self.load(("XADD", "stream", "*", "field", text(300)) for _ in range(2000))
        self.load(("RPUSH", "list", text(100)) for _ in range(2000))
        self.settle()
        commands = ("HGETALL", "hash"), ("XRANGE", "stream", "-", "+", "COUNT", 100), ("LRANGE", "list", 0, 99)

        def waits(command: Command) -> int:
            return self.cold(lambda: self.client.ask(*command)).waits

        return [waits(command) for command in commands]


@contextlib.contextmanager
def machine_of(memory_bytes: int | None) -> Iterator[None]:
    """Lets the nodes that start meanwhile see a machine with so little memory. Needs the volume's mount namespace."""
    with contextlib.ExitStack() as stack:
        if memory_bytes:
            real, small = Path("/proc/meminfo"), new_folder(stack) / "meminfo"
            small.write_text(re.sub(r"MemTotal: *\d+", f"MemTotal: {memory_bytes >> 10}", real.read_text()))
            output("mount", "--bind", small, real)
            stack.callback(output, "umount", real)
        yield


@contextlib.contextmanager
def side(
    run: Run, volume: Volume, flags: str | None, of_kvrocks: str = "", memory_bytes: int | None = None
) -> Iterator[Side]:
    """Starts a node with these flags; without flags, Kvrocks."""
    with contextlib.ExitStack() as stack:
        own = replace(run, stack=stack)
        with volume.as_home(), machine_of(memory_bytes if flags is not None else None):
            node = None if flags is None else own.caskade(1, f"--disk-low 0 {flags}")
            servers = node.servers() if node else own.kvrocks(f"{KVROCKS} {of_kvrocks}")
        yield Side(volume, servers, node)


@case(*NEEDS, keys=600, seconds=1)
def volume_requests(run: Run, *, keys: int = 30_000, seconds: int = 5) -> None:
    """The disk requests of walks, jobs and ranges over data outside the page cache."""
    volume = Volume(run.stack, 2)
    columns: list[list[float | None]] = []
    for flags in None, *PLACEMENTS.values():
        columns.append([])
        for measure in (
            lambda it: it.unused_hashes(keys // 5, seconds),
            lambda it: it.walks(keys),
            lambda it: [it.expiry(keys // 3), *it.ranges()],
        ):
            with side(run, volume, flags) as server:
                columns[-1] += measure(server)
        # A node takes half of its machine's memory for the page cache.
        with side(run, volume, None if flags is None else f"{flags} --memory-limit 0", "", keys * 2000) as server:
            columns[-1] += server.walks(keys)[1:] if server.node else [None]
    rows = [
        (f"reads a second, with {keys // 5:,} unused hashes of 6 KB and {SETS_PER_S} small SETs a second", 100),
        ("milliseconds of a cached GET beside that", None),
        (f"reads for a SCAN of {keys:,} keys with values of 2 KB", 1500),
        ("reads for their backup", 1500),
        (f"reads for the expiry of {keys // 3:,} values of 4 KB", 500),
        ("waits in a row for an HGETALL of 150 KB", 8),
        ("waits for an XRANGE of 100 entries", 8),
        ("waits for an LRANGE of 100 elements", 8),
        ("reads for the backup, if the page cache has room for half of the data", 1500),
    ]
    run.table("", "Kvrocks", *PLACEMENTS)
    for (label, bound), *figures in zip(rows, *columns, strict=True):
        run.row(label, *("" if it is None else f"{it:,.{0 if bound else 1}f}" for it in figures))
        run.shortfalls += [f"{label}: {it:.0f}, above {bound}" for it in figures[1:] if bound and it and it > bound]


def stored_bytes(servers: Servers) -> int:
    """Leaves out the reserve for a full disk, which does not grow with the data."""
    total = 0
    for path in Path(f"/proc/{servers.pids[0]}/cwd").resolve().rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size if "reserve" not in path.name else 0
    return total


@case(*NEEDS, "redis-benchmark", mebibytes=2)
def volume_bytes(run: Run, *, mebibytes: int = 80, rounds: int = 2) -> None:
    """The bytes that a volume receives for each byte that clients overwrite. The files are as small as the data."""
    volume = Volume(run.stack, 4)
    run.table("write", "Kvrocks", "Caskade", "space of Kvrocks", "space of Caskade")
    for label, key_bytes, written, words, bound in [
        ("SET of 100 KB", 100_000, 100_000, "SET key:__rand_int__ VALUE", 2.6),
        ("SET EX of 1 KB", 1000, 1000, "SET key:__rand_int__ VALUE EX 86400", 5.2),
        ("HSET, one field of ten", 1000, 100, "HSET key:__rand_int__ 0 VALUE", 42),
    ]:
        # Large values would overwrite a small store between two of the looks that start compaction.
        data_bytes = (mebibytes << 20) * (LARGE_SCALE if written >= 100_000 else 1)
        keys, factors, spaces = data_bytes // key_bytes, [], []
        command = [f"{text(written - 12)}__rand_int__" if word == "VALUE" else word for word in words.split()]
        for flags in None, f"--max-value-bytes 200K --max-file-size {data_bytes // 5120}K":
            with side(run, volume, flags, SMALL_KVROCKS) as server:
                fields = [it for field in range(10) for it in (field, text(100))] if written < key_bytes else [text(written)]
                server.load((command[0], f"key:{key:012}", *fields) for key in range(keys))
                load = ("redis-benchmark", "-q", "-p", server.servers.ports[0], "-r", keys, "-n", rounds * keys, *command)
                # The first load brings compaction into its steady state.
                output(*load)
                os.sync()
                before = volume.limit(CLOUD)
                output(*load)
                spaces.append(stored_bytes(server.servers) / data_bytes)
                if server.node:
                    disk = json.loads(server.node.caskctl("--json status"))["disk"]
                    if (share := disk["store_bytes"] / disk["live_bytes"]) > SPACE_MAX:
                        run.shortfalls.append(f"{label}: the store has {share:.2f} times its live data")
                server.servers.wait_until_idle()
                os.sync()
                factors.append(volume.since(before).written_bytes / (rounds * keys * written))
        run.row(label, *(f"{figure:.1f}" for figure in factors + spaces))
        if factors[1] > bound:
            run.shortfalls.append(f"{label}: {factors[1]:.1f} bytes for each byte, above {bound}")
