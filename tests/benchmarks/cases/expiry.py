"""Keys that expire while no client reads them, beside Redis."""

import os
import re
import signal
import time
from pathlib import Path

from ..case import Run, case
from ..client import Connection
from ..load import pipe
from ..processes import wait_until
from ..servers import Servers

TTL_MS = 1_000
WEEK_S = 7 * 24 * 3600
DEPTH = 500
# The seconds' worth of new keys that a node may hold.
HELD_S_MAX = 5


def limit_rate(servers: Servers, keys_per_s: int, seconds: float) -> tuple[float, int]:
    """Writes new keys with a short TTL. Returns the rate that was reached, and the highest number of keys."""
    client = servers.connect()
    began = time.monotonic()
    written = 0
    most = 0
    while (elapsed_s := time.monotonic() - began) < seconds:
        time.sleep(max(0.0, written / keys_per_s - elapsed_s))
        client.ask_all(*(("SET", f"limit:{written + at}", 1, "PX", TTL_MS) for at in range(DEPTH)))
        written += DEPTH
        if written % (10 * DEPTH) == 0:
            most = max(most, client.ask("DBSIZE"))
    return written / (time.monotonic() - began), most


def drain(servers: Servers, keys: int, tag: str) -> tuple[float, float]:
    """Lets keys expire at one moment. Returns the keys removed in a second, and a writer's longest wait in ms."""
    client = servers.connect()
    client.ask("SET", "bystander", 1)
    lasting = client.ask("DBSIZE")
    # The time of a first load tells when the second one, which sets the moment, will have ended.
    began = time.monotonic()
    pipe([servers], (("SET", f"{tag}{number}", 1) for number in range(keys)))
    lead_s = 2 * (time.monotonic() - began)
    due = time.monotonic() + lead_s
    due_ms = now_ms(client) + round(lead_s * 1000)
    pipe([servers], (("PEXPIREAT", f"{tag}{number}", due_ms) for number in range(keys)))
    time.sleep(max(0.0, due - time.monotonic()))
    waits_s: list[float] = []

    def is_drained() -> bool:
        for _ in range(10):
            sent = time.monotonic()
            client.ask("SET", f"{tag}bystander", 1)
            waits_s.append(time.monotonic() - sent)
        return bool(client.ask("DBSIZE") <= lasting + 1)

    wait_until("the keys have expired", is_drained, limit_s=600)
    return keys / (time.monotonic() - due), 1000 * max(waits_s)


def now_ms(client: Connection) -> int:
    seconds, microseconds = map(int, client.ask("TIME"))
    return seconds * 1000 + microseconds // 1000


def read_bytes(pid: int) -> int:
    return int(re.findall(r"read_bytes: (\d+)", Path(f"/proc/{pid}/io").read_text())[0])


def idle_reads(run: Run, values: int, seconds: float) -> float:
    """Returns the bytes a second that an idle node reads beside cold values with a long TTL."""
    cluster = run.caskade(1, "--scrub-bytes-per-s 0")
    pipe([cluster.servers()], (("SET", f"cold:{n}", "x" * 1_000_000, "EX", WEEK_S) for n in range(values)))
    cluster.stop(0, signal.SIGTERM)
    cluster.start(0)
    pid = cluster.processes[0].pid
    for path in cluster.folder.glob("0/store/*.data"):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    before = read_bytes(pid)
    time.sleep(seconds)
    return (read_bytes(pid) - before) / seconds


@case("redis-server", limiter_s=2, due_keys=5_000, cold_values=10, idle_s=1)
def expiry(
    run: Run,
    *,
    new_keys_per_s: int = 25_000,
    limiter_s: int = 40,
    due_keys: int = 1_000_000,
    cold_values: int = 300,
    idle_s: int = 10,
) -> None:
    """A rate limiter writes new keys with a TTL of a second; many keys fall due at once; cold values are not due."""
    columns = ("new keys a second", "most keys held", "expired a second", "longest SET")
    run.table("server", *columns, "expired a second, one hash tag", "longest SET")
    for is_ours in (True, False):
        servers = run.caskade(1).servers() if is_ours else run.peer()
        rate, most = limit_rate(servers, new_keys_per_s, limiter_s)
        if is_ours and most > HELD_S_MAX * rate:
            run.shortfalls.append(f"a node held {most:,} keys at {rate:,.0f} new keys a second")
        servers.connect().ask("FLUSHALL")
        cells = []
        for tag in ("spread:", "{one}"):
            removed_per_s, wait_ms = drain(servers, due_keys, tag)
            cells += [f"{removed_per_s:,.0f}", f"{wait_ms:.0f} ms"]
        run.row(servers.name, f"{rate:,.0f}", f"{most:,}", *cells)
        run.stack.close()
    read_per_s = idle_reads(run, cold_values, idle_s)
    run.note(f"Beside {cold_values} cold values of 1 MB, an idle node reads {read_per_s:,.0f} bytes a second.")
