"""Millions of keys: memory, backups, joins and FLUSHALL."""

import itertools
import json
import signal
import statistics
import time

from ..case import Run, case
from ..load import fill, median_round, medians
from ..processes import Failure, memory_bytes, new_folder, output, wait_for
from ..servers import Cluster

RECORD_BYTES = 100
BACKUP_RECORDS_PER_S_MIN = 150_000
# The floor holds only where the start of caskctl and its last check are a small part of the time.
BACKUP_FLOOR_KEYS = 1_000_000
SEEDS = itertools.count(1)


def restart_s(cluster: Cluster) -> float:
    """Kills the only node, and returns the time from its start until it takes a write."""
    cluster.stop(0, signal.SIGKILL)
    began = time.monotonic()
    cluster.start(0)
    return time.monotonic() - began


@case(keys=40_000)
def memory(run: Run, *, keys: int = 8_000_000) -> None:
    """The growth of one node's memory for each key of 16 bytes, with both kinds of index, and its restart."""
    # The first keys also pay for buffers that grow only once. The writing of a hint file takes about 50 MiB
    # for a while, so the index must grow by several times as much; the ordered one does with fewer keys.
    first = keys // 16
    run.table("`index`", f"memory with {first:,} keys", "keys at the end", "memory", "for each further key", "restart")
    for index, last in (("hash", keys), ("ordered", keys * 3 // 8)):
        cluster = run.caskade(1, f"--sync never --index {index}")
        node = cluster.servers()
        sizes = []
        for numbers in (range(first), range(first, last)):
            fill(node, numbers, 16)
            sizes.append(memory_bytes(node.pids[0], "RssAnon"))
        each = f"{(sizes[1] - sizes[0]) / (last - first):.0f} bytes"
        run.row(index, f"{sizes[0] >> 20} MiB", f"{last:,}", f"{sizes[1] >> 20} MiB", each, f"{restart_s(cluster):.1f} s")
        run.headlines += [("memory of a node", f"about {each} for each further key")] if index == "hash" else []
        run.stack.close()


@case(keys=5000)
def backup(run: Run, *, rounds: int = 1, keys: int = BACKUP_FLOOR_KEYS) -> None:
    """Records of 100 bytes on three nodes: backup and restore at full rate."""

    def records_per_s(cluster: Cluster, words: str, field: str) -> float:
        began = time.monotonic()
        copied = json.loads(cluster.caskctl(f"--json backup {words} --rate full"))[field]
        if copied < keys:
            raise Failure(f"`backup {words}` has copied {copied} of {keys} keys")
        return float(copied / (time.monotonic() - began))

    results = []
    for _ in range(rounds):
        source = run.caskade(3)
        fill(source.servers(), range(keys), RECORD_BYTES)
        folder = new_folder(run.stack)
        created = records_per_s(source, f"create {folder}", "keys")
        for process in source.processes.values():
            process.kill()
        results.append([created, records_per_s(run.caskade(3), f"restore {folder}", "written")])
        run.stack.close()
    run.table("", "records a second")
    for label, rate in zip(("backup create", "backup restore"), medians(results), strict=True):
        run.row(f"`caskctl {label}`", f"{rate:,.0f}")
        if keys >= BACKUP_FLOOR_KEYS and rate < BACKUP_RECORDS_PER_S_MIN:
            run.shortfalls.append(f"{label} is below {BACKUP_RECORDS_PER_S_MIN:,} records a second")


def bench(cluster: Cluster, flags: str) -> list[float]:
    """Returns the p99 in microseconds and the rate of reads and writes. Fails if a request does."""
    words = f"bench --json -t RW -s {RECORD_BYTES} -c 50 --keyspace 1000 --seed {next(SEEDS)} {flags}"
    last = json.loads(cluster.caskctl(words).splitlines()[-1])
    return [last["latency_us"]["p99"], last["ops_per_s"]]


@case(keys=20_000, seconds=1.0, throttle="100K")
def join(run: Run, *, rounds: int = 5, keys: int = 1_000_000, seconds: float = 6.0, throttle: str = "4M") -> None:
    """Three nodes at half of their highest load; while a fourth joins; and afterwards.

    At the pace of `throttle`, the join must take longer than `seconds`.
    """
    rows: dict[str, list[list[float]]] = {"during the join": [], "after the join": [], "at the highest load": []}
    during, after, highest = rows.values()
    for _ in range(rounds):
        cluster = run.caskade(3)
        fill(cluster.servers(), range(keys), RECORD_BYTES)
        saturating = f"-n {run.requests(50_000)}"
        saturated = bench(cluster, saturating)
        rate = int(saturated[1] / 2)
        half = f"--rate {rate} -n {int(seconds * rate)}"
        cluster.caskctl(f"plan throttle {throttle}")
        before = bench(cluster, half)
        cluster.add()
        wait_for('"plan":{', *cluster.command("--json plan status"))
        during.append(before + bench(cluster, half))
        # The highest load must cause no error either, while the join still runs.
        wait_for('"plan":{', *cluster.command("--json plan status"))
        bench(cluster, f"-n {run.requests(30_000)}")
        cluster.caskctl("wait plan")
        cluster.servers().wait_until_idle()
        after.append(before + bench(cluster, half))
        highest.append(saturated + bench(cluster, saturating))
        run.stack.close()
    run.table("", "three nodes: p99, rate", "four nodes: p99, rate", "p99", "throughput")
    for label, results in rows.items():
        figures = median_round(([*it, it[2] / it[0], it[3] / it[1]] for it in results), lambda it: it[-2])
        run.row(label, *"{:,.0f} µs, {:,.0f}/s|{:,.0f} µs, {:,.0f}/s|{:.2f}|{:.2f}".format(*figures).split("|"))


def device_bytes_per_s(run: Run, size: int) -> float:
    """Returns the rate at which the disk takes one sequential file."""
    flags = f"--name w --directory {new_folder(run.stack)} --size {size} --rw write --bs 1M --direct 1 --end_fsync 1"
    report = output("fio", *flags.split(), "--ioengine=libaio", "--iodepth=8", "--output-format=json")
    run.stack.close()
    return float(json.loads(report)["jobs"][0]["write"]["bw_bytes"])


@case("fio", mebibytes=8)
def large_join(run: Run, *, rounds: int = 5, mebibytes: int = 5000) -> None:
    """A second node joins an idle one with values of 1 KiB, against the disk's sequential writes."""
    results = []
    for _ in range(rounds):
        device = device_bytes_per_s(run, mebibytes << 20)
        cluster = run.caskade(1)
        fill(cluster.servers(), range(mebibytes << 10), 1024)
        began = time.monotonic()
        cluster.add()
        cluster.caskctl("wait plan")
        joined = (mebibytes << 20) / (time.monotonic() - began)
        cluster.caskctl("wait healthy")
        results.append([device / 1e6, joined / 1e6, joined / device])
        run.stack.close()
    device, joined, ratio = median_round(results)
    run.table("", "disk", "Caskade", "throughput")
    run.row("join", f"{device:.0f} MB/s", f"{joined:.0f} MB/s", f"{ratio:.2f}")


@case(keys=5000)
def flush(run: Run, *, rounds: int = 5, keys: int = 10_000_000) -> None:
    """FLUSHALL on one node without a history."""
    node = run.caskade(1).servers()
    times_s = []
    for _ in range(rounds):
        fill(node, range(keys), 16)
        connection = node.connect()
        before = connection.ask("DBSIZE")
        began = time.monotonic()
        connection.ask("FLUSHALL")
        times_s.append(time.monotonic() - began)
        if before < keys or connection.ask("DBSIZE") != 0:
            raise Failure(f"FLUSHALL has left {connection.ask('DBSIZE')} of {before} keys")
    run.table("", "time")
    run.row("FLUSHALL", f"{statistics.median(times_s):.2f} s")
