"""The cases `large_join` and `flush` of tests/speed.py. The first needs fio in PATH."""

import contextlib
import json
import statistics
import tempfile
import time
from typing import Any

import speed
from speed_of_types import Connection

JOINED_BYTES = 5 * 10**9
VALUE_BYTES = 1024
FLUSHED_KEYS = 10_000_000


def fill(node: Any, keys: int, size: int) -> None:
    speed.run(*speed.caskctl(node.ports[0], f"bench -t W -s {size} -n {keys} -c 16 -P 64 --seed 2"), check=True)
    speed.wait_until_idle(node)


def device_bytes_per_s() -> float:
    """Returns the rate at which the disk takes as many bytes as a join copies, in one sequential file."""
    with tempfile.TemporaryDirectory() as folder:
        flags = f"--name w --directory {folder} --size {JOINED_BYTES} --rw write --bs 1M --direct 1 --end_fsync 1"
        report = speed.run("fio", *flags.split(), "--ioengine=libaio", "--iodepth=8", "--output-format=json", check=True)
    return float(json.loads(report)["jobs"][0]["write"]["bw_bytes"])


def large_join(stack: contextlib.ExitStack) -> None:
    """A second node joins an idle one with 5 GB in values of 1 KiB, against the disk's sequential writes."""
    rounds, keys = [], JOINED_BYTES // VALUE_BYTES
    for _ in range(speed.ARGS.rounds):
        device = device_bytes_per_s()
        first = speed.caskade(stack, 1)
        fill(first, keys, VALUE_BYTES)
        began = time.monotonic()
        speed.caskade(stack, 1, founder=first.founder)
        speed.run(*speed.caskctl(first.ports[0], "wait plan"), check=True)
        joined = JOINED_BYTES / (time.monotonic() - began)
        speed.run(*speed.caskctl(first.ports[0], "wait healthy"), check=True)
        rounds.append([device / 1e6, joined / 1e6, joined / device])
        stack.close()
    print("| join | {:.0f} MB/s | {:.0f} MB/s | | **{:.2f}** |".format(*speed.medians(rounds)))


def flush(stack: contextlib.ExitStack) -> None:
    """FLUSHALL of 10 million keys on one node without a history."""
    node, times_s = speed.caskade(stack, 1), []
    for _ in range(speed.ARGS.rounds):
        fill(node, FLUSHED_KEYS, 16)
        connection = Connection(node.ports[0])
        before, began = connection.ask("DBSIZE"), time.monotonic()
        connection.ask("FLUSHALL")
        times_s.append(time.monotonic() - began)
        if before < FLUSHED_KEYS or connection.ask("DBSIZE") != 0:
            raise SystemExit(f"FLUSHALL has left {connection.ask('DBSIZE')} of {before} keys")
    print(f"| FLUSHALL | | {statistics.median(times_s):.2f} s | | |")
