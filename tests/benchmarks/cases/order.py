"""Counts four faults of order on three nodes: without a failure, with a paused or killed node, and with jitter.

Each load runs three times at once, so that each node is the primary of each kind of key, with clients on all nodes.
An error is no fault. But a pipeline takes effect as a prefix: its second write without its first is a fault also
after an error. Fails on a fault, on an error while all nodes run, or if a load checks nothing at the end.
Jitter stalls single links for 100 ms: on even links, a message seldom overtakes another.
"""

import itertools
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from ..case import Run, case
from ..client import Connection, ReplyError, error_in
from ..delays import SlowLinks
from ..processes import START_S_MAX, Failure
from ..servers import Cluster, Placement

ANNOUNCE = "return redis.call('PUBLISH', ARGV[1], redis.call('INCR', KEYS[1]))"
RECONNECT_S = 0.1
STALLING = 0.02
OUTAGES = ("paused", "killed")

Step = Callable[[Connection], None]


class Load:
    """Clients that share keys under two hash tags with different primaries."""

    def __init__(self, placement: Placement, lane: int) -> None:
        name = f"{type(self).__name__}{lane}"
        self.first, self.second = (f"{{{placement.key_at(lane + n, f'{name}:{n}')}}}" for n in range(2))
        self.began = time.monotonic()
        self.checked_at: list[float] = []
        self.faults: list[str] = []
        self.errors: list[str] = []

    def steps(self) -> list[Step]:
        """Returns the step that each client of a node repeats."""
        raise NotImplementedError

    def check(self, holds: bool, fault: str) -> None:
        self.checked_at.append(time.monotonic())
        if not holds:
            self.faults.append(f"after {time.monotonic() - self.began:.1f} s, {self.first}: {fault}")

    def repeat(self, step: Step, port: int, ended: threading.Event, think_ms: float) -> None:
        while not ended.wait(RECONNECT_S):
            try:
                connection = Connection(port)
                while not ended.wait(think_ms / 1000):
                    step(connection)
            except ConnectionRefusedError:
                continue
            except (ConnectionError, ReplyError) as error:
                self.errors.append(str(error))


class Lock(Load):
    """`SET counter; DEL lock`: lost increments"""

    def __init__(self, placement: Placement, lane: int) -> None:
        super().__init__(placement, lane)
        self.generation = 0
        self.seen: set[tuple[int, int]] = set()

    def steps(self) -> list[Step]:
        return [self.increment]

    def increment(self, connection: Connection) -> None:
        generation = self.generation
        counter, lock = f"{self.first}counter:{generation}", f"{self.second}lock:{generation}"
        try:
            if connection.ask_all(("SET", lock, 1, "NX"))[0]:
                value = int(connection.ask_all(("GET", counter))[0] or 0)
                self.check((generation, value) not in self.seen, f"two holders of the lock have read {value}")
                self.seen.add((generation, value))
                connection.ask_all(("SET", counter, value + 1), ("DEL", lock))
        except (ConnectionError, ReplyError):
            # The lock may be held for ever. Breaking it would lose increments on any server, so all take new keys.
            self.generation += 1
            raise


class Queue(Load):
    """`SET data; LPUSH queue`: jobs without data"""

    ids = itertools.count()

    def steps(self) -> list[Step]:
        # With more workers than producers, a worker already waits for each job.
        return [self.produce, self.work, self.work]

    def produce(self, connection: Connection) -> None:
        data = f"{self.first}data:{next(self.ids)}"
        connection.ask_all(("SET", data, "x"), ("LPUSH", self.second, data))

    def work(self, connection: Connection) -> None:
        if job := connection.ask_all(("BRPOP", self.second, 0.5))[0]:
            data = job[1].decode()
            self.check(connection.ask_all(("GET", data)) == [b"x"], f"{data} is missing")


class Reads(Load):
    """`MGET {c}n {c}m; GET {c}n`: older second reads"""

    def steps(self) -> list[Step]:
        return [self.grow, self.read]

    def grow(self, connection: Connection) -> None:
        connection.ask_all(("INCR", f"{self.first}n"))

    def read(self, connection: Connection) -> None:
        counter = f"{self.first}n"
        both, single = connection.ask_all(("MGET", counter, f"{self.first}m"), ("GET", counter))
        earlier, later = int(both[0] or 0), int(single or 0)
        self.check(earlier <= later, f"{later} was read after {earlier}")


class Messages(Load):
    """scripts that INCR and PUBLISH: late or repeated messages"""

    def __init__(self, placement: Placement, lane: int) -> None:
        super().__init__(placement, lane)
        self.last: dict[Connection, int] = {}

    def steps(self) -> list[Step]:
        # With several clients, a node has groups of scripts, and the next group already waits.
        return [*[self.announce] * 3, self.listen]

    def announce(self, connection: Connection) -> None:
        connection.ask_all(("EVAL", ANNOUNCE, 1, self.first, self.second))

    def listen(self, connection: Connection) -> None:
        if connection not in self.last:
            connection.ask_all(("SUBSCRIBE", self.second))
            self.last[connection] = 0
        # The reply to PING ends this step. Gaps are no fault: a node that fails loses its messages.
        reply = connection.ask_all(("PING",))[0]
        while reply[0] == b"message":
            last, number = self.last[connection], int(reply[2])
            self.check(last < number, f"{number} arrived after {last}")
            self.last[connection], reply = number, connection.read()
            if error := error_in(reply):
                raise error


LOADS = {load.__name__.lower(): load for load in (Lock, Queue, Reads, Messages)}


def disturb(cluster: Cluster, failure: str, victim: int, down_s: float) -> None:
    """Takes a node away, and returns when the cluster is healthy again."""
    if failure == "paused":
        cluster.processes[victim].send_signal(signal.SIGSTOP)
        try:
            time.sleep(down_s)
        finally:
            cluster.processes[victim].send_signal(signal.SIGCONT)
    else:
        cluster.stop(victim, signal.SIGKILL)
        time.sleep(down_s)
        cluster.start(victim)
    cluster.caskctl("wait healthy", (victim + 1) % 3)


def report(run: Run, failure: str, lanes: list[Load], healed_at: float, verbose: bool) -> list[str]:
    """Prints the row of a load, and returns its problems."""
    faults = [fault for lane in lanes for fault in lane.faults]
    errors = Counter(error for lane in lanes for error in lane.errors)
    checks = sum(len(lane.checked_at) for lane in lanes)
    run.row(failure, lanes[0].__doc__, len(faults), checks, errors.total())
    kinds = [f"{count} times: {error}" for error, count in errors.most_common()]
    for line in (faults + kinds) if verbose else ():
        print("   ", line)
    stuck = [f"{it.first} checked nothing at the end" for it in lanes if max(it.checked_at, default=0) < healed_at]
    return [f"{failure}: {text}" for text in faults[:2] + stuck + ([] if failure in OUTAGES else kinds)]


@case(seconds=1.0, down_s=3.0, think_ms=20.0)
def order(
    run: Run,
    *,
    failures: tuple[str, ...] = ("none", *OUTAGES, "jitter"),
    loads: tuple[str, ...] = tuple(LOADS),
    victim: int = 0,
    seconds: float = 6.0,
    down_s: float = 5.0,
    think_ms: float = 2.0,
    on_redis: bool = False,
    verbose: bool = False,
) -> None:
    """The order of pipelines and messages while nodes fail. `on_redis` checks the loads themselves, on Redis 8."""
    run.table("failure", "load", "faults", "checks", "errors", labels=2)
    problems = []
    for failure in ("none",) if on_redis else failures:
        links = SlowLinks() if failure == "jitter" else None
        cluster = None if on_redis else run.caskade(3, links=links)
        if links:
            links.stalling = STALLING
        placement = Placement((cluster or run.redis("redis-server-8")).ports)
        rows = [[LOADS[name](placement, lane) for lane in range(3)] for name in loads]
        lanes, ended = list(itertools.chain(*rows)), threading.Event()
        clients = [(lane, step, port) for lane in lanes for step in lane.steps() for port in (placement.ports * 3)[:3]]
        threads = run.stack.enter_context(ThreadPoolExecutor(len(clients)))
        run.stack.callback(ended.set)
        running = [threads.submit(Load.repeat, *client, ended, think_ms) for client in clients]
        time.sleep(seconds / 2)
        if cluster and failure in OUTAGES:
            disturb(cluster, failure, victim, down_s)
        healed_at = time.monotonic()
        time.sleep(seconds / 2)
        for lane in lanes:
            while max(lane.checked_at, default=0) < healed_at and time.monotonic() < healed_at + START_S_MAX:
                time.sleep(RECONNECT_S)
        ended.set()
        for client in running:
            client.result()
        problems += [problem for row in rows for problem in report(run, failure, row, healed_at, verbose)]
        run.stack.close()
    if problems:
        raise Failure("\n".join(problems))
