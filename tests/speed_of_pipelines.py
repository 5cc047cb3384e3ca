#!/usr/bin/env python3
"""Measures the price of ordered pipelines and of repeated writes, for docs/performance.md.

Loads all sides in turn as tests/speed.py does, and prints medians of the servers' processor time for a request and
of the throughput. `one` needs redis-server-8 and valkey-server in PATH. Servers are on loopback.
Example: tests/speed_of_pipelines.py --caskd target/release/caskd --former old/caskd moved scattered
"""

import argparse
import contextlib
from pathlib import Path

import speed
from speed_cluster import Cluster


def one(stack: contextlib.ExitStack) -> None:
    """One node against the faster of Redis 8 and Valkey."""
    sides = [speed.peer(stack, 1, program) for program in ("redis-server-8", "valkey-server")]
    sides.append(Cluster(stack, ARGS.caskd, 1, ARGS.flags).servers())
    for servers in sides:
        speed.fill(servers)
    speed.sets_and_gets(sides, {16: 800_000})


def both_builds(stack: contextlib.ExitStack, redirect: str) -> list[speed.Servers]:
    if not ARGS.former:
        raise SystemExit("this case compares two builds; name the other with --former")
    builds = (ARGS.former, f"--redirect {redirect}"), (ARGS.caskd, f"--redirect {redirect} {ARGS.flags}")
    return [Cluster(stack, caskd, 3, flags).servers(routed=redirect == "moved") for caskd, flags in builds]


def moved(stack: contextlib.ExitStack) -> None:
    """Three nodes with `redirect = moved` and a cluster client, against the former build."""
    # With --cluster, redis-benchmark measures in steps of 250 ms, so each load runs for some seconds.
    speed.sets_and_gets(both_builds(stack, "moved"), {16: 400_000}, gets_per_set=5)


def scattered(stack: contextlib.ExitStack) -> None:
    """Pipelines of scattered keys through one node of three, against the former build."""
    speed.sets_and_gets(both_builds(stack, "proxy"), {16: 200_000})


def foreign_tag(cluster: Cluster) -> str:
    """Returns a hash tag of which the first node has no copy, so that it forwards each write, and does no more."""
    for tag in (f"{{{number}}}" for number in range(100)):
        # `key where` fails for a key that does not exist.
        speed.run("redis-cli", "-p", cluster.ports[0], "set", tag, 1, check=True)
        if f":{cluster.ports[0]}" not in cluster.caskctl(f"key where {tag}"):
            return tag
    raise SystemExit("the first node has a copy of each of 100 keys")


def repeated(stack: contextlib.ExitStack) -> None:
    """SETs that a node of three forwards: `repeat_writes = true` against `false`."""
    pair = [Cluster(stack, ARGS.caskd, 3, f"--repeat-writes={value} {ARGS.flags}") for value in ("false", "true")]
    keys = [f"{foreign_tag(cluster)}:__rand_int__" for cluster in pair]
    loads = [(cluster.servers(), ["-r", speed.KEYS, "SET", key, speed.VALUE]) for cluster, key in zip(pair, keys)]
    requests, rounds = round(50_000 * ARGS.scale), []
    for _ in range(ARGS.rounds):
        rounds.append([figure for servers, load in loads for figure in speed.measure(servers, requests, load)])
    speed.print_row("all forwarded, to one partition", rounds)
    load = ["-t", "SET", "-d", len(speed.VALUE), "-r", speed.KEYS]
    speed.compare("scattered keys, two thirds forwarded", [cluster.servers() for cluster in pair], 50_000, *load)


if __name__ == "__main__":
    cases = {case.__name__: case for case in (one, moved, scattered, repeated)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="+", choices=cases)
    parser.add_argument("--caskd", type=Path, default=Path("target/release/caskd"), help="caskctl is beside it")
    parser.add_argument("--flags", default="", help="more flags for that caskd")
    parser.add_argument("--former", type=Path, help="of moved and scattered: another build of caskd")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scale", type=float, default=1, help="factor for the number of requests in a round")
    parser.set_defaults(before=None, scale=1)
    ARGS = speed.ARGS = parser.parse_args()
    for name in ARGS.cases:
        print(f"\n{cases[name].__doc__}\n\n| | peer | caskd | CPU | throughput |\n|---|--:|--:|--:|--:|")
        with contextlib.ExitStack() as servers_and_folders:
            cases[name](servers_and_folders)
