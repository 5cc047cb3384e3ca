"""What compression saves in space and in reads, and what it costs in instructions and in written bytes."""

import contextlib
import itertools
import json
import os
import random
import shutil
import signal
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

from ..case import Run, case
from ..client import Command
from ..load import measure, medians, name, pipe
from ..processes import Failure, memory_bytes, new_folder, wait_until
from ..servers import Callgrind, Cluster, Servers
from ..volume import CLOUD, Volume
from .cold_data import drop_from_cache
from .volume import stored_bytes

MIB = 1 << 20
COPY_MIB_MAX = 35
BACKUP_MIB_MAX = 30
# By default it leaves its first levels uncompressed, which have all data of this size.
KVROCKS_ZSTD = "--rocksdb.compression zstd --rocksdb.compression_start_level 0"
VOLUME_NEEDS = ("root", "cc", "losetup", "mkfs.ext4", "redis-benchmark")
# The counts of two runs of one program differ by so much, because of its background threads.
INSTRUCTIONS_NOISE = 1.01

AGENTS = (
    "Mozilla/5.0 (Windows NT 10.0; Win64; x64) Chrome/131.0",
    "Mozilla/5.0 (iPhone; CPU iPhone OS 18_1) Safari/604.1",
    "Mozilla/5.0 (X11; Linux x86_64) Firefox/133.0",
)
STATES = ("new", "paid", "packed", "shipped", "returned")
WORDS = ["".join(random.Random(seed).choices("etaoinshrdlucmfw", k=3 + seed % 7)) for seed in range(400)]


def dense(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def session(draw: random.Random) -> str:
    user = {"user_id": draw.randrange(10**7), "csrf": draw.randbytes(16).hex(), "roles": ["customer"]}
    client = {"ip": ".".join(str(draw.randrange(256)) for _ in range(4)), "user_agent": draw.choice(AGENTS)}
    state = {"locale": draw.choice(("en-US", "de-DE", "fr-FR")), "cart_items": draw.randrange(9)}
    return dense(user | client | state | {"created_at": 1_800_000_000 + draw.randrange(10**6), "remember": True})


def order(draw: random.Random) -> str:
    def item() -> dict[str, object]:
        product = {"sku": f"SKU-{draw.randrange(10**6):06}", "title": " ".join(draw.choices(WORDS, k=5))}
        price = {"quantity": draw.randint(1, 4), "price_cents": draw.randrange(20_000), "currency": "EUR"}
        return product | price | {"tax_rate": 0.19, "status": draw.choice(STATES), "warehouse": draw.choice(WORDS[:8])}

    head = {"id": draw.randbytes(16).hex(), "customer_id": draw.randrange(10**7), "status": draw.choice(STATES)}
    address = {"street": " ".join(draw.choices(WORDS, k=2)), "zip": draw.randrange(10**5), "city": draw.choice(WORDS)}
    return dense(head | {"address": address, "items": [item() for _ in range(draw.randint(8, 22))]})


def job(draw: random.Random) -> str:
    kind = draw.choice(("MailJob", "InvoiceJob", "ThumbnailJob"))
    what = {"class": kind, "args": [draw.randrange(10**7), draw.choice(WORDS)]}
    times = {"created_at": 1.8e9 + draw.randrange(10**9) / 1e3, "enqueued_at": 1.8e9 + draw.randrange(10**9) / 1e3}
    return dense(what | {"queue": "default", "retry": True, "jid": draw.randbytes(12).hex()} | times)


def shop(percent: int) -> Iterator[Command]:
    """Yields the data of a shop: sessions and orders as JSON, jobs in lists, a stream of events and a ranking."""
    draw = random.Random(1)
    yield from (("SET", f"session:{draw.randbytes(16).hex()}", session(draw)) for _ in range(600 * percent))
    yield from (("SET", f"order:{number}", order(draw)) for number in range(150 * percent))
    yield from (("RPUSH", f"queue:{number % 4}", *(job(draw) for _ in range(100))) for number in range(2 * percent))
    for _ in range(300 * percent):
        path = "/".join(draw.choices(WORDS, k=3))
        yield "XADD", "events", "*", "type", draw.choice(STATES), "user", draw.randrange(10**7), "path", path
    for first in range(0, 2000 * percent, 500):
        pairs = ((draw.randrange(10**6), f"player:{player}") for player in range(first, first + 500))
        yield "ZADD", "ranking", *itertools.chain.from_iterable(pairs)


def json_files(folder: Path, count: int) -> Iterator[Command]:
    """Yields writes of the distinct JSON files below a folder."""
    paths = (path for path in sorted(folder.rglob("*.json")) if path.is_file() and path.stat().st_size < MIB)
    texts = dict.fromkeys(path.read_bytes() for path in itertools.islice(paths, count))
    if not texts:
        raise Failure(f"{folder} has no JSON file; name another folder")
    yield from (("SET", f"file:{number}", text) for number, text in enumerate(texts))


def figure(servers: Servers, field: str) -> int:
    lines = servers.connect().ask("INFO").decode().splitlines()
    return next(int(line.partition(":")[2]) for line in lines if line.startswith(f"{field}:"))


def merge(servers: Servers) -> None:
    client = servers.connect()
    wait_until("a merge has begun", lambda: json.loads(client.ask("CASK.WORK", "merge", "NOW"))["begun"])
    wait_until("the merge has ended", lambda: not json.loads(client.ask("CASK.WORK", "merge"))["running"], 600)


def size_of(paths: Iterable[Path]) -> int:
    """Counts a file with several names once."""
    return sum({path.stat().st_ino: path.stat().st_size for path in paths if path.is_file()}.values())


def home_of(servers: Servers) -> Path:
    return Path(f"/proc/{servers.pids[0]}/cwd").resolve()


def copy_bytes(node: Cluster, compression: str) -> int:
    """Returns the bytes of the data files and hints after a complete merge."""
    node.servers().connect().ask("CONFIG", "SET", "compression", compression)
    merge(node.servers())
    return figure(node.servers(), "caskade_disk_bytes") + size_of(node.folder.rglob("*.hint"))


def spaces_of(run: Run, commands: Iterable[Command]) -> list[int]:
    redis, node = run.redis(durable=False), run.caskade(1, "--sync never")
    rocks = [run.kvrocks(f"--rocksdb.write_options.sync no {flags}") for flags in ("", KVROCKS_ZSTD)]
    pipe([redis, *rocks, node.servers()], commands)
    redis.connect().ask("SAVE")
    for servers in rocks:
        servers.connect().ask("COMPACT")
        servers.wait_until_idle()
    sizes = [size_of(home_of(redis).glob("*.rdb")), *(size_of(home_of(it).rglob("*.sst")) for it in rocks)]
    sizes += [copy_bytes(node, "off"), copy_bytes(node, "on")]
    backups = new_folder(run.stack)
    node.caskctl(f"backup create {backups}/backup --rate full")
    return [*sizes, size_of(backups.rglob("*"))]


@case("redis-server", "kvrocks", "npm", percent=1, files=50)
def compressed_space(run: Run, *, percent: int = 100, files: int = 20_000, folder: str = "") -> None:
    """The MiB of one copy of a shop's data and of real JSON files, by default those of Node.js."""
    source = Path(folder) if folder else Path(shutil.which("npm") or "").resolve().parents[2]
    run.table("MiB", "dump of Redis", "Kvrocks", "with zstd", "Caskade, off", "on", "its backup")
    for label, commands in ("shop", shop(percent)), ("JSON files", json_files(source, files)):
        with contextlib.ExitStack() as stack:
            sizes = [size / MIB for size in spaces_of(replace(run, stack=stack), commands)]
        run.row(label, *(f"{size:.1f}" for size in sizes))
        if label == "shop" and (sizes[-2] > COPY_MIB_MAX or sizes[-1] > BACKUP_MIB_MAX):
            run.shortfalls.append(f"a copy takes more than {COPY_MIB_MAX} MiB, or its backup more than {BACKUP_MIB_MAX}")


def orders(keys: int) -> Iterator[Command]:
    draw = random.Random(2)
    return (("SET", f"key:{name(number)}", order(draw)) for number in range(keys))


def fill_cache(node: Cluster, cache_bytes: int) -> None:
    """Leaves the first bytes of the data files in the page cache. For uniform reads, any choice of them is as good."""
    drop_from_cache(node.servers())
    for path in sorted(node.folder.rglob("*.data")):
        with path.open("rb") as file:
            # The system must not read ahead.
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
            cache_bytes -= len(file.read(cache_bytes))


@case(*VOLUME_NEEDS, keys=20_000, rounds=1)
def compressed_reads(run: Run, *, keys: int = 80_000, rounds: int = 3) -> None:
    """Uniform GETs of orders on a model of a cloud volume, with a page cache of half of the unpacked data."""
    volume, rates = Volume(run.stack, 2), []
    # So few that the records which they bring into the page cache hardly count.
    requests, samples = keys // 8, range(0, keys, keys // 100)
    run.table("compression", "MiB", "GETs a second", "reads for a GET", "waits of a cold GET")
    for compression in "off", "on":
        with contextlib.ExitStack() as stack:
            with volume.as_home():
                node = replace(run, stack=stack).caskade(1, "--disk-low 0 --sync never --scrub-bytes-per-s 0")
            servers, client = node.servers(), node.servers().connect()
            pipe([servers], orders(keys))
            size = copy_bytes(node, compression)
            results = []
            for _ in range(rounds):
                fill_cache(node, figure(servers, "caskade_live_bytes") // 2)
                before = volume.limit(CLOUD)
                rate = measure(servers, requests, "GET", "key:__rand_int__", flags=f"-r {keys}").per_s
                results.append((rate, volume.since(before).reads / requests))
            rate, reads = medians(results)
            rates.append(rate)
            drop_from_cache(servers)
            # A thread that has long found no cold record examines only some of its reads, until it finds one.
            client.ask_all(*(("GET", f"key:{name(number + 1)}") for number in samples))
            before = volume.limit(CLOUD)
            for number in samples:
                client.ask("GET", f"key:{name(number + samples.step // 2)}")
            waits = volume.since(before).waits / len(samples)
            run.row(compression, f"{size / MIB:.0f}", f"{rate:,.0f}", f"{reads:.2f}", f"{waits:.2f}")
            if waits > 1.1:
                run.shortfalls.append(f"a cold GET waits {waits:.2f} times with compression {compression}")
    if rates[1] < 2 * rates[0]:
        run.shortfalls.append(f"compression makes GETs only {rates[1] / rates[0]:.1f} times as fast")


def instructions(run: Run, program: Path, flags: str, keys: int) -> list[float]:
    """Returns those of a SET, and of a cached GET of a session and of an order after a complete merge."""
    draw = random.Random(3)
    sessions = [("SET", f"session:{number}", session(draw)) for number in range(keys)]
    with contextlib.ExitStack() as stack:
        counter = Callgrind(stack, program, f"--scrub-bytes-per-s 0 {flags} {run.flags}")
        client = counter.node.connect()

        def send(commands: list[Command]) -> None:
            # In longer pipelines, the growth of the buffers varies by a tenth of the count.
            for first in range(0, len(commands), 4):
                client.ask_all(*commands[first : first + 4])

        def count(commands: list[Command]) -> float:
            send(commands)
            return min(counter.count(lambda: send(commands)) for _ in range(3)) / len(commands)

        writes: list[list[Command]] = [list(sessions), list(orders(keys))]
        send(writes[0] + writes[1])
        merge(counter.node)
        reads = [count([("GET", key) for _, key, _ in commands]) for commands in writes]
        return [count(writes[0]), *reads]


@case("valgrind", "cc", keys=200)
def compressed_instructions(run: Run, *, keys: int = 3000) -> None:
    """The instructions of SETs and cached GETs, also beside a build without compression as `--before`."""
    sides = {"off": (run.caskd, "--compression off"), "on": (run.caskd, "--compression on")}
    sides |= {"before": (run.before, "")} if run.before else {}
    counts = {label: instructions(run, program, flags, keys) for label, (program, flags) in sides.items()}
    run.table("", "SET", "GET of a session", "GET of an order")
    for label, figures in counts.items():
        run.row(label, *(f"{it:,.0f}" for it in figures))
    before = counts.get("before", counts["off"])
    unchanged = [*zip(counts["off"], before, strict=True), (counts["on"][0], before[0])]
    if any(now > then * INSTRUCTIONS_NOISE for now, then in unchanged):
        run.shortfalls.append("a SET, or a GET of an uncompressed record, needs more instructions")


@case(keys=500)
def compressed_writes(run: Run, *, keys: int = 20_000, rounds: int = 3) -> None:
    """The bytes that a node writes under steady uniform overwrites of orders, and its memory after a start."""
    values = [value for _, _, value in orders(2000)]
    run.table("compression", "bytes written for each byte", "space for each byte", "MiB of memory")
    for compression in "off", "on":
        with contextlib.ExitStack() as stack:
            flags = f"--compression {compression} --max-value-bytes 64K --max-file-size {max(1, keys // 2500)}M"
            node = replace(run, stack=stack).caskade(1, flags)
            servers, draw = node.servers(), random.Random(4)
            data_bytes = keys * sum(len(str(value)) for value in values) / len(values)
            written = []
            # The first rounds bring compaction into its steady state.
            for number in range(2 * rounds + 1):
                numbers = draw.choices(range(keys), k=keys) if number else range(keys)
                pipe([servers], (("SET", f"key:{it}", draw.choice(values)) for it in numbers))
                written.append(written_bytes(servers))
            factor, space = (written[-1] - written[rounds]) / rounds / data_bytes, stored_bytes(servers) / data_bytes
            node.stop(0, signal.SIGTERM)
            node.start(0)
            memory = memory_bytes(node.servers().pids[0], "RssAnon") / MIB
            run.row(compression, f"{factor:.2f}", f"{space:.2f}", f"{memory:.0f}")


def written_bytes(servers: Servers) -> int:
    """Returns the bytes of its calls that write files. Sockets do not count, because it uses `send` for them."""
    lines = Path(f"/proc/{servers.pids[0]}/io").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("wchar:"))
