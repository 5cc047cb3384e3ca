"""A load whose live data have a constant size: expiring keys, overwrites, deletions, a queue and a cache.

Each worker has its own keys, and repeats a request until it succeeds. So it knows what the servers must hold. The
keys of a pipeline share a hash tag, and pipelines are encoded beforehand, so the load takes little processor time.
"""

import itertools
import threading
import time
import traceback
from collections import Counter, deque
from collections.abc import Sequence
from typing import Any

from .client import Connection, encode, error_in
from .processes import Failure

DURABLE, CACHE, EXPIRING, DELETED = range(4)
CACHE_LIMIT = "8M"
BATCH = 25
# Keys and jobs of one step: it sets four batches, deletes one, pushes one and pops one.
STEP_WRITES = 7 * BATCH
# Batches of a worker that are overwritten in turn, that wait for their deletion, and that wait in its queue.
HELD_BATCHES = 40
REPLY_S_MAX = 30
RETRY_S_MAX = 120
RETRY_PAUSE_S = 0.1
# A worker that has fallen behind its rate makes up for this time at most.
CATCH_UP_S = 1.0
# A send replaces each of these by as many digits.
TAG = b"__tag_of_send"
STAMP = b"__stamp_of_send"
KEYS = [b"{%s}%d" % (TAG, number) for number in range(BATCH)]
PADDING = b"x" * 200


def sets(value: bytes, *options: object) -> bytes:
    return encode(*(("SET", key, value, *options) for key in KEYS))


EXPIRE = sets(b"1", "PX", 1000)
LAST = sets(b"1", "EX", 7 * 24 * 3600)
STORE = sets(STAMP + PADDING)
FILL_CACHE = sets(PADDING * 2)
DELETE = encode(("DEL", *KEYS))
READ = encode(("MGET", *KEYS))


def digits(number: int, placeholder: bytes) -> bytes:
    return b"%0*d" % (len(placeholder), number)


class Worker:
    """A client of one node, with a connection for each database."""

    def __init__(self, number: int, port: int) -> None:
        self.port = port
        self.connections: dict[int, Connection] = {}
        self.errors: Counter[str] = Counter()
        self.faults: list[str] = []
        self.steps = 0
        self.tags = itertools.count(number * 10**10)
        # The stamp that each batch must have, by its tag.
        self.stamps: dict[int, int] = {}
        self.overwritten = [next(self.tags) for _ in range(HELD_BATCHES)]
        self.undeleted: deque[int] = deque()
        self.lasting_keys = 0
        self.queue = f"jobs:{number}"
        self.jobs: set[bytes] = set()
        # Jobs that a pop may have taken whose outcome is unknown.
        self.doubtful_jobs = 0

    def attempt(self, database: int, request: bytes, count: int) -> list[Any] | str:
        """Returns the replies to a pipeline, or the text of its failure."""
        try:
            if database not in self.connections:
                self.connections[database] = Connection(self.port)
                self.connections[database].socket.settimeout(REPLY_S_MAX)
                self.connections[database].ask("SELECT", database)
            connection = self.connections[database]
            connection.socket.sendall(request)
            replies = [connection.read() for _ in range(count)]
            if not (error := error_in(replies)):
                return replies
            failure = str(error)
        except (OSError, RuntimeError, ValueError) as error:
            failure = repr(error)
        self.errors[failure[:100]] += 1
        if broken := self.connections.pop(database, None):
            broken.replies.close()
            broken.socket.close()
        time.sleep(RETRY_PAUSE_S)
        return failure

    def insist(self, database: int, template: bytes, count: int = 1, tag: int = 0, stamp: int = 0) -> Any:
        """Repeats a pipeline until it succeeds, and returns its last reply."""
        request = template.replace(TAG, digits(tag, TAG)).replace(STAMP, digits(stamp, STAMP))
        end = time.monotonic() + RETRY_S_MAX
        while isinstance(replies := self.attempt(database, request, count), str):
            if time.monotonic() > end:
                raise Failure(f"a request has failed for {RETRY_S_MAX} s: {replies}")
        return replies[-1]

    def store(self, tag: int) -> None:
        # Until the reply, the batch may have either stamp.
        self.stamps.pop(tag, None)
        self.insist(DURABLE, STORE, BATCH, tag, self.steps)
        self.stamps[tag] = self.steps

    def check(self, database: int, tag: int, stamp: int) -> None:
        if self.insist(database, READ, tag=tag) != [digits(stamp, STAMP) + PADDING] * BATCH:
            self.faults.append(f"a key with the tag {tag} lacks its last acknowledged value")

    def prepare(self, keys: int) -> None:
        """Writes keys that never change, and as many whose expiry is far away."""
        for _ in range(keys // BATCH):
            self.store(next(self.tags))
            self.insist(EXPIRING, LAST, BATCH, next(self.tags))
            self.lasting_keys += BATCH

    def step(self) -> None:
        tag = next(self.tags)
        self.insist(EXPIRING, EXPIRE, BATCH, tag)
        self.insist(CACHE, FILL_CACHE, BATCH, tag)
        group = self.overwritten[self.steps % HELD_BATCHES]
        if group in self.stamps:
            self.check(DURABLE, group, self.stamps[group])
        self.store(group)
        self.insist(DELETED, STORE, BATCH, tag)
        self.undeleted.append(tag)
        if len(self.undeleted) > HELD_BATCHES:
            self.insist(DELETED, DELETE, tag=self.undeleted.popleft())
        self.pass_jobs(tag)
        self.steps += 1

    def pass_jobs(self, tag: int) -> None:
        jobs = [b"%d:%d" % (tag, number) for number in range(BATCH)]
        length = self.insist(DURABLE, encode(("RPUSH", self.queue, *jobs)))
        self.jobs.update(jobs)
        if (count := length - HELD_BATCHES * BATCH) <= 0:
            return
        replies = self.attempt(DURABLE, encode(("LPOP", self.queue, count)), 1)
        if not isinstance(replies, str):
            self.jobs.difference_update(replies[0] or ())
        elif "TRYAGAIN" not in replies:
            self.doubtful_jobs += count

    def work(self, steps_per_s: float, stop: threading.Event) -> None:
        """Makes steps at a rate until it is stopped; 0: as fast as possible. Survives every failure."""
        due = time.monotonic()
        while not stop.wait(max(0.0, due - time.monotonic())):
            try:
                self.step()
            except Exception:  # noqa: BLE001 - a long run must reach its end, and then reports this
                self.faults.append(traceback.format_exc(limit=-1))
                stop.wait(1)
            due = max(due + (1 / steps_per_s if steps_per_s else 0), time.monotonic() - CATCH_UP_S)

    def verify(self) -> None:
        """Checks that the servers have all acknowledged keys and jobs."""
        for tag, stamp in self.stamps.items():
            self.check(DURABLE, tag, stamp)
        for tag in self.undeleted:
            self.check(DELETED, tag, 0)
        lost = self.jobs - set(self.insist(DURABLE, encode(("LRANGE", self.queue, 0, -1))))
        if len(lost) > self.doubtful_jobs:
            self.faults.append(f"{len(lost)} acknowledged jobs of {self.queue} are lost, such as {min(lost)!r}")


class MixedLoad:
    """Workers that are spread over some nodes, and the keys that lie beside their load."""

    def __init__(self, ports: Sequence[int], clients: int, idle_keys: int) -> None:
        self.workers = [Worker(number, ports[number % len(ports)]) for number in range(clients)]
        self.stopping = threading.Event()
        self.threads: list[threading.Thread] = []
        self.workers[0].insist(DURABLE, encode(("CASK.DATABASES", "LIMIT", CACHE, CACHE_LIMIT, "allkeys-lru")))
        self.workers[0].prepare(idle_keys)

    def start(self, writes_per_s: float) -> None:
        """Starts the workers, at this rate together; 0: as fast as possible."""
        steps_per_s = writes_per_s / STEP_WRITES / len(self.workers)
        for worker in self.workers:
            self.threads.append(threading.Thread(target=worker.work, args=(steps_per_s, self.stopping), daemon=True))
            self.threads[-1].start()

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def writes(self) -> int:
        return STEP_WRITES * sum(worker.steps for worker in self.workers)

    def errors(self) -> Counter[str]:
        return sum((Counter(dict(worker.errors)) for worker in self.workers), Counter())

    def faults(self) -> list[str]:
        return [fault for worker in self.workers for fault in worker.faults]

    def verify(self) -> None:
        """Checks that nothing acknowledged is lost, and that no deleted or expired key is left."""
        for worker in self.workers:
            worker.verify()
        first = self.workers[0]
        undeleted = BATCH * sum(len(worker.undeleted) for worker in self.workers)
        for database, expected in ((DELETED, undeleted), (EXPIRING, first.lasting_keys)):
            end = time.monotonic() + REPLY_S_MAX
            while (keys := first.insist(database, encode(("DBSIZE",)))) != expected and time.monotonic() < end:
                time.sleep(RETRY_PAUSE_S)
            if keys != expected:
                first.faults.append(f"database {database} has {keys:,} keys, and should have {expected:,}")
