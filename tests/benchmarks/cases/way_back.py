"""The cost of small changes of large keys, while `export --follow` keeps a Redis equal to a cluster."""

import random
import time

from ..case import Run, case
from ..client import Connection
from ..load import name, pipe
from ..processes import Failure, cpu_s, wait_until
from .moves import BATCHES_PER_S, COMMAND_S_MAX, VALUE_BYTES, Follower, load, new_value

INCREMENTS = 200
SETBITS = 1500
# The bound for the increments, with the checks of their rounds.
RANKING_BYTES_MAX = 1 << 20


def input_bytes(redis: Connection) -> int:
    return int(redis.ask("INFO", "stats").split(b"total_net_input_bytes:")[1].split()[0])


def catch_up(node: Connection, redis: Connection) -> None:
    """Waits until Redis has all writes. Only a later push proves the end of the one before it."""
    for _ in range(2):
        node.ask("INCR", "round")
        wait_until("the push", lambda: redis.ask("GET", "round") == node.ask("GET", "round"), COMMAND_S_MAX)


@case("redis-server", members=2000, bitmap_mb=1, list_mb=1, seconds=1)
def way_back(run: Run, *, members: int = 200_000, bitmap_mb: int = 10, list_mb: int = 100, seconds: int = 5) -> None:
    """Small changes of large keys that a Redis follows, each kind for `seconds`. Fails if they cost too much."""
    target = run.redis(durable=False)
    cluster = run.caskade(1)
    source = cluster.servers()
    node = source.connect()
    redis = target.connect()
    pipe([source], (("ZADD", "ranking", number, f"player:{name(number)}") for number in range(members)))
    node.ask("SETRANGE", "bitmap", 0, random.randbytes(bitmap_mb * 500_000).hex())
    pushes = (["RPUSH", "list", *(new_value() for _ in range(1000))] for _ in range(list_mb * 1000 // VALUE_BYTES))
    pipe([source], pushes)
    follower = Follower(run, cluster, f"export --to redis://127.0.0.1:{target.ports[0]} --every 1s")
    catch_up(node, redis)

    before_bytes = input_bytes(redis)
    for _ in range(INCREMENTS):
        node.ask("ZINCRBY", "ranking", random.randrange(members), f"player:{name(random.randrange(members))}")
        time.sleep(seconds / INCREMENTS)
    catch_up(node, redis)
    ranking_bytes = input_bytes(redis) - before_bytes

    before_s = cpu_s(follower.process.pid)
    # No hexadecimal digit has its highest bit set, so each command is a change.
    for byte in random.sample(range(bitmap_mb * 1_000_000), SETBITS):
        node.ask("SETBIT", "bitmap", 8 * byte, 1)
        time.sleep(seconds / SETBITS)
    catch_up(node, redis)
    setbit_s = (cpu_s(follower.process.pid) - before_s) / SETBITS

    with load(source, 1000, BATCHES_PER_S, with_list=True):
        # The end of the writers must not coincide with that of a round.
        time.sleep(seconds + random.uniform(0, 1))
    pause_s = follower.finish()

    run.table("change", "figure", "cost", labels=2)
    run.row(f"{INCREMENTS} ZINCRBY on {members:,} members", "bytes that Redis gets", f"{ranking_bytes / 1024:.0f} KiB")
    run.row(f"SETBIT on {bitmap_mb} MB", "CPU of `caskctl`", f"{1000 * setbit_s:.2f} ms")
    run.row(f"a busy list of {list_mb} MB", "pause", f"{pause_s:.1f} s")
    if ranking_bytes > RANKING_BYTES_MAX:
        raise Failure("a small change of a large key costs more than its bound")
