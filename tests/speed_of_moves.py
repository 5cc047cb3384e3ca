#!/usr/bin/env python3
"""Measures `caskctl import --follow` and `export --follow` under a steady load, for docs/migrating.md and standby.md.

A client overwrites random keys of 16 bytes with values of 100 bytes. The pause is the time of `--finish`, which
begins when that client stops. The last pass is `import --replace --delete` of the same keys, in the same run.
Fails if `import --verify` finds a difference after the move. Needs Linux and redis-server. Servers are on loopback.
Example: tests/speed_of_moves.py --caskd target/release/caskd --keys 100000 --standby
"""

import argparse
import contextlib
import json
import random
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import speed
from speed_cluster import Cluster, Pipeline

KEY_BYTES, VALUE_BYTES = 16, 100
BATCHES_PER_S = 100
COMMAND_S_MAX = 1800
# Writes the keys from ARGV[1] to ARGV[2] with values that a dump cannot compress, or adds these to the list.
FILL = """for at = tonumber(ARGV[1]), tonumber(ARGV[2]) - 1 do
    local value = (redis.sha1hex(at) .. redis.sha1hex(-at) .. redis.sha1hex(at .. 'x')):sub(1, 100)
    if ARGV[3] == 'list' then redis.call('RPUSH', 'list', value)
    else redis.call('SET', ('key:%012d'):format(at), value) end
end"""


@contextlib.contextmanager
def load(port: int) -> Iterator[list[float]]:
    """Writes at the chosen rate. Yields a list that receives the seconds of each batch."""
    ended, times_s = threading.Event(), list[float]()

    def write() -> None:
        server, began = Pipeline(port), time.monotonic()
        while not ended.wait(began + len(times_s) / BATCHES_PER_S - time.monotonic()):
            value = random.randbytes(VALUE_BYTES // 2).hex()
            keys = (f"key:{random.randrange(ARGS.keys):012}" for _ in range(ARGS.rate // BATCHES_PER_S))
            batch: list[tuple[str, ...]] = [("SET", key, value) for key in keys]
            batch += [("RPUSH", "list", value), ("LPOP", "list")] if ARGS.list_mb else []
            sent = time.monotonic()
            server.ask_all(*batch)
            times_s.append(time.monotonic() - sent)
        print(f"  the client wrote {len(times_s) * ARGS.rate / BATCHES_PER_S / (time.monotonic() - began):,.0f} keys/s")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield times_s
    finally:
        ended.set()
        writer.join()


def timed(command: list[Any]) -> float:
    began = time.monotonic()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=COMMAND_S_MAX)
    return time.monotonic() - began


class Follower:
    """A running `--follow`, and the peaks of its memory and its directory."""

    def __init__(self, stack: contextlib.ExitStack, port: int, words: str) -> None:
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory())).resolve()
        self.command = speed.caskctl(port, f"--json {words} --follow {self.folder}")
        self.process = stack.enter_context(subprocess.Popen(self.command, stdout=subprocess.PIPE))
        stack.callback(self.process.kill)
        self.memory_bytes = self.disk_bytes = 0
        threading.Thread(target=self.sample, daemon=True).start()

    def sample(self) -> None:
        process = Path(f"/proc/{self.process.pid}")
        while self.process.poll() is None:
            # A file may vanish, or the process may end, during a sample.
            with contextlib.suppress(OSError, IndexError):
                self.memory_bytes = int((process / "status").read_text().split("VmHWM:")[1].split()[0]) * 1024
                # Temporary files have no name.
                opened = [link for link in (process / "fd").iterdir() if link.readlink().is_relative_to(self.folder)]
                files = {stat.st_ino: stat.st_blocks for stat in map(Path.stat, [*opened, *self.folder.rglob("*")])}
                self.disk_bytes = max(self.disk_bytes, 512 * sum(files.values()))
            time.sleep(0.2)

    def lines(self, count: int) -> list[dict[str, Any]]:
        assert self.process.stdout
        return [json.loads(self.process.stdout.readline()) for _ in range(count)]

    def finish(self) -> float:
        pause_s = timed([*self.command, "--finish"])
        data_bytes = ARGS.keys * (KEY_BYTES + VALUE_BYTES) + ARGS.list_mb * 1e6
        print(f"  pause {pause_s:.2f} s, memory {self.memory_bytes / 1e6:.0f} MB,", end=" ")
        print(f"directory {self.disk_bytes / data_bytes:.2f} times the data", flush=True)
        return pause_s


def move_in(stack: contextlib.ExitStack, redis: int, node: int) -> None:
    print("import --follow")
    source, began = f"import redis://127.0.0.1:{redis}", time.monotonic()
    with load(redis):
        follower = Follower(stack, node, source)
        follower.lines(1)
        print(f"  first copy {time.monotonic() - began:.0f} s")
        lines = follower.lines(ARGS.lines)
        # The end of the writers must not coincide with that of a round.
        time.sleep(random.uniform(0, 2))
    pause_s = follower.finish()
    print("  lag in ms", [line["lag_ms"] for line in lines], "expected pause", lines[-1]["expected_pause_ms"])
    if not ARGS.no_passes:
        timed(speed.caskctl(node, f"{source} --verify"))
        pass_s = timed(speed.caskctl(node, f"{source} --replace --delete"))
        print(f"  last pass {pass_s:.1f} s; the pause is {pause_s / pass_s:.3f} of it", flush=True)


def move_back(stack: contextlib.ExitStack, redis: int, node: int) -> None:
    print("export --follow")
    with load(node) as alone_s:
        time.sleep(5 * ARGS.lines)
    follower = Follower(stack, node, f"export --to redis://127.0.0.1:{redis} --replace --delete")
    follower.lines(1)
    with load(node) as followed_s:
        lines = follower.lines(ARGS.lines)
    follower.finish()
    print("  age after each push in ms", [line["age_ms"] for line in lines])
    for name, times_s in (("without", alone_s), ("with", followed_s)):
        ms = [1000 * time_s for time_s in statistics.quantiles(times_s, n=100)]
        print(f"  a batch of writes {name} a standby: p50 {ms[49]:.1f} ms, p99 {ms[98]:.1f} ms")


def main() -> None:
    with contextlib.ExitStack() as stack:
        redis, node = speed.free_port(), Cluster(stack, ARGS.caskd, ARGS.nodes).ports[0]
        speed.start(stack, ["redis-server", "--bind", "127.0.0.1", "--port", str(redis), "--save", ""])
        speed.wait_for("PONG", "redis-cli", "-p", redis, "ping")
        Pipeline(node).ask_all(("DEL", "started"))
        for kind, count in (("keys", ARGS.keys), ("list", ARGS.list_mb * 1_000_000 // VALUE_BYTES)):
            for first in range(0, count, 50_000):
                Pipeline(redis).ask_all(("EVAL", FILL, 0, first, min(first + 50_000, count), kind))
        move_in(stack, redis, node)
        if ARGS.standby:
            move_back(stack, redis, node)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--caskd", type=Path, default=Path("target/release/caskd"), help="caskctl is beside it")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rate", type=int, default=5000, help="writes a second")
    parser.add_argument("--list-mb", type=int, default=0, help="size of a list that changes with each batch")
    parser.add_argument("--lines", type=int, default=8, help="lines of progress to wait for, each 5 s or one round")
    parser.add_argument("--no-passes", action="store_true", help="skip --verify and the last pass")
    parser.add_argument("--standby", action="store_true", help="also move back into Redis")
    ARGS = speed.ARGS = parser.parse_args()
    main()
