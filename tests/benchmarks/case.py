"""What a case is, and what it works with.

A case is a function in cases/ under `@case`. Its first line of documentation describes it. Its keyword parameters
become options of tests/speed.py, and their defaults are the sizes of docs/performance.md. A default that is a tuple
of texts lists the choices. The case prints through its `Run`, and raises `Failure` if its figures would be wrong.
"""

import contextlib
import importlib.util
import inspect
import os
import shutil
import statistics
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .delays import SlowLinks
from .load import Figures, measure, median_round
from .processes import Failure, output
from .servers import (
    ROUTABLE,
    Cluster,
    Servers,
    start_peer,
    start_redis,
    start_replicated,
)

Function = Callable[..., None]

# The flags of a cluster whose databases have each placement.
PLACEMENTS = {"spread": "", "together": "--together 0,1,2,3"}


@dataclass(frozen=True)
class Case:
    function: Function
    needs: Sequence[str]
    smoke: dict[str, Any]

    @property
    def name(self) -> str:
        return self.function.__name__

    @property
    def summary(self) -> str:
        return (self.function.__doc__ or "").partition("\n")[0]

    @property
    def defaults(self) -> dict[str, Any]:
        return {name: it.default for name, it in list(inspect.signature(self.function).parameters.items())[1:]}


CASES: dict[str, Case] = {}


def case(*needs: str, **smoke: Any) -> Callable[[Function], Function]:
    """Registers a case, with what it needs (see `is_installed`) and with its tiny sizes for `--smoke`."""

    def register(function: Function) -> Function:
        assert function.__name__ not in CASES, f"two cases are called {function.__name__}"
        CASES[function.__name__] = Case(function, ("redis-cli", *needs), smoke)
        return function

    return register


def is_installed(need: str) -> bool:
    """Looks for a program, for a library such as `node:bullmq`, `python:kombu` or `ruby:sidekiq`, or for `root`."""
    language, _, library = need.partition(":")
    if not library:
        return os.geteuid() == 0 if need == "root" else shutil.which(need) is not None
    if language == "python":
        return importlib.util.find_spec(library) is not None
    try:
        output(language, "-e", f"require('{library}')")
    except (Failure, FileNotFoundError):
        return False
    return True


def span(figures: Iterable[float], digits: int = 1) -> str:
    """Returns a text such as `0.8 to 1.0`."""
    ordered = sorted(figures)
    return " to ".join(dict.fromkeys(f"{figure:.{digits}f}" for figure in (ordered[0], ordered[-1])))


@dataclass
class Run:
    """One run of a case. `stack` stops its servers, and removes their folders."""

    stack: contextlib.ExitStack
    caskd: Path
    before: Path | None
    flags: str
    scale: float
    # The result in Markdown, its rows for the README, and the other servers with their versions.
    lines: list[str] = field(default_factory=list)
    headlines: list[tuple[str, str]] = field(default_factory=list)
    peers: set[str] = field(default_factory=set)
    # Figures that are measured correctly, and worse than they may be.
    shortfalls: list[str] = field(default_factory=list)

    def caskade(self, nodes: int, flags: str = "", links: SlowLinks | None = None) -> Cluster:
        return Cluster(self.stack, self.caskd, nodes, f"{flags} {self.flags}", links)

    def redis(self, program: str = "redis-server", nodes: int = 1, durable: bool = True) -> Servers:
        servers = start_redis(self.stack, program, nodes, durable)
        self.peers.add(servers.name)
        return servers

    def replicated_redis(self, program: str) -> Servers:
        servers = start_replicated(self.stack, program)
        self.peers.add(servers.name)
        return servers

    def kvrocks(self, flags: str = "") -> Servers:
        servers = start_peer(self.stack, "kvrocks", *f"--dir . --rocksdb.write_options.sync yes {flags}".split())
        self.peers.add(servers.name)
        return servers

    def peer(self, program: str = "redis-server", nodes: int = 1, flags: str = "") -> Servers:
        """Starts Redis or Valkey; or, in its place, the caskd of `--before` with these flags."""
        if self.before:
            flags = flags if nodes == 1 or "--redirect" in flags else f"{flags} {ROUTABLE}"
            return Cluster(self.stack, self.before, nodes, flags).servers(routed=nodes > 1)
        return self.redis(program, nodes)

    def requests(self, count: int) -> int:
        return max(1, round(count * self.scale))

    def say(self, line: str) -> None:
        self.lines.append(line)
        print(line, flush=True)

    def note(self, text: str) -> None:
        self.say("")
        self.say(text)

    def table(self, *columns: str, labels: int = 1) -> None:
        """Begins a table. Its first columns are labels, and the others figures."""
        self.say("")
        self.row(*columns)
        self.say("|" + "---|" * labels + "--:|" * (len(columns) - labels))

    def row(self, *cells: object) -> None:
        self.say("|" + "".join(f" {cell} |" if cell != "" else " |" for cell in cells))

    def comparison(self, theirs: str, ours: str = "Caskade") -> None:
        """Begins a table for the rows of `compare` and `ratios`."""
        self.table("", "before" if self.before else theirs, ours, "CPU", "throughput")

    def compare(
        self,
        label: str,
        sides: Sequence[Servers],
        rounds: int,
        requests: int | Sequence[int],
        *words: object,
        prepare: Callable[[Servers], object] = lambda _servers: None,
        **options: Any,
    ) -> float:
        """Loads the sides in turn, as `measure` does. Compares the last with the fastest other, as `ratios` does."""
        counts = [requests] * len(sides) if isinstance(requests, int) else requests
        results: list[list[Figures]] = [[] for _ in sides]
        for _ in range(rounds):
            for servers, count, figures in zip(sides, counts, results, strict=True):
                prepare(servers)
                figures.append(measure(servers, self.requests(count), *words, **options))
        fastest = max(results[:-1], key=lambda figures: statistics.median(it.per_s for it in figures))
        return self.ratios(label, list(zip(fastest, results[-1], strict=True)))

    def ratios(self, label: str, rounds: Sequence[tuple[Figures, Figures]]) -> float:
        """Prints a row with the round whose ratio of throughputs is the median, and returns that ratio."""
        theirs, ours = median_round(rounds, lambda it: it[1].per_s / it[0].per_s)
        throughput = ours.per_s / theirs.per_s
        self.row(label, theirs, ours, f"{ours.cpu_us / theirs.cpu_us:.2f}", f"{throughput:.2f}")
        return throughput
