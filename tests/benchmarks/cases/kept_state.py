"""Clients that leave much state between their requests, or bytes in their sockets, beside a bystander."""

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor

from ..case import Run, case
from ..client import Command, Connection
from ..processes import Failure
from ..servers import Cluster
from .slow_clients import Load, Work, beside_redis
from .small_memory import MIB, errors_of

RLIMIT_MIB = 200


def until_refused(port: int, commands: Iterable[Command]) -> Connection:
    connection = Connection(port)
    any(errors_of(connection, [command]) for command in commands)
    return connection


def greedy(commands: Callable[[int], Iterable[Command]], modest: Command, clients: int = 8) -> Work:
    """Returns the load of clients that take all they get. Another client then sends a modest command."""

    def work(ports: list[int], kept: list[Connection]) -> list[str]:
        port = ports[0]
        kept += [until_refused(port, commands(client)) for client in range(clients)]
        return errors_of(Connection(port), [modest])

    return work


def long_names(client: int, count: int, length: int = 60_000) -> Iterable[bytes]:
    return (b"%d:%d:" % (client, number) + b"n" * length for number in range(count))


def tracked_keys(_client: int) -> Iterable[Command]:
    yield ["CLIENT", "TRACKING", "ON"]
    for batch in range(600):
        yield ["MGET", *(f"{{{batch}}}:{number}" for number in range(1000))]


def watched_keys(client: int) -> Iterable[Command]:
    return (["WATCH", name] for name in long_names(client, 900))


def subscriptions(client: int) -> Iterable[Command]:
    return (["SUBSCRIBE", name] for name in long_names(client, 900))


def prefixes(client: int) -> Iterable[Command]:
    return (["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", name] for name in long_names(client, 54, MIB))


def loaded_scripts(client: int) -> Iterable[Command]:
    return (["SCRIPT", "LOAD", b"--" + name] for name in long_names(client, 5000))


def client_names(_client: int) -> Iterable[Command]:
    return [["CLIENT", "SETNAME", b"n" * 16 * MIB]]


def short_scripts(ports: list[int], _kept: list[Connection]) -> list[str]:
    port = ports[0]
    connection = Connection(port)
    batches = ([["EVAL", f"return {batch}{number:03}", 0] for number in range(1000)] for batch in range(600))
    return [error for batch in batches for error in errors_of(connection, batch)]


def listeners(port: int, commands: Iterable[Command]) -> list[Connection]:
    return [until_refused(port, [command]) for command in commands]


def deaf_monitors(ports: list[int], kept: list[Connection]) -> list[str]:
    port = ports[0]
    kept += listeners(port, [["MONITOR"]] * 16)
    connection = Connection(port)
    return [error for _ in range(5000) for error in errors_of(connection, [["EXISTS", *[b"k" * 500] * 8]])]


def deaf_beside_prompt(ports: list[int], kept: list[Connection]) -> list[str]:
    port = ports[0]
    kept += listeners(port, (["SUBSCRIBE", number] for number in range(12)))
    prompt, publisher = listeners(port, [["SUBSCRIBE", "prompt"]] * 3), Connection(port)
    text = b"m" * 6_000_000
    with ThreadPoolExecutor(len(prompt)) as threads:
        for number in range(12):
            publisher.ask("PUBLISH", number, text)
            publisher.ask_all(*[["PUBLISH", "prompt", text]] * 2)
            for _ in range(2):
                if list(threads.map(Connection.read, prompt)) != [[b"message", b"prompt", text]] * len(prompt):
                    return ["a prompt reader has lost a message"]
    return []


def full_sockets(ports: list[int], kept: list[Connection]) -> list[str]:
    port = ports[0]
    kept += listeners(port, [["SUBSCRIBE", "news"]] * 100)
    publisher = Connection(port)
    return [error for _ in range(100) for error in errors_of(publisher, [["PUBLISH", "news", b"m" * 50_000]])]


LOADS: dict[str, tuple[str, Work]] = {
    "tracked_keys": ("a client tracks 600,000 keys", greedy(tracked_keys, ["CLIENT", "TRACKING", "ON"], 1)),
    "prefixes": ("8 clients track prefixes of 54 MiB each", greedy(prefixes, ["CLIENT", "TRACKING", "ON", "BCAST"])),
    "watched_keys": ("8 clients watch keys of 54 MB each", greedy(watched_keys, ["WATCH", "key"])),
    "subscriptions": ("8 clients subscribe to names of 54 MB each", greedy(subscriptions, ["SUBSCRIBE", "news"])),
    "loaded_scripts": ("SCRIPT LOAD of 300 MB", greedy(loaded_scripts, ["EVAL", "return 1", 0], 1)),
    "short_scripts": ("EVAL of 600,000 different scripts", short_scripts),
    "client_names": ("8 clients set a name of 16 MiB", greedy(client_names, ["CLIENT", "SETNAME", "name"])),
    "deaf_monitors": ("16 monitors do not read", deaf_monitors),
    "deaf_beside_prompt": ("12 subscribers do not read 6 MB each, and 3 others read", deaf_beside_prompt),
    "full_sockets": ("100 subscribers do not read 5 MB", full_sockets),
}


def fill_within_rlimit(run: Run) -> list[str]:
    """Writes short keys on as many threads as a large machine has, until the node refuses them."""
    under = ["prlimit", f"--data={RLIMIT_MIB * MIB}"]
    cluster = Cluster(run.stack, run.caskd, 1, f"--sync never --worker-threads 16 {run.flags}", under=under)
    connections = [Connection(cluster.ports[0]) for _ in range(16)]
    errors: list[str] = []
    batch = 0
    while not errors:
        batch += 1
        writes = [["MSET", *(f"{{{batch}}}{number // 2}" for number in range(2000))]]
        errors = errors_of(connections[batch % len(connections)], writes)
    run.note(f"With an `RLIMIT_DATA` of {RLIMIT_MIB} MiB, a node takes {batch - 1:,} thousand short keys.")
    return [error for error in errors if "OOM" not in error] + errors_of(connections[0], [["DEL", "{1}0"]])


@case("prlimit", loads=("watched_keys", "full_sockets"))
def kept_state(run: Run, *, loads: tuple[str, ...] = (*LOADS, "rlimit"), peer: str = "redis-server") -> None:
    """State between requests within 256 MiB. Fails on a node beyond that, or on an error of a harmless client."""
    failures = beside_redis(run, [Load(*LOADS[name]) for name in loads if name != "rlimit"], peer)
    if "rlimit" in loads:
        failures += [f"under an rlimit: {fault}" for fault in fill_within_rlimit(run)]
    if failures:
        raise Failure("\n".join(failures))
