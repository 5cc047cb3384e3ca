"""One node and Kvrocks on data outside the page cache. Their files are dropped from it before each round."""

import contextlib
import ctypes
import os
import statistics
import subprocess
import time
from pathlib import Path

from ..case import Run, case, span
from ..client import Connection
from ..load import VALUE, median_round, pipe, rate_in, strings
from ..processes import Failure, spawn
from ..servers import Servers

LIBC = ctypes.CDLL(None, use_errno=True)
PROCESS_MADVISE = 440
MADV_PAGEOUT = 21
BATCH_BYTES = 1 << 20
# The share of the data that one round reads, so that most of its reads are cold.
READ_SHARE = 0.2
PAGE_BYTES = 4096
PROBE_PAUSE_S = 0.001
CACHED_BYTES = 16 << 20


def drop_from_cache(server: Servers) -> None:
    """Drops a server's files from the page cache. Mapped pages go only through their process."""
    pid = server.pids[0]
    folder, process = Path(f"/proc/{pid}/cwd").resolve(), os.pidfd_open(pid)
    os.sync()
    for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
        if str(folder) in line:
            start, end = (int(address, 16) for address in line.split()[0].split("-"))
            stretch = (ctypes.c_size_t * 2)(start, end - start)
            failed = LIBC.syscall(PROCESS_MADVISE, process, stretch, 1, MADV_PAGEOUT, 0) < 0
            # A merge may have unmapped the file meanwhile.
            if failed and line in Path(f"/proc/{pid}/maps").read_text():
                raise Failure(f"cannot drop the mapped pages of a server: {os.strerror(ctypes.get_errno())}")
    os.close(process)
    for path in folder.rglob("*"):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    # A virtual disk may allow bursts, which the former round has used up.
    time.sleep(1)


def probe_beside(node: Servers, load: str, probed: list[Servers]) -> tuple[float, list[float]]:
    """Returns the rate of GETs of `node`, and for each of `probed` the p99 of reading one key meanwhile, in ms."""
    waits_ms: dict[Connection, list[float]] = {servers.connect(): [] for servers in probed}
    for connection in waits_ms:
        connection.ask("SET", "cached", VALUE)
    with contextlib.ExitStack() as stack:
        command = f"valkey-benchmark -p {node.ports[0]} --csv -t GET {load}"
        gets = spawn(stack, *command.split(), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        while gets.poll() is None:
            for connection, waits in waits_ms.items():
                began = time.perf_counter()
                connection.ask("GET", "cached")
                waits.append((time.perf_counter() - began) * 1e3)
                time.sleep(PROBE_PAUSE_S)
        if gets.returncode:
            raise Failure(f"`{command}` has ended with the code {gets.returncode}")
        per_s = rate_in(gets.communicate()[0])
    return per_s, [statistics.quantiles(waits, n=100, method="inclusive")[-1] for waits in waits_ms.values()]


def compare_probes(run: Run, node: Servers, rounds: int, size: int, keys: int, requests: int) -> None:
    """Prints the p99 of a cached key beside cached reads at the rate of cold ones, and beside these."""
    # A server that has no part in the load shows what the machine alone adds to the wait.
    probed = {"the same node": node, "an idle Redis": run.redis()}
    cached_keys = min(keys, max(1, CACHED_BYTES // size))
    # Only some reads fill the page cache: of short values all, if they come slowly.
    warming = f"-n {cached_keys} --rps 7000" if size < PAGE_BYTES else f"-n {cached_keys * 48}"
    results = []
    for _ in range(rounds):
        drop_from_cache(node)
        per_s, cold_ms = probe_beside(node, f"-n {requests} -r {keys}", list(probed.values()))
        probe_beside(node, f"{warming} -r {cached_keys} --sequential", list(probed.values()))
        _, cached_ms = probe_beside(node, f"-n {requests} -r {cached_keys} --rps {per_s:.0f}", list(probed.values()))
        results.append([[cached, cold, cold / cached] for cached, cold in zip(cached_ms, cold_ms, strict=True)])
    run.table("p99 of a cached key on", "beside cached reads", "beside cold reads", "ratio")
    for label, figures in zip(probed, zip(*results, strict=True), strict=True):
        cached, cold, ratio = median_round(figures)
        run.row(label, f"{cached:.2f} ms", f"{cold:.2f} ms", f"{ratio:.2f}")


@case("redis-benchmark", "redis-server", "kvrocks", "valkey-benchmark", "root", mebibytes=16)
def cold(run: Run, *, rounds: int = 3, mebibytes: int = 512, kibibytes: tuple[int, ...] = (1,)) -> None:
    """One node against Kvrocks, with their files outside the page cache. The values have `kibibytes`."""
    data_bytes = mebibytes << 20
    ratios = []
    for size in (count << 10 for count in kibibytes):
        keys = data_bytes // size
        requests = int(READ_SHARE * data_bytes / max(size, PAGE_BYTES))
        kvrocks = run.kvrocks("--rocksdb.compression no --rocksdb.block_cache_size 256")
        node = run.caskade(1, "--atomic-keys=false").servers()
        pipe([kvrocks, node], strings(range(keys), size, batch=max(1, BATCH_BYTES // size)))
        run.table("", "Kvrocks", "Caskade", "CPU", "throughput")
        for command in ("GET", "SET") if size < PAGE_BYTES else ("GET",):
            options = {"prepare": drop_from_cache, "numbers": keys, "flags": f"-d {size}"}
            label = f"{command} of {size >> 10} KiB"
            ratios.append(run.compare(label, [kvrocks, node], rounds, requests, "-t", command, **options))
        kvrocks.wait_until_idle()
        # A p99 needs a thousand probes. Large values stay cold for that long, because few reads of them are cached.
        compare_probes(run, node, rounds, size, keys, 2 * requests if size < PAGE_BYTES else keys)
        run.stack.close()
    run.headlines.append(("data outside the page cache", f"{span(ratios)} times Kvrocks"))
