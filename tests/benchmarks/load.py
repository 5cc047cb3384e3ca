"""Fills servers, and loads them with redis-benchmark or with the clients of job queues."""

import contextlib
import itertools
import random
import select
import statistics
import subprocess
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from .client import Command, encode, error_in
from .processes import START_S_MAX, Failure, output, spawn
from .servers import Servers

CLIENTS = Path(__file__).resolve().parents[1] / "clients"
# redis-benchmark replaces this word with a random number of 12 digits.
RAND = "__rand_int__"
VALUE = "x" * 64
# A fill sends this much before it reads the replies, so that no command waits long enough to time out.
CHUNK_BYTES = 256 << 10
TURNS: Counter[tuple[object, ...]] = Counter()

Round = TypeVar("Round", bound=Sequence[Any])


class Figures(NamedTuple):
    """The servers' processor time for a request, and the throughput."""

    cpu_us: float
    per_s: float

    def __str__(self) -> str:
        return f"{self.cpu_us:.1f} µs, {self.per_s:,.0f}/s"


def medians(rounds: Iterable[Sequence[float]]) -> list[float]:
    return [statistics.median(column) for column in zip(*rounds, strict=True)]


def median_round(rounds: Iterable[Round], ratio: Callable[[Round], float] = itemgetter(-1)) -> Round:
    """Returns the round with the median ratio. The medians of single cells would not agree with that of a ratio."""
    ordered = sorted(rounds, key=ratio)
    return ordered[(len(ordered) - 1) // 2]


def name(number: int) -> str:
    """Returns a number as redis-benchmark writes it for RAND."""
    return f"{number:012}"


def new_range(servers: Servers, numbers: int, words: Sequence[object]) -> int:
    """Returns a range for RAND that the earlier loads of this command on these servers did not have.

    The seed of redis-benchmark is the time XOR its process id, which is often that of an earlier round. With the
    same range, it would then repeat that round's commands, and these would change nothing.
    """
    load = (servers.pids[0], numbers, *words)
    TURNS[load] += 1
    if TURNS[load] > numbers:
        raise Failure(f"{numbers} keys are too few for {TURNS[load]} different rounds; lower --rounds")
    return numbers + 1 - TURNS[load]


def measure(servers: Servers, requests: int, *words: object, numbers: int = 0, flags: str = "") -> Figures:
    """Sends a command by redis-benchmark, with 50 connections unless `flags` differ. RAND is below `numbers`."""
    options = ["-p", servers.ports[0], "-n", requests, "--csv", *flags.split()]
    options += ["--cluster"] if servers.routed else []
    options += ["-r", new_range(servers, numbers, words)] if numbers else []
    before_s = servers.cpu_s()
    report = output("redis-benchmark", *options, *words)
    return Figures((servers.cpu_s() - before_s) / requests * 1e6, rate_in(report))


def rate_in(report: str) -> float:
    """Returns the throughput in the output of `redis-benchmark --csv`."""
    return float(report.splitlines()[-1].rsplit('","', 7)[1])


def chunks(commands: Iterable[Command]) -> Iterator[list[bytes]]:
    chunk: list[bytes] = []
    size = 0
    for request in map(encode, commands):
        chunk.append(request)
        size += len(request)
        if size >= CHUNK_BYTES:
            yield chunk
            chunk, size = [], 0
    yield chunk


def pipe(sides: Sequence[Servers], commands: Iterable[Command]) -> None:
    """Sends the same commands to all sides at once, and waits until these are idle. Fails if a command does."""
    connections = [side.connect() for side in sides]
    unanswered = 0
    # Each chunk is encoded while the servers work on the former one. The empty one collects the last replies.
    for chunk in itertools.chain(chunks(commands), [[]]):
        for side, connection in zip(sides, connections, strict=True):
            if error := error_in([connection.read() for _ in range(unanswered)]):
                raise Failure(f"{side.name} has refused its data: {error}")
            connection.socket.sendall(b"".join(chunk))
        unanswered = len(chunk)
    Servers([], [pid for side in sides for pid in side.pids]).wait_until_idle()


def strings(numbers: range, size: int = len(VALUE), batch: int = 1) -> Iterator[Command]:
    """Yields writes of the keys that redis-benchmark reads, with values that do not compress well."""
    for first in range(0, len(numbers), batch):
        pairs = ((f"key:{name(n)}", random.randbytes(size // 2).hex()) for n in numbers[first : first + batch])
        yield ["SET" if batch == 1 else "MSET", *itertools.chain.from_iterable(pairs)]


def fill(servers: Servers, numbers: range, size: int) -> None:
    """Writes strings to Caskade, as a bulk load should."""
    pipe([servers], itertools.chain([("CASK.ORDER", "KEY")], strings(numbers, size)))


class Jobs:
    """A client process that reports its counts for each line of input, and ends with its input."""

    def __init__(self, stack: contextlib.ExitStack, *command: object) -> None:
        self.process = spawn(stack, *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def counts(self) -> tuple[int, int]:
        """Returns the numbers of completed jobs and of errors since the start."""
        assert self.process.stdin
        self.process.stdin.write(b"\n")
        jobs, errors = next_line(self.process).split()[:2]
        return int(jobs), int(errors)


def next_line(process: subprocess.Popen[bytes], limit_s: float = START_S_MAX) -> bytes:
    """Returns a line of a process's output, which must be unbuffered."""
    assert process.stdout
    if not select.select([process.stdout], [], [], limit_s)[0] or not (line := process.stdout.readline()):
        raise Failure(f"{process.args!r} has ended or hangs")
    return line
