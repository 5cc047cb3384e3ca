"""A database that is kept together, with clients that ask a sentinel for its primary."""

from dataclasses import replace

from ..case import Run, case, span
from ..client import Connection
from ..delays import SlowSyncs
from ..servers import Cluster, Servers
from . import mixtures

FLAGS = "--together 0"
ROWS: dict[str, tuple[str, mixtures.Load]] = {
    **{key: mixtures.ROWS[key] for key in ("get", "set", "gets", "sets", "one_set", "in_turn")},
    "bullmq": ("BullMQ", mixtures.bullmq("bull")),
}


def at_master(cluster: Cluster) -> Servers:
    """Returns the nodes with only the port that a sentinel names."""
    _host, port = Connection(cluster.ports[0]).ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
    return replace(cluster.servers(), ports=[int(port)])


@case("cc", "redis-server-8", "node:bullmq", seconds=1.0, keys=200, clients=6, rows=("gets", "set"))
def one_primary(
    run: Run,
    *,
    rounds: int = 3,
    seconds: float = 3.0,
    keys: int = 20_000,
    clients: int = 50,
    delay_ms: int = 2,
    rows: tuple[str, ...] = tuple(ROWS),
) -> None:
    """Three nodes that keep database 0 together, with clients at its primary, against Redis 8 with one replica."""
    syncs = SlowSyncs(run.stack)
    with syncs.preloaded():
        if run.before:
            other = at_master(Cluster(run.stack, run.before, 3, FLAGS))
        else:
            other = run.replicated_redis("redis-server-8")
        sides = other, at_master(run.caskade(3, FLAGS))
    syncs.delay(delay_ms)
    run.comparison("Redis with a replica")
    chosen = [row for key, row in ROWS.items() if key in rows]
    ratios = mixtures.compare(run, sides, chosen, rounds, mixtures.Sizes(keys, clients, seconds))
    queue = ratios.pop("BullMQ", None)
    if ratios and queue is not None:
        text = f"GET and SET {span(ratios.values())}, BullMQ {queue:.1f} times Redis with a replica"
        run.headlines.append((f"one primary, with {delay_ms} ms more for each sync", text))


@case("cc", "redis-server-8", seconds=2.5, keys=200, clients=6, depths=("1",))
def equal_promise(
    run: Run,
    *,
    rounds: int = 3,
    seconds: float = 3.0,
    keys: int = 20_000,
    clients: int = 50,
    delay_ms: int = 2,
    depths: tuple[str, ...] = ("1", "16"),
) -> None:
    """Three nodes, against Redis 8 whose clients wait for the sync of its replica with WAITAOF 1 1."""
    syncs = SlowSyncs(run.stack)
    with syncs.preloaded():
        redis = run.replicated_redis("redis-server-8")
        placements = {"one primary": at_master(run.caskade(3, FLAGS)), "spread": run.caskade(3).servers()}
    syncs.delay(delay_ms)
    run.comparison("Redis with WAITAOF")
    for label, servers in placements.items():
        rows = [(f"{it} SET, {label}", mixtures.pipelines(*["SET"] * int(it), redis_waits=True)) for it in depths]
        mixtures.compare(run, (redis, servers), rows, rounds, mixtures.Sizes(keys, clients, seconds))
