"""Three nodes under a lasting mixed load, with small files and short periods: all background work must keep up."""

import contextlib
import json
import os
import re
import shutil
import signal
import statistics
import time
import traceback
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, TextIO

from ..case import PLACEMENTS, Run, case
from ..client import Connection
from ..mixed_load import REPLY_S_MAX, MixedLoad
from ..pages import ROOT
from ..processes import Failure, memory_bytes
from ..servers import Cluster

FLAGS = (
    "--max-file-size 4M --max-value-bytes 1M --rebuild-delay-ms 5000 --tombstone-keep-s 5 "
    "--scrub-bytes-per-s 2M --repair-interval-ms 60000"
)
ABSENT = 2
THIRDS = ("three nodes", "one away", "it is back")
SHARE_OF_HIGHEST_RATE = 0.8
SAMPLES_OF_A_THIRD = 120
# In a shorter run the cluster does not settle within a third, so only losses are judged.
JUDGED_S_MIN = 120
# Factors by which a figure may exceed its earlier peak: within a third, and that of the first third.
RISE_WITHIN_MAX = 1.25
RISE_BETWEEN_MAX = 1.5

Sample = dict[str, float]


class Gauge(NamedTuple):
    """A figure of the samples. `slack` is a rise that means nothing, in its unit."""

    name: str
    unit: str
    slack: float


# The sizes are sums over the running nodes, which have two copies of each key in every third.
GAUGES = (
    Gauge("memory", " MiB", 64),
    Gauge("data files", " MiB", 32),
    Gauge("records", "", 50_000),
    Gauge("tombstones", "", 50_000),
    Gauge("descriptors", "", 20),
    Gauge("age of the scrub", " s", 30),
    Gauge("delay of expiry", " s", 2),
)


def sample_of(cluster: Cluster, node: int) -> tuple[Sample, Sample, list[str]]:
    """Returns the sizes of a node, the ages of its jobs, and the jobs that it reports as behind."""
    connection = Connection(cluster.ports[node])
    with connection.socket, connection.replies:
        connection.socket.settimeout(REPLY_S_MAX)
        info = connection.ask("INFO", "persistence", "stats").decode()
    figures = {name: int(value) for name, value in re.findall(r"caskade_(\w+):(\d+)\r", info)}
    jobs = re.findall(r"caskade_backlog_(\w+):amount=\d+,age_ms=(\d+)(?:,limit_ms=(\d+))?", info)
    pid = cluster.processes[node].pid
    sizes = {
        "memory": memory_bytes(pid, "RssAnon") / 2**20,
        "data files": figures["disk_bytes"] / 2**20,
        "records": figures["records"],
        "tombstones": figures["tombstones"],
        "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
    }
    names = {"scrub": "age of the scrub", "expiry": "delay of expiry"}
    ages = {names.get(job, f"age of {job}"): int(age_ms) / 1000 for job, age_ms, _limit_ms in jobs}
    return sizes, ages, [job for job, age_ms, limit_ms in jobs if limit_ms and int(age_ms) > int(limit_ms)]


def settled(samples: Sequence[Sample], name: str) -> list[float]:
    """Returns a figure in the last two thirds of these samples."""
    return [sample[name] for sample in samples[len(samples) // 3 :]]


def rises(thirds: Sequence[Sequence[Sample]], gauge: Gauge) -> Iterator[str]:
    """Yields the thirds at whose end a figure is above its earlier peaks. So a sawtooth is level."""
    first_peak = max(settled(thirds[0], gauge.name))
    for title, samples in zip(THIRDS, thirds, strict=True):
        figures = settled(samples, gauge.name)
        window = max(1, len(figures) // 4)
        bound = min(RISE_WITHIN_MAX * max(figures[:window]), RISE_BETWEEN_MAX * first_peak) + gauge.slack
        if statistics.median(figures[-window:]) > bound:
            yield title


class Soak:
    """The samples of one run, and what has gone wrong. No failure ends the run."""

    def __init__(self, cluster: Cluster, load: MixedLoad, log: TextIO) -> None:
        self.cluster = cluster
        self.load = load
        self.log = log
        self.began = time.monotonic()
        self.thirds: list[list[Sample]] = []
        self.rates: list[float] = []
        self.problems: list[str] = []

    def write(self, **fields: object) -> None:
        with contextlib.suppress(OSError):
            print(json.dumps({"s": round(time.monotonic() - self.began, 1), **fields}), file=self.log, flush=True)

    def complain(self, problem: str) -> None:
        if problem not in self.problems:
            self.problems.append(problem)
            self.write(problem=problem)

    @contextlib.contextmanager
    def surviving(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001 - the rest of a long run still counts
            self.complain(str(error) if isinstance(error, Failure) else traceback.format_exc())

    def sample(self, nodes: Sequence[int]) -> Sample:
        total: Sample = {}
        for node in nodes:
            if (code := self.cluster.processes[node].poll()) is not None:
                raise Failure(f"node {node} has ended with the code {code}")
            sizes, ages, behind = sample_of(self.cluster, node)
            total |= {name: total.get(name, 0) + size for name, size in sizes.items()}
            total |= {name: max(total.get(name, 0), age) for name, age in ages.items()}
            for job in behind:
                self.complain(f"node {node} reports that its job {job} is behind")
        return {name: round(figure, 1) for name, figure in total.items()}

    def watch(self, nodes: Sequence[int], seconds: float) -> None:
        """Samples the running nodes for one third."""
        began = time.monotonic()
        earlier_writes = self.load.writes()
        title = THIRDS[len(self.thirds)]
        self.thirds.append([])
        while time.monotonic() < began + seconds:
            time.sleep(max(0.5, seconds / SAMPLES_OF_A_THIRD))
            with self.surviving():
                try:
                    self.thirds[-1].append(self.sample(nodes))
                except (OSError, RuntimeError) as error:
                    self.write(third=title, no_sample=repr(error))
                    continue
                self.write(third=title, writes=self.load.writes(), **self.thirds[-1][-1])
        self.rates.append((self.load.writes() - earlier_writes) / (time.monotonic() - began))

    def report(self, run: Run, judges: bool) -> None:
        run.table("median and peak", *THIRDS, "levels off")
        run.row("writes", *(f"{rate:,.0f}/s" for rate in self.rates), "")
        for gauge in GAUGES:
            columns = [settled(samples, gauge.name) for samples in self.thirds]
            if not all(columns):
                raise Failure("the nodes have answered no INFO in a whole third")
            places = int(gauge.unit == " s")
            cells = [f"{statistics.median(it):,.{places}f}, {max(it):,.{places}f}{gauge.unit}" for it in columns]
            rising = list(rises(self.thirds, gauge)) if judges else []
            run.row(gauge.name, *cells, ("no" if rising else "yes") if judges else "")
            run.shortfalls += [f"no level for {gauge.name} in the third '{title}'" for title in rising]


def start(run: Run, placement: str, clients: int, keys: int) -> tuple[Cluster, MixedLoad]:
    cluster = run.caskade(3, f"{FLAGS} {PLACEMENTS[placement]}")
    load = MixedLoad(cluster.ports[:ABSENT], clients, keys)
    run.stack.callback(load.stopping.set)
    return cluster, load


def highest_rate(run: Run, placement: str, clients: int, keys: int, seconds: float) -> float:
    """Returns the writes a second that a cluster of its own takes, once its merges and evictions have begun."""
    _cluster, load = start(run, placement, clients, keys)
    load.start(0)
    time.sleep(seconds / 3)
    began = time.monotonic()
    earlier_writes = load.writes()
    time.sleep(2 * seconds / 3)
    rate = (load.writes() - earlier_writes) / (time.monotonic() - began)
    load.stop()
    run.stack.close()
    if not rate:
        raise Failure(f"the nodes have completed no step of the load within {seconds} s: {load.errors()}")
    return rate


def keep_logs(cluster: Cluster, log: Path) -> None:
    for node in cluster.processes:
        with contextlib.suppress(OSError):
            shutil.copy(cluster.folder / f"{node}.log", log.with_suffix(f".node{node}.log"))


@case(seconds=6.0, warm_up=1.5, clients=2, keys=500)
def soak(
    run: Run,
    *,
    seconds: float = 1800.0,
    warm_up: float = 45.0,
    clients: int = 16,
    keys: int = 100_000,
    placement: str = "spread",
    log: str = "target/speed/soak.jsonl",
) -> None:
    """Three nodes at 0.8 of their highest rate, one away for a third. Fails on a loss, or a figure without a level."""
    log_path = ROOT / log
    log_path.parent.mkdir(parents=True, exist_ok=True)
    with log_path.open("w") as log_file:
        highest = highest_rate(run, placement, clients, keys, warm_up)
        run.note(f"The highest rate is {highest:,.0f} writes a second.")
        cluster, load = start(run, placement, clients, keys)
        run.stack.callback(keep_logs, cluster, log_path)
        watcher = Soak(cluster, load, log_file)
        load.start(SHARE_OF_HIGHEST_RATE * highest)
        watcher.watch(range(3), seconds / 3)
        with watcher.surviving():
            cluster.stop(ABSENT, signal.SIGKILL)
        watcher.watch(range(ABSENT), seconds / 3)
        with watcher.surviving():
            cluster.start(ABSENT)
        watcher.watch(range(3), seconds / 3)
        with watcher.surviving():
            watcher.report(run, seconds >= JUDGED_S_MIN)
        load.stop()
        for check in (cluster.wait_until_healthy, load.verify):
            with watcher.surviving():
                check()
        for fault in load.faults()[:10]:
            watcher.complain(fault)
        watcher.write(errors=load.errors())
    if seconds >= JUDGED_S_MIN and min(watcher.rates) < highest / 2:
        run.shortfalls.append("in one third, the nodes have taken less than half of their highest rate")
    if watcher.problems:
        raise Failure("\n".join([*watcher.problems, *run.shortfalls, f"{log_path} has the samples"]))
    run.note(f"No acknowledged key or job is lost. The clients have repeated {load.errors().total():,} requests.")
