#!/usr/bin/env python3
"""Compares one node with Kvrocks on data outside the page cache, for docs/performance.md.

Both hold `--mebibytes` of values and sync each write. Their files are dropped from the page cache before each round
of redis-benchmark (50 connections). Needs kvrocks in PATH, and root. Servers are on loopback.
Example: tests/speed_of_cold_data.py --caskd target/dist/caskd
"""

import argparse
import contextlib
import ctypes
import os
from pathlib import Path
from typing import Any

import speed
from speed_of_types import Connection, name

PROCESS_MADVISE = 440
MADV_PAGEOUT = 21
BATCH_BYTES = 1 << 20
# The share of the data that one round reads, so that most of its reads are cold.
READ_SHARE = 0.2
PAGE_BYTES = 4096


def start_kvrocks(stack: contextlib.ExitStack) -> Any:
    port = speed.free_port()
    flags = f"--bind 127.0.0.1 --port {port} --dir . --rocksdb.write_options.sync yes"
    flags += " --rocksdb.compression no --rocksdb.block_cache_size 256"
    pid = speed.start(stack, ["kvrocks", *flags.split()])
    speed.wait_for("PONG", "redis-cli", "-p", port, "ping")
    return speed.Servers([port], [pid])


def fill(server: Any, keys: int, size: int) -> None:
    connection, step, value = Connection(server.ports[0]), max(1, BATCH_BYTES // size), os.urandom(size // 2).hex()
    for first in range(0, keys, step):
        connection.ask("MSET", *(word for n in range(first, min(keys, first + step)) for word in (f"key:{name(n)}", value)))
    speed.wait_until_idle(server)


def drop_from_cache(server: Any) -> None:
    """Drops a server's files from the page cache. Mapped pages go only through their process."""
    pid = server.pids[0]
    folder, process = Path(f"/proc/{pid}/cwd").resolve(), os.pidfd_open(pid)
    os.sync()
    for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
        if str(folder) in line:
            start, end = (int(address, 16) for address in line.split()[0].split("-"))
            stretch = (ctypes.c_size_t * 2)(start, end - start)
            if ctypes.CDLL(None).syscall(PROCESS_MADVISE, process, stretch, 1, MADV_PAGEOUT, 0) < 0:
                raise SystemExit("cannot drop the mapped pages of a server; run this as root")
    os.close(process)
    for path in folder.rglob("*"):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def compare(size: int) -> None:
    keys = (ARGS.mebibytes << 20) // size
    requests = int(READ_SHARE * (ARGS.mebibytes << 20) / max(size, PAGE_BYTES))
    with contextlib.ExitStack() as stack:
        pair = start_kvrocks(stack), speed.caskade(stack, 1, more_flags="--atomic-keys=false")
        for server in pair:
            fill(server, keys, size)
        for command in ("GET", "SET") if size < PAGE_BYTES else ("GET",):
            load = ["-t", command, "-d", size, "-r", keys]
            speed.compare(f"{command} of {size >> 10} KiB", pair, requests, *load, prepare=drop_from_cache)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--caskd", type=Path, default=Path("target/dist/caskd"))
    parser.add_argument("--mebibytes", type=int, default=1536)
    parser.add_argument("--kibibytes", type=int, nargs="+", default=[1, 64, 1024], help="sizes of the values")
    parser.add_argument("--rounds", type=int, default=5)
    ARGS = speed.ARGS = parser.parse_args()
    print("| | Kvrocks | caskd | CPU | throughput |\n|---|--:|--:|--:|--:|")
    for kibibytes in ARGS.kibibytes:
        compare(kibibytes << 10)
