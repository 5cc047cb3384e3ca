"""A client for RESP2."""

import socket
from collections.abc import Sequence
from typing import Any

REPLY_S_MAX = 180

Command = Sequence[object]


class ReplyError(RuntimeError):
    """An error that a server has replied."""


def encode(*commands: Command) -> bytes:
    parts = []
    for words in commands:
        texts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        parts += [b"*%d\r\n" % len(texts), *(b"$%d\r\n%s\r\n" % (len(text), text) for text in texts)]
    return b"".join(parts)


def error_in(reply: Any) -> ReplyError | None:
    """Returns the first error in a reply, at any depth."""
    if isinstance(reply, list):
        return next(filter(None, map(error_in, reply)), None)
    return reply if isinstance(reply, ReplyError) else None


class Connection:
    """A connection to a server on loopback."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=REPLY_S_MAX)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def send(self, *commands: Command) -> None:
        self.socket.sendall(encode(*commands))

    def read(self) -> Any:
        """Returns the next reply. An error is a value here."""
        line = self.replies.readline()
        kind, text = line[:1], line[1:-2]
        if not line:
            raise ConnectionResetError("the server has closed the connection")
        if kind == b"-":
            return ReplyError(f"the server replied {text!r}")
        if kind in b"*$" and text == b"-1":
            return None
        if kind == b"*":
            return [self.read() for _ in range(int(text))]
        if kind == b"$":
            return self.replies.read(int(text) + 2)[:-2]
        return int(text) if kind == b":" else text

    def ask_all(self, *commands: Command) -> list[Any]:
        """Sends a pipeline in one packet. Returns its replies, or raises its first error after the last reply."""
        self.send(*commands)
        replies = [self.read() for _ in commands]
        if error := error_in(replies):
            raise error
        return replies

    def ask(self, *words: object) -> Any:
        return self.ask_all(words)[0]
