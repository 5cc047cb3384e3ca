"""The costs of limits on databases, with one node."""

import json
import re
import time
from functools import partial

from ..case import Run, case
from ..client import Connection, ReplyError
from ..load import VALUE, measure
from ..servers import Callgrind

KEYS = 2_000
DEPTH = 100


@case("valgrind")
def instructions(run: Run, *, rounds: int = 5) -> None:
    """The instructions of the whole process for a pipelined SET and GET without a limit: the least of the rounds."""
    requests = range(0, run.requests(40_000), DEPTH)

    def send(client: Connection, name: str, *rest: str) -> None:
        for first in requests:
            client.ask_all(*((name, f"key:{(first + at) % KEYS}", *rest) for at in range(DEPTH)))

    run.table("build", "command", "instructions", labels=2)
    for caskd in filter(None, (run.before, run.caskd)):
        counter = Callgrind(run.stack, caskd)
        for command in (("SET", VALUE), ("GET",)):
            least = min(counter.count(partial(send, counter.node.connect(), *command)) for _ in range(rounds))
            run.row(caskd, command[0], f"{least / len(requests) / DEPTH:,.0f}")
        run.stack.close()


def history_s(client: Connection) -> float:
    """Returns the seconds for which the history is complete."""
    try:
        since_ms = json.loads(client.ask("CASK.HISTORY", "KEY", "started"))["complete_since_ms"]
    except ReplyError:
        return 0
    return time.time() - since_ms / 1000 if since_ms else 0


@case("redis-benchmark", steps=2, keys=20_000, other_mb=5)
def churn(run: Run, *, steps: int = 5, keys: int = 150_000, other_mb: int = 100) -> None:
    """Each step writes new keys of 1,000 bytes into a cache of 16 MiB, beside other keys that do not change."""
    cluster = run.caskade(1, "--sync never --tombstone-keep-s 0 --history-keep-s 3600 --history-bytes 256M")
    node = cluster.servers()
    client = node.connect()
    backup = f"backup create {cluster.folder}/backup --rate full --json"

    def write(database: int, count: int, value_bytes: int) -> None:
        flags = f"-c 4 -P {DEPTH} --dbnum {database} -d {value_bytes}"
        measure(node, count, "-t", "SET", numbers=2_000_000_000, flags=flags)

    write(0, other_mb * 200, 5000)
    cluster.caskctl("database limit 1 16M --policy allkeys-lru")
    cluster.caskctl(backup)
    run.table("time", "evicted keys", "data files", "memory", "tombstones", "history", "next backup", labels=0)
    began = time.monotonic()
    for _ in range(steps):
        write(1, keys, 1000)
        info = {name: int(value) for name, value in re.findall(r"(\w+):(\d+)\r", client.ask("INFO").decode())}
        run.row(
            f"{time.monotonic() - began:.0f} s",
            f"{info['evicted_keys']:,}",
            f"{info['caskade_disk_bytes'] >> 20} MiB",
            f"{info['used_memory'] >> 20} MiB",
            f"{info['caskade_tombstones']:,}",
            f"{history_s(client):.0f} s",
            f"{json.loads(cluster.caskctl(backup))['copied_bytes'] >> 20} MiB",
        )
