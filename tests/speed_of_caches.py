#!/usr/bin/env python3
"""Measures the costs of limits on databases, with one node on loopback. Needs redis-cli and redis-benchmark.

    tests/speed_of_caches.py churn target/release/caskd             # disk, memory, backups and history of a cache
    tests/speed_of_caches.py instructions OLD/caskd NEW/caskd       # SET and GET without a limit; needs valgrind
"""

import argparse
import contextlib
import json
import re
import tempfile
import time
from pathlib import Path

import speed
from speed_cluster import Cluster, Pipeline, error_in

REQUESTS = 40_000
KEYS = 2_000
DEPTH = 100


def instructions(stack: contextlib.ExitStack, caskd: Path) -> None:
    """Prints the instructions of the whole process for each request: the least of five runs."""
    folder, port = Path(stack.enter_context(tempfile.TemporaryDirectory())), speed.free_port()
    tool = f"valgrind --tool=callgrind --fair-sched=yes --instr-atstart=no --callgrind-out-file={folder}/counts"
    flags = f"--data-dir data --listen 127.0.0.1:{port} --peer-listen 127.0.0.1:{speed.free_port()}"
    flags += " --http-listen 127.0.0.1:0 --sync never --lease-ms 60000 --request-timeout-ms 60000"
    pid = speed.start(stack, [*tool.split(), caskd.resolve(), *flags.split()])
    speed.wait_for("0", "redis-cli", "-p", port, "llen", "none")
    client = Pipeline(port)
    speed.run("callgrind_control", "--instr=on", pid, check=True)

    def count(name: str, *rest: str) -> float:
        speed.run("callgrind_control", "--zero", pid, check=True)
        for first in range(0, REQUESTS, DEPTH):
            commands = ((name, f"key:{(first + at) % KEYS}", *rest) for at in range(DEPTH))
            if error := error_in(client.ask_all(*commands)):
                raise error
        speed.run("callgrind_control", "--dump", pid, check=True)
        newest = max(folder.glob("counts.*"), key=lambda path: int(path.suffix[1:]))
        return int(re.findall(r"^totals: (\d+)", newest.read_text(), re.MULTILINE)[0]) / REQUESTS

    for command in (("SET", "x" * 64), ("GET",)):
        print(f"| {caskd} | {command[0]} | {min(count(*command) for _ in range(5)):.0f} |", flush=True)


def churn(stack: contextlib.ExitStack, caskd: Path) -> None:
    """Writes ever new keys into a cache of 16 MiB, beside 100 MB that do not change. Prints a row each step."""
    cluster = Cluster(stack, caskd, 1, f"--sync never {ARGS.flags}")
    client, backup = Pipeline(cluster.ports[0]), f"backup create {cluster.folder}/backup --rate full --json"

    def write(database: int, keys: int, value_bytes: int) -> None:
        load = f"-q -t set -r 2000000000 -c 4 -P {DEPTH} --dbnum {database} -n {keys} -d {value_bytes}"
        speed.run("redis-benchmark", "-p", cluster.ports[0], *load.split(), check=True)

    write(0, 20_000, 5000)
    cluster.caskctl("database limit 1 16M --policy allkeys-lru")
    cluster.caskctl(backup)
    print("| seconds | evicted | disk, MiB | memory, MiB | tombstones | history, seconds | next backup, MiB |")
    began = time.monotonic()
    for _ in range(ARGS.steps):
        write(1, ARGS.keys, 1000)
        info = {name: int(value) for name, value in re.findall(r"(\w+):(\d+)\r", client.ask("INFO").decode())}
        row = f"| {time.monotonic() - began:.0f} | {info['evicted_keys']} | {info['caskade_disk_bytes'] >> 20} "
        row += f"| {info['used_memory'] >> 20} | {info['caskade_tombstones']} "
        history = client.ask("CASK.HISTORY", "KEY", "started")
        since_ms = None if error_in(history) else json.loads(history)["complete_since_ms"]
        row += f"| {time.time() - since_ms / 1000 if since_ms else 0:.0f} "
        print(f"{row}| {json.loads(cluster.caskctl(backup))['copied_bytes'] >> 20} |", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("case", choices=["churn", "instructions"])
    parser.add_argument("caskd", type=Path, nargs="+", help="programs to measure; churn needs caskctl beside them")
    parser.add_argument("--steps", type=int, default=8, help="rows of churn")
    parser.add_argument("--keys", type=int, default=200_000, help="keys that each step writes")
    parser.add_argument("--flags", default="", help="further flags of the node for churn")
    ARGS = parser.parse_args()
    for program in ARGS.caskd:
        with contextlib.ExitStack() as servers_and_folders:
            (churn if ARGS.case == "churn" else instructions)(servers_and_folders, program)
