"""A load of pipelines with mixed commands, which redis-benchmark cannot send.

Each connection sends its next pipeline when it has all replies to the former one. The load shares the processors
with the servers, so pipelines are encoded beforehand, and replies are counted by their lines. That allows statuses,
numbers and strings of letters and digits as replies, but no arrays, except that of `CONFIRM`. An absent key counts as an error.
"""

import contextlib
import itertools
import resource
import selectors
import socket
import time
from collections import Counter
from collections.abc import Iterable, Sequence

from .client import Command, encode
from .processes import Failure

# Each send replaces this part of a value with a new number, because a write that changes nothing may cost less.
STAMP = b"__stamp_of_send_"
READ_BYTES = 1 << 16
SPARE_FILES = 1000
# Lets Redis wait until its replica has synced the writes of a pipeline. Its reply counts as three.
CONFIRM = ("WAITAOF", 1, 1, 0)
CONFIRM_REPLIES = 3


class Replies:
    """The counter of one connection's replies. It adds errors to `errors`, by their text."""

    def __init__(self, errors: Counter[bytes]) -> None:
        self.errors = errors
        self.partial_line = b""

    def count(self, data: bytes) -> int:
        """Returns the number of replies that these bytes complete."""
        data = self.partial_line + data
        end = data.rfind(b"\n") + 1
        self.partial_line = data[end:]
        if b"-" not in data:
            return data.count(b"\n", 0, end) - data.count(b"$", 0, end)
        lines = data[:end].split(b"\r\n")[:-1]
        self.errors.update(line for line in lines if line.startswith((b"-", b"$-1")))
        return sum(line == b"$-1" or not line.startswith(b"$") for line in lines)


class Client:
    """A connection that sends its pipelines in turn, and then begins again."""

    def __init__(self, port: int, pipelines: Iterable[Sequence[Command]], errors: Counter[bytes]) -> None:
        counted = [(encode(*it), sum(CONFIRM_REPLIES if words == CONFIRM else 1 for words in it)) for it in pipelines]
        self.pipelines = itertools.cycle(counted)
        self.replies = Replies(errors)
        self.unanswered = 0
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send(self) -> None:
        request, self.unanswered = next(self.pipelines)
        self.socket.sendall(request.replace(STAMP, b"%016x" % time.monotonic_ns()))

    def receive(self) -> int:
        """Reads once, and returns the number of new replies."""
        if not (data := self.socket.recv(READ_BYTES)):
            raise Failure("a server has closed a connection of the load")
        count = self.replies.count(data)
        self.unanswered -= count
        return count


class ClosedLoop:
    """One client for each list of pipelines, spread over the ports. `stack` closes their connections."""

    def __init__(
        self, stack: contextlib.ExitStack, ports: Sequence[int], clients: Iterable[Iterable[Sequence[Command]]]
    ) -> None:
        self.errors: Counter[bytes] = Counter()
        self.selector = stack.enter_context(selectors.DefaultSelector())
        self.clients = []
        for port, pipelines in zip(itertools.cycle(ports), clients):
            client = Client(port, pipelines, self.errors)
            self.selector.register(stack.enter_context(client.socket), selectors.EVENT_READ, client)
            self.clients.append(client)

    def run(self, seconds: float, repeats: bool = True) -> int:
        """Loads the servers, and returns the number of replies, errors included. Pipelines stay in flight."""
        end = time.monotonic() + seconds
        for client in self.clients:
            if not client.unanswered:
                client.send()
        replies = 0
        while (left_s := end - time.monotonic()) > 0:
            for key, _events in self.selector.select(left_s):
                replies += key.data.receive()
                if repeats and not key.data.unanswered:
                    key.data.send()
        return replies

    def drain(self, limit_s: float) -> None:
        """Waits for the replies to the pipelines in flight, and sends no more."""
        while any(client.unanswered for client in self.clients):
            if not (ready := self.selector.select(limit_s)):
                raise Failure(f"no reply has arrived for {limit_s} s")
            for key, _events in ready:
                key.data.receive()

    def describe_errors(self) -> str:
        [(text, _times)] = self.errors.most_common(1)
        return f"{self.errors.total():,} commands have failed, most often with {text!r}"


def allow_connections(count: int) -> None:
    """Raises the limit of open files, for this process and for the servers that start later."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = count + SPARE_FILES
    if hard != resource.RLIM_INFINITY and hard < needed:
        raise Failure(f"{count} clients need {needed} open files, and the limit is {hard}; raise `ulimit -Hn`")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, needed), hard))
