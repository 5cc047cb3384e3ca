"""The price of ordered pipelines and of repeated writes, on three nodes."""

from dataclasses import replace

from ..case import Run, case
from ..load import RAND, VALUE
from .strings import KEYS, sets_and_gets


@case("redis-benchmark")
def scattered(run: Run, *, rounds: int = 3, keys: int = KEYS) -> None:
    """Ordered pipelines of scattered keys through one node of three, against `ordered_pipelines = false`."""
    if run.before:
        other = replace(run.peer(nodes=3), routed=False)
    else:
        other = run.caskade(3, "--ordered-pipelines=false").servers()
    sides = other, run.caskade(3).servers()
    run.comparison("order by key", "full order")
    sets_and_gets(run, sides, rounds, keys, {16: (50_000, 150_000)})


@case("redis-benchmark", "redis-server")
def moved(run: Run, *, rounds: int = 3, keys: int = KEYS) -> None:
    """Three nodes with `redirect = cluster` and a cluster client, against Redis Cluster."""
    flags = "--redirect cluster"
    sides = run.peer(nodes=3, flags=flags), run.caskade(3, flags).servers(routed=True)
    run.comparison("Redis Cluster")
    sets_and_gets(run, sides, rounds, keys, {16: (400_000, 2_000_000)})


@case("redis-benchmark")
def repeated(run: Run, *, rounds: int = 3, keys: int = KEYS) -> None:
    """SETs that a node of three forwards: `repeat_writes = true` against `false`."""
    clusters = [run.caskade(3, f"--repeat-writes={value}") for value in ("false", "true")]
    # A node without a copy forwards each write, and does no more.
    sides = [cluster.servers(entry=cluster.stranger_to("tag")) for cluster in clusters]
    run.table("", "`repeat_writes = false`", "default", "CPU", "throughput")
    for label, key in {"all forwarded, to one partition": "{tag}", "scattered, two thirds forwarded": "key"}.items():
        run.compare(f"SET, {label}", sides, rounds, 15_000, "SET", f"{key}:{RAND}", VALUE, numbers=keys)
