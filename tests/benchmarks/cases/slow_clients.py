"""Clients that are slow, stop midway or ask for much at once, beside a bystander with ordinary requests."""

import contextlib
import os
import socket
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from ..case import PLACEMENTS, Run, case
from ..client import Command, Connection, ReplyError, encode
from ..closed_loop import allow_connections
from ..processes import Failure
from ..servers import Servers, start_peer
from .small_memory import FORK, MIB, at_once, errors_of, sample

SAMPLE_S = 0.02
# A steady client moves its bytes in so many steps, with this pause.
STEPS = 60
STEP_S = 0.1
ORDINARY: list[list[Command]] = [
    [["GET", f"bystander:{number}"] for number in range(100)],
    [["MULTI"], *(["INCR", f"bystander:count:{number}"] for number in range(60)), ["EXEC"]],
    [["SET", "bystander:value", b"v" * 30_000]],
]

# Returns the errors of clients that have done no harm. The connections in the list stay open for the measurement.
Work = Callable[[list[int], list[Connection]], list[str]]


class Load(NamedTuple):
    label: str
    work: Work
    limit_mib: int = 256
    # The flags of each cluster, by its number of nodes.
    clusters: tuple[tuple[int, str], ...] = ((1, ""),)


def socket_bytes(port: int) -> int:
    """Returns the bytes in the kernel's queues of a server's connections."""
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    return sum(int(queue, 16) for row in rows if row[1] == f"0100007F:{port:04X}" for queue in row[4].split(":"))


def stand_by(port: int, longest_s: Any, errors: Any) -> None:
    parent, connection = os.getppid(), Connection(port)
    while os.getppid() == parent:
        for commands in ORDINARY:
            began = time.monotonic()
            if failed := errors_of(connection, commands):
                errors.put(f"the bystander got {failed[0]}")
                return
            longest_s.value = max(longest_s.value, time.monotonic() - began)
            time.sleep(0.02)


def ordinary(port: int) -> list[str]:
    return [error for commands in ORDINARY for error in errors_of(Connection(port), commands)]


def steady_uploads(count: int, size: int) -> Work:
    """Returns uploads that end only after another client has had its replies."""

    def work(ports: list[int], kept: list[Connection]) -> list[str]:
        kept += [Connection(ports[0]) for _ in range(count)]
        request = encode(["SET", "upload", b"v" * size])
        step = len(request) // STEPS + 1
        with ThreadPoolExecutor() as threads:
            for begin in range(0, len(request), step):
                if begin == STEPS // 2 * step:
                    beside = threads.submit(ordinary, ports[0])
                errors = beside.result() if begin + step >= len(request) else []
                list(threads.map(lambda it, at=begin: it.socket.sendall(request[at : at + step]), kept))
                time.sleep(STEP_S)
        return errors + [str(reply) for upload in kept if (reply := upload.read()) != b"OK"]

    return work


def stopping(commands: Sequence[Command], count: int = 80) -> Work:
    """Returns clients that send all but the end of some commands, and read nothing."""

    def work(ports: list[int], kept: list[Connection]) -> list[str]:
        allow_connections(count)
        kept += [Connection(ports[0]) for _ in range(count)]
        for connection in kept:
            connection.socket.sendall(encode(*commands)[:-10])
        time.sleep(STEPS * STEP_S / 2)
        return ordinary(ports[0]) + errors_of(Connection(ports[0]), [["SET", "large", b"v" * 5 * MIB]])

    return work


def unread_replies(ports: list[int], kept: list[Connection]) -> list[str]:
    Connection(ports[0]).ask("SET", "value", b"v" * 2 * MIB)
    return stopping([["GET", "value"]] * 5, 200)(ports, kept)


def unread_small_replies(count: int) -> Work:
    def work(ports: list[int], kept: list[Connection]) -> list[str]:
        # Other nodes have some of them.
        for number in range(8):
            Connection(ports[0]).ask("SET", number, b"v" * 20_000)
        return stopping([["GET", number % 8] for number in range(200)], count)(ports, kept)

    return work


def stopped_uploads(ports: list[int], kept: list[Connection]) -> list[str]:
    """Lets clients stop within values that do not fit together, and then writes a moderate one."""
    kept += [Connection(ports[0]) for _ in range(20)]
    request = encode(["SET", "upload", b"v" * 8 * MIB])[:-MIB]
    with ThreadPoolExecutor(len(kept)) as threads:
        uploads = [threads.submit(connection.socket.sendall, request) for connection in kept]
        time.sleep(1)
        errors = errors_of(Connection(ports[0]), [["SET", "moderate", b"v" * MIB]])
        errors += ["a moderate value has waited for all uploads"] * all(upload.done() for upload in uploads)
        for connection in kept:
            with contextlib.suppress(OSError):
                connection.socket.shutdown(socket.SHUT_RDWR)
    return errors


def repeated_upload(ports: list[int], _kept: list[Connection]) -> list[str]:
    errors: list[str] = []
    for _ in range(3):
        errors += errors_of(Connection(ports[0]), [["SET", "upload", b"v" * 30 * MIB]])
        # The node measures its memory without that request.
        time.sleep(STEPS * STEP_S / 2)
    return errors


def transaction(writes: int, size: int) -> list[Command]:
    return [["MULTI"], *(["SET", number, b"v" * size] for number in range(writes)), ["EXEC"]]


def all_at_once(pipelines: Callable[[], list[list[Command]]], stored: Callable[[], list[Command]] = list) -> Work:
    """Returns clients that all send their pipelines at one time, after the `stored` commands."""

    def work(ports: list[int], _kept: list[Connection]) -> list[str]:
        errors = [error for command in stored() for error in errors_of(Connection(ports[0]), [command])]
        return errors + list(at_once(ports, pipelines()))

    return work


def values() -> list[Command]:
    return [["SET", number, b"v" * 100_000] for number in range(700)]


def long_names() -> list[Command]:
    return [["SET", b"%d:" % number + b"n" * 60_000, 1] for number in range(1000)]


CLUSTERS = ((1, ""), *((3, flags) for flags in PLACEMENTS.values()))
LOADS = {
    "steady_upload": Load("a steady upload of 20 MB", steady_uploads(1, 20_000_000)),
    "steady_uploads": Load("three steady uploads of 40 MB", steady_uploads(3, 40_000_000), 1024),
    "stopped_values": Load("80 clients stop within 250 KB", stopping([["SET", "key", b"v" * 250_000]])),
    "stopped_transactions": Load("80 clients stop within a MULTI of 500", stopping(transaction(500, 200))),
    "stopped_crowd": Load("3,000 clients stop within a MULTI of 30 KB", stopping(transaction(60, 500), 3000)),
    "stopped_uploads": Load("20 clients stop within 8 MiB", stopped_uploads),
    "repeated_upload": Load("three SET of 30 MiB, with pauses", repeated_upload),
    "unread_replies": Load("200 clients do not read 8 MiB each", unread_replies),
    "unread_small_replies": Load("600 clients do not read 200 values of 20 KB", unread_small_replies(600)),
    "unread_crowd": Load("2,000 clients do not read them", unread_small_replies(2000), clusters=CLUSTERS),
    "long_transactions": Load("six MULTI of 55,000 SET", all_at_once(lambda: [transaction(55_000, 10)] * 6)),
    "repeated_names": Load(
        "8 MGET name one value of 100 KB 700 times",
        all_at_once(lambda: [[["MGET", *[0] * 700]]] * 8, lambda: values()[:1]),
        clusters=CLUSTERS,
    ),
    "distinct_names": Load(
        "8 MGET of 500 values of 100 KB",
        all_at_once(lambda: [[["MGET", *range(500)]]] * 8, values),
        clusters=CLUSTERS,
    ),
    "long_names": Load(
        "8 SCAN over names of 60 KB",
        all_at_once(lambda: [[["SCAN", 0, "COUNT", 1000]] * 3] * 8, long_names),
        clusters=CLUSTERS,
    ),
}


def measure(run: Run, load: Load, where: str, servers: Servers) -> list[str]:
    """Prints the row of a load, and returns its faults."""
    peak_bytes, longest_s, errors = FORK.Value("q", 0), FORK.Value("d", 0), FORK.SimpleQueue()
    sampled = (servers.pids, peak_bytes, lambda place: socket_bytes(servers.ports[place]), SAMPLE_S)
    for target, args in ((sample, sampled), (stand_by, (servers.ports[0], longest_s, errors))):
        process = FORK.Process(target=target, args=args, daemon=True)
        process.start()
        run.stack.callback(process.kill)
    kept: list[Connection] = []
    try:
        faults = load.work(servers.ports, kept)
    except (ReplyError, OSError) as error:
        faults = [str(error)]
    # A node measures its memory again, and the bystander writes.
    time.sleep(0.5)
    faults += [] if errors.empty() else [errors.get()]
    peak = f"{peak_bytes.value >> 20} MiB"
    run.row(load.label, where, f"{load.limit_mib} MiB", peak, f"{longest_s.value:.2f} s", "yes" if faults else "no")
    run.stack.close()
    return faults[:3] + [f"the server has {peak}"] * (peak_bytes.value > load.limit_mib * MIB)


def beside_redis(run: Run, loads: Sequence[Load], peer: str) -> list[str]:
    """Prints the table of some loads, and returns the faults of the nodes."""
    run.table("load", "server", "limit", "peak with sockets", "longest wait of a bystander", "errors", labels=2)
    failures = []
    for load in loads:
        if peer != "none":
            flags = f"--maxmemory {load.limit_mib}mb --maxmemory-clients 25% --appendonly no"
            redis = start_peer(run.stack, peer, "--save", "", *flags.split())
            run.peers.add(redis.name)
            measure(run, load, redis.name, redis)
        for nodes, flags in load.clusters:
            where = "one node" if nodes == 1 else f"three nodes, {'together' if flags else 'spread'}"
            servers = run.caskade(nodes, f"--memory-limit {load.limit_mib}M {flags}").servers()
            failures += [f"{load.label}, {where}: {fault}" for fault in measure(run, load, where, servers)]
    return failures


@case(loads=("stopped_values",))
def slow_clients(run: Run, *, loads: tuple[str, ...] = tuple(LOADS), peer: str = "redis-server") -> None:
    """Slow and large clients within `memory_limit`. Fails on a node beyond that, or on an error of another client."""
    if failures := beside_redis(run, [LOADS[name] for name in loads], peer):
        raise Failure("\n".join(failures))
