"""The case `cold` of tests/speed.py: one node and Kvrocks on data outside the page cache.

Both hold `--mebibytes` of values and sync each write. Their files are dropped from the page cache before each round
of redis-benchmark (50 connections). Needs kvrocks and valkey-benchmark in PATH, and root.
"""

import contextlib
import ctypes
import os
import statistics
import subprocess
import time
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
PROBE_PAUSE_S = 0.001
CACHED_BYTES = 32 << 20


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
    # A virtual disk may allow bursts, which the former round has used up.
    time.sleep(1)


def probe_beside(server: Any, load: str, probed: Any) -> tuple[float, float]:
    """Returns the p99 of a client that reads one key of `probed`, in microseconds, and the rate of GETs of `server`."""
    connection, waits_us = Connection(probed.ports[0]), []
    connection.ask("SET", "cached", speed.VALUE)
    command = f"valkey-benchmark -p {server.ports[0]} --csv -t GET {load}"
    with subprocess.Popen(command.split(), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as gets:
        while gets.poll() is None:
            began = time.perf_counter()
            connection.ask("GET", "cached")
            waits_us.append((time.perf_counter() - began) * 1e6)
            time.sleep(PROBE_PAUSE_S)
        per_s = float(gets.communicate()[0].splitlines()[-1].split('","')[1])
    return statistics.quantiles(waits_us, n=100)[-1], per_s


def compare_probes(server: Any, probed: Any, size: int, keys: int, requests: int) -> None:
    """Prints the p99 of a cached key beside cached reads at the rate of cold ones, and beside these."""
    rounds, cached_keys = [], CACHED_BYTES // size
    # Only some reads fill the page cache: of short values all, if they come slowly.
    warming = f"-n {cached_keys} --rps 7000" if size < PAGE_BYTES else f"-n {cached_keys * 48}"
    for _ in range(speed.ARGS.rounds):
        drop_from_cache(server)
        cold_figures = probe_beside(server, f"-n {requests} -r {keys}", probed)
        probe_beside(server, f"{warming} -r {cached_keys} --sequential", probed)
        cached_figures = probe_beside(server, f"-n {requests} -r {cached_keys} --rps {cold_figures[1]:.0f}", probed)
        rounds.append([*cached_figures, *cold_figures])
    subject = "a cached key" if probed is server else "an idle redis-server"
    speed.print_row(f"p99 of {subject} beside cached, cold GETs of {size >> 10} KiB", rounds)


def cold(stack: contextlib.ExitStack) -> None:
    """One node against Kvrocks, with their files outside the page cache."""
    data_bytes = speed.ARGS.mebibytes << 20
    for size in (kibibytes << 10 for kibibytes in speed.ARGS.kibibytes):
        keys, requests = data_bytes // size, int(READ_SHARE * data_bytes / max(size, PAGE_BYTES))
        pair = start_kvrocks(stack), speed.caskade(stack, 1, more_flags="--atomic-keys=false")
        for server in pair:
            fill(server, keys, size)
        for command in ("GET", "SET") if size < PAGE_BYTES else ("GET",):
            load = ["-t", command, "-d", size, "-r", keys]
            speed.compare(f"{command} of {size >> 10} KiB", pair, requests, *load, prepare=drop_from_cache)
        speed.wait_until_idle(pair[0])
        # A server that has no part in the load shows what the machine alone adds to the wait.
        for probed in (pair[1], speed.peer(stack, 1)):
            # A p99 needs a thousand probes. Large values stay cold for that long, because few reads of them are cached.
            compare_probes(pair[1], probed, size, keys, requests if size < PAGE_BYTES else keys)
        stack.close()
