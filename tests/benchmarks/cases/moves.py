"""`caskctl import --follow` and `export --follow`, while a client overwrites random keys."""

import contextlib
import itertools
import json
import random
import statistics
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from ..case import Run, case
from ..client import Command
from ..load import fill, name, next_line, pipe, strings
from ..processes import cpu_s, memory_bytes, new_folder, spawn, wait_until
from ..servers import Cluster, Servers
from .types import written_bytes

KEY_BYTES = 16
VALUE_BYTES = 100
BATCHES_PER_S = 100
COMMAND_S_MAX = 1800
BITMAPS = 3
# The bounds of `large_changes`, which apply from this size on.
JUDGED_MEMBERS = 200_000
RANKING_BYTES_MAX = 20 << 20
SETBIT_S_MAX = 0.001
PAUSE_S_MAX = 1.5


def new_value() -> str:
    return random.randbytes(VALUE_BYTES // 2).hex()


@contextlib.contextmanager
def load(servers: Servers, keys: int, rate: int, with_list: bool = False) -> Iterator[list[float]]:
    """Writes `rate` keys a second. Yields a list that receives the seconds of each batch."""
    ended = threading.Event()
    times_s: list[float] = []

    def write() -> None:
        connection = servers.connect()
        began = time.monotonic()
        while not ended.wait(began + len(times_s) / BATCHES_PER_S - time.monotonic()):
            value = new_value()
            numbers = random.choices(range(keys), k=max(1, rate // BATCHES_PER_S))
            batch: list[Command] = [("SET", f"key:{name(number)}", value) for number in numbers]
            batch += [("RPUSH", "list", value), ("LPOP", "list")] if with_list else []
            sent = time.monotonic()
            connection.ask_all(*batch)
            times_s.append(time.monotonic() - sent)

    with ThreadPoolExecutor(1) as thread:
        writer = thread.submit(write)
        try:
            yield times_s
        finally:
            ended.set()
        writer.result()


def timed(cluster: Cluster, words: str) -> float:
    began = time.monotonic()
    cluster.caskctl(words, limit_s=COMMAND_S_MAX)
    return time.monotonic() - began


class Follower:
    """A running `--follow`, and the peaks of its memory and its directory."""

    def __init__(self, run: Run, cluster: Cluster, words: str) -> None:
        self.cluster = cluster
        self.folder = new_folder(run.stack)
        self.words = f"--json {words} --follow {self.folder}"
        self.process = spawn(run.stack, *cluster.command(self.words), stdout=subprocess.PIPE, bufsize=0)
        self.memory_bytes = self.disk_bytes = 0
        threading.Thread(target=self.sample, daemon=True).start()

    def sample(self) -> None:
        descriptors = Path(f"/proc/{self.process.pid}/fd")
        while self.process.poll() is None:
            # A file may vanish, or the process may end, during a sample.
            with contextlib.suppress(OSError, IndexError):
                self.memory_bytes = memory_bytes(self.process.pid, "VmHWM")
                # Temporary files have no name.
                opened = [link for link in descriptors.iterdir() if link.readlink().is_relative_to(self.folder)]
                files = {stat.st_ino: stat.st_blocks for stat in map(Path.stat, [*opened, *self.folder.rglob("*")])}
                self.disk_bytes = max(self.disk_bytes, 512 * sum(files.values()))
            time.sleep(0.2)

    def lines(self, count: int) -> list[dict[str, Any]]:
        return [json.loads(next_line(self.process, COMMAND_S_MAX)) for _ in range(count)]

    def finish(self) -> float:
        """Returns the seconds of `--finish`."""
        return timed(self.cluster, f"{self.words} --finish")


def move(run: Run, nodes: int, keys: int, list_mb: int, rate: int, lines: int) -> None:
    """Prints the row of one move. Fails if `import --verify` finds a difference after it."""
    redis = run.redis(durable=False)
    cluster = run.caskade(nodes)
    cluster.servers().connect().ask("DEL", "started")
    pushes = (["RPUSH", "list", *(new_value() for _ in range(1000))] for _ in range(list_mb * 1000 // VALUE_BYTES))
    pipe([redis], itertools.chain(pushes, strings(range(keys), VALUE_BYTES)))
    # Redis would wait 5 s for further replicas before its dump.
    redis.connect().ask("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    source = f"import redis://127.0.0.1:{redis.ports[0]}"
    began = time.monotonic()
    with load(redis, keys, rate, with_list=list_mb > 0):
        follower = Follower(run, cluster, source)
        follower.lines(1)
        copy_s = time.monotonic() - began
        lag_ms = follower.lines(lines)[-1]["lag_ms"]
        # The end of the writers must not coincide with that of a round.
        time.sleep(random.uniform(0, 2))
    pause_s = follower.finish()
    timed(cluster, f"{source} --verify")
    run.row(
        f"{keys:,} keys" + (f" and a busy list of {list_mb} MB" if list_mb else ""),
        *(f"{seconds:.1f} s" for seconds in (copy_s, lag_ms / 1000, pause_s)),
        f"{timed(cluster, f'{source} --replace --delete'):.1f} s",
        f"{follower.memory_bytes / 1e6:.0f} MB",
        f"{follower.disk_bytes / (keys * (KEY_BYTES + VALUE_BYTES) + list_mb * 1e6):.1f}",
    )
    run.stack.close()


@case("redis-server", keys=2000, list_mb=1, rate=200, lines=1)
def moves(
    run: Run, *, nodes: int = 1, keys: int = 300_000, list_mb: int = 20, rate: int = 5000, lines: int = 2
) -> None:
    """Moves from a Redis under `rate` writes a second, with and without a large list, for `lines` of progress."""
    run.table("data", "first copy", "lag", "pause", "pause without PSYNC", "memory of `caskctl`", "directory ÷ data")
    move(run, nodes, keys, 0, rate, lines)
    move(run, nodes, max(1, keys // 10), list_mb, rate, lines)


def send_followed(redis: Servers, cluster: Cluster, commands: list[Command], seconds: float) -> None:
    """Spreads commands over `seconds`, and waits until the cluster has their effects."""
    source = redis.connect()
    target = cluster.servers().connect()
    for command in commands:
        source.ask(*command)
        time.sleep(seconds / len(commands))
    # Only a later push proves the end of the one before it.
    for _ in range(2):
        source.ask("INCR", "round")
        wait_until("the push", lambda: target.ask("GET", "round") == source.ask("GET", "round"), COMMAND_S_MAX)


@case("redis-server", members=2000, bitmap_mb=1, list_mb=1, seconds=1)
def large_changes(
    run: Run, *, members: int = 200_000, bitmap_mb: int = 10, list_mb: int = 100, seconds: int = 10
) -> None:
    """Small changes of large keys in a followed Redis, each kind for `seconds`."""
    redis = run.redis(durable=False)
    cluster = run.caskade(1)
    node = cluster.servers()
    node.connect().ask("DEL", "started")
    pipe([redis], (("ZADD", "ranking", number, f"player:{name(number)}") for number in range(members)))
    pipe([redis], (("SET", f"bitmap:{at}", random.randbytes(bitmap_mb * 500_000).hex()) for at in range(BITMAPS)))
    redis.connect().ask("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    source = f"import redis://127.0.0.1:{redis.ports[0]}"
    follower = Follower(run, cluster, source)
    follower.lines(1)

    players = (f"player:{name(random.randrange(members))}" for _ in range(200))
    before_bytes = written_bytes(node)
    send_followed(redis, cluster, [("ZINCRBY", "ranking", random.randrange(members), it) for it in players], seconds)
    ranking_bytes = written_bytes(node) - before_bytes

    # No hexadecimal digit has its highest bit set, so each command is a change.
    offsets = [8 * byte for byte in random.sample(range(bitmap_mb * 1_000_000), 1500)]
    before_s = cpu_s(follower.process.pid)
    send_followed(redis, cluster, [("SETBIT", f"bitmap:{at % BITMAPS}", it, 1) for at, it in enumerate(offsets)], seconds)
    setbit_s = (cpu_s(follower.process.pid) - before_s) / len(offsets)

    pipe([redis], (["RPUSH", "list", *(new_value() for _ in range(1000))] for _ in range(list_mb * 1000 // VALUE_BYTES)))
    send_followed(redis, cluster, [], 0)
    with load(redis, 1000, BATCHES_PER_S, with_list=True):
        # The end of the writers must not coincide with that of a round.
        time.sleep(seconds + random.uniform(0, 2))
    pause_s = follower.finish()
    timed(cluster, f"{source} --verify")

    run.table("change", "figure", "cost", labels=2)
    run.row(f"200 ZINCRBY on {members:,} members", "bytes that the node writes", f"{ranking_bytes / 2**20:.1f} MiB")
    run.row(f"SETBIT on {bitmap_mb} MB", "CPU of `caskctl`", f"{1000 * setbit_s:.2f} ms")
    run.row(f"a busy list of {list_mb} MB", "pause", f"{pause_s:.1f} s")
    if members < JUDGED_MEMBERS:
        return
    if ranking_bytes > RANKING_BYTES_MAX:
        run.shortfalls.append(f"200 ZINCRBY make the node write more than {RANKING_BYTES_MAX >> 20} MiB")
    if setbit_s > SETBIT_S_MAX:
        run.shortfalls.append(f"a SETBIT costs caskctl more than {1000 * SETBIT_S_MAX:.0f} ms")
    if pause_s > PAUSE_S_MAX:
        run.shortfalls.append(f"the pause with a busy list is longer than {PAUSE_S_MAX} s")


@case("redis-server", keys=2000, rate=200, lines=1)
def standby(run: Run, *, nodes: int = 1, keys: int = 300_000, rate: int = 5000, lines: int = 2) -> None:
    """A Redis follows a cluster under `rate` writes a second, for `lines` snapshots."""
    redis = run.redis(durable=False)
    cluster = run.caskade(nodes)
    fill(cluster.servers(), range(keys), VALUE_BYTES)
    with load(cluster.servers(), keys, rate) as alone_s:
        time.sleep(5 * lines)
    follower = Follower(run, cluster, f"export --to redis://127.0.0.1:{redis.ports[0]}")
    follower.lines(1)
    with load(cluster.servers(), keys, rate) as followed_s:
        age_ms = max(line["age_ms"] for line in follower.lines(lines))
    pause_s = follower.finish()
    run.table(f"a pipeline of {max(1, rate // BATCHES_PER_S)} writes", "median", "p99")
    for label, times_s in (("without a standby", alone_s), ("with a standby", followed_s)):
        quantiles = statistics.quantiles(times_s, n=100, method="inclusive")
        run.row(label, *(f"{1000 * quantiles[at]:.1f} ms" for at in (49, 98)))
    run.note(f"A snapshot is at most {age_ms / 1000:.1f} s old when its push ends. `--finish` takes {pause_s:.1f} s.")
