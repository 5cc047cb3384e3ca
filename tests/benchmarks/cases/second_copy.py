"""A second node gets a store that lies outside the page cache."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from ..case import Run, case
from ..load import rate_in
from ..processes import RUN_S_MAX, Failure, output, spawn
from ..servers import Cluster, Servers
from .cold_data import drop_from_cache

VALUE_BYTES = 2048
# The limits hold only where the start of the second node and the hand-overs are a small part of the time.
JUDGED_MEBIBYTES = 2048
SHARE_OF_WRITES_MIN = 0.8
RECORDS_PER_REQUEST_MIN = 16
SHARE_BESIDE_READERS_MIN = 1 / 3
# A copy that is slower counts as stuck.
COPIED_BYTES_PER_S_MIN = 1 << 20


class Reads(NamedTuple):
    """The read requests of a node's disk, and the bytes that the node has read from it."""

    requests: int
    size: int


def reads_of(cluster: Cluster) -> Reads:
    """Counts the reads of the first node. Its requests include those of all other users of the disk."""
    device = cluster.folder.stat().st_dev
    figures = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if not figures.exists():
        raise Failure(f"{cluster.folder} is on no block device, whose requests could be counted; set TMPDIR")
    lines = Path(f"/proc/{cluster.processes[0].pid}/io").read_text().splitlines()
    return Reads(int(figures.read_text().split()[0]), int(dict(line.split(": ") for line in lines)["read_bytes"]))


def cold_store(run: Run, keys: int) -> tuple[Cluster, float]:
    """Returns a node whose keys are all cold, and the bytes a second at which clients have written them."""
    cluster = run.caskade(1, "--scrub-bytes-per-s 0")
    flags = f"-p {cluster.ports[0]} --csv -t SET -d {VALUE_BYTES} -n {keys} -r {keys} --sequential -P 16"
    per_s = rate_in(output("valkey-benchmark", *flags.split(), limit_s=limit_s(keys)))
    cluster.servers().wait_until_idle()
    drop_from_cache(cluster.servers())
    return cluster, per_s * VALUE_BYTES


def limit_s(keys: int) -> float:
    return RUN_S_MAX + keys * VALUE_BYTES / COPIED_BYTES_PER_S_MIN


def copy_s(cluster: Cluster, keys: int) -> float:
    """Adds a node, and returns the time until the cluster is whole."""
    began = time.monotonic()
    cluster.add()
    for goal in ("plan", "healthy"):
        cluster.caskctl(f"wait {goal} --timeout {limit_s(keys):.0f}s", limit_s=limit_s(keys))
    return time.monotonic() - began


def commands_of(node: Servers) -> int:
    lines = output("redis-cli", "-p", node.ports[0], "INFO", "stats").splitlines()
    return int(next(line for line in lines if line.startswith("total_commands_processed:")).split(":")[1])


def copy_beside_readers(run: Run, cluster: Cluster, keys: int) -> tuple[float, float]:
    """Returns the time of a copy while 50 clients read cold keys as fast as they can, and their reads a second."""
    sender = cluster.servers()
    command = f"valkey-benchmark -p {sender.ports[0]} -t GET -r {keys} -n 2000000000 -q"
    readers = spawn(run.stack, *command.split(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    # The node learns the latency that its clients have without a copy.
    time.sleep(3)
    before = commands_of(sender)
    began = time.monotonic()
    with ThreadPoolExecutor(1) as pool:
        copy = pool.submit(copy_s, cluster, keys)
        while not copy.done():
            drop_from_cache(sender)
    if readers.poll() is not None:
        raise Failure(f"`{command}` has ended with the code {readers.returncode}")
    return copy.result(), (commands_of(sender) - before) / (time.monotonic() - began)


@case("valkey-benchmark", "root", mebibytes=16)
def second_copy(run: Run, *, mebibytes: int = 3072) -> None:
    """A second node joins one whose values of 2 KiB are outside the page cache: idle, and beside readers."""
    size = mebibytes << 20
    keys = size // VALUE_BYTES
    cluster, written = cold_store(run, keys)
    before = reads_of(cluster)
    idle = size / copy_s(cluster, keys)
    after = reads_of(cluster)
    records_per_request = keys / max(1, after.requests - before.requests)
    run.stack.close()
    seconds, reads_per_s = copy_beside_readers(run, cold_store(run, keys)[0], keys)
    beside = size / seconds

    run.table("", "rate", "ratio")
    run.row("clients write", f"{written / 1e6:.0f} MB/s", "")
    run.row("copy", f"{idle / 1e6:.0f} MB/s", f"{idle / written:.2f} of the writes")
    run.row(f"copy beside {reads_per_s:,.0f} reads/s", f"{beside / 1e6:.0f} MB/s", f"{beside / idle:.2f} of the copy")
    run.note(
        f"Without readers, the sender makes one disk request for {records_per_request:,.0f} records, and reads "
        f"{(after.size - before.size) / size:.2f} bytes for each byte of the values."
    )
    if mebibytes < JUDGED_MEBIBYTES:
        return
    if idle < SHARE_OF_WRITES_MIN * written:
        run.shortfalls.append(f"a copy has less than {SHARE_OF_WRITES_MIN} of the rate of the writes")
    if records_per_request < RECORDS_PER_REQUEST_MIN:
        run.shortfalls.append(f"a copy makes more than one disk request for {RECORDS_PER_REQUEST_MIN} records")
    if beside < SHARE_BESIDE_READERS_MIN * idle:
        run.shortfalls.append("beside readers, a copy keeps less than a third of its rate")
