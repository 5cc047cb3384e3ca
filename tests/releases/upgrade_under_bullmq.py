#!/usr/bin/env python3
"""Upgrades three nodes one by one under BullMQ, and exits with 0 only if each acknowledged job was done.

Jobs must complete in each mix of builds, and after all nodes use the peer protocol of the new programs.
Needs redis-cli, and bullmq in NODE_PATH. Servers are on loopback. Example:

    bash tests/releases/run build 4eb06182
    tests/releases/upgrade_under_bullmq.py target/releases/old-4eb06182 target/release
"""

import argparse
import contextlib
import json
import signal
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.client import Connection
from benchmarks.load import CLIENTS, Jobs
from benchmarks.processes import RUN_S_MAX, wait_until
from benchmarks.servers import Cluster


def protocols(cluster: Cluster) -> list[int]:
    return [json.loads(Connection(port).ask("CASK.STATUS"))["protocol"] for port in cluster.ports]


def work(cluster: Cluster, jobs: Jobs, stage: str) -> None:
    wanted = jobs.counts()[0] + ARGS.jobs
    wait_until(f"{ARGS.jobs} more jobs ({stage})", lambda: jobs.counts()[0] >= wanted)
    print(f"{stage}: protocols {protocols(cluster)}, {jobs.counts()[0]} jobs so far", flush=True)


def upgrade(stack: contextlib.ExitStack) -> int:
    # A node that founds a cluster uses the highest protocol of its build.
    [newest] = protocols(Cluster(stack, ARGS.new / "caskd", 1))
    stack.close()
    cluster = Cluster(stack, ARGS.old / "caskd", 3)
    jobs = Jobs(stack, "node", CLIENTS / "load/bullmq_ledger.js", *cluster.ports)
    work(cluster, jobs, "all nodes are old")
    cluster.caskd = ARGS.new / "caskd"
    # The founder coordinates, and so is last, as `caskctl upgrade check` advises.
    for node in (2, 1, 0):
        code = cluster.stop(node, signal.SIGKILL if ARGS.kill else signal.SIGTERM)
        if code != (-signal.SIGKILL if ARGS.kill else 0):
            raise SystemExit(f"node {node} has ended with the code {code}")
        cluster.start(node)
        cluster.wait_until_healthy()
        work(cluster, jobs, f"node {node} is new")
    wait_until(f"all nodes use protocol {newest}", lambda: set(protocols(cluster)) == {newest})
    work(cluster, jobs, "the upgrade is complete")
    print(jobs.process.communicate(timeout=RUN_S_MAX)[0].decode(), end="")
    return jobs.process.returncode


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", type=Path, help="folder with caskd and caskctl")
    parser.add_argument("new", type=Path, help="folder with caskd and caskctl")
    parser.add_argument("--jobs", type=int, default=200, help="jobs that must complete in each stage")
    parser.add_argument("--kill", action="store_true", help="end the old nodes with SIGKILL")
    ARGS = parser.parse_args()
    with contextlib.ExitStack() as servers_and_folders:
        sys.exit(upgrade(servers_and_folders))
