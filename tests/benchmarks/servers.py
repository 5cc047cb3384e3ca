"""Starts clusters of Caskade, and the servers that they are compared with. All listen on loopback."""

import binascii
import contextlib
import getpass
import re
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from .client import Connection
from .delays import SlowLinks
from .processes import (
    RUN_S_MAX,
    START_S_MAX,
    Failure,
    cpu_s,
    free_port,
    new_folder,
    output,
    start_server,
    wait_for,
)

SLOTS = 16384
# A routed load needs CLUSTER. These nodes also serve a load that is not routed.
ROUTABLE = "--redirect proxy"
IDLE_CPU_S = 0.05
SYNC_EACH_WRITE = ("--appendonly", "yes", "--appendfsync", "always")


@dataclass(frozen=True)
class Servers:
    """Running servers. The load goes to the first port or, with `routed`, to the primary of each key."""

    ports: list[int]
    pids: list[int]
    routed: bool = False
    name: str = "Caskade"

    def cpu_s(self) -> float:
        return sum(map(cpu_s, self.pids))

    def connect(self) -> Connection:
        return Connection(self.ports[0])

    def wait_until_idle(self) -> None:
        """Waits for the end of merges and the like, which would count for the next load, also of the other side."""
        end = time.monotonic() + START_S_MAX
        before_s = -1.0
        while self.cpu_s() - before_s > IDLE_CPU_S and time.monotonic() < end:
            before_s = self.cpu_s()
            time.sleep(1.1)


def replies(port: int, text: str, *words: object) -> Callable[[], bool]:
    return lambda: text in output("redis-cli", "-c", "-p", port, *words, check=False)


def slot_of(key: str) -> int:
    return binascii.crc_hqx(key.encode(), 0) % SLOTS


class Cluster:
    """Healthy nodes that keep their folders and ports when they restart. `under` is a command that runs each."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        caskd: Path,
        nodes: int,
        flags: str = "",
        links: SlowLinks | None = None,
        under: Sequence[str] = (),
    ) -> None:
        self.stack, self.caskd, self.flags, self.links, self.under = stack, caskd, flags, links, under
        self.folder = new_folder(stack)
        self.ports: list[int] = []
        self.peers: list[int] = []
        self.advertised: list[int] = []
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        for _ in range(nodes):
            self.add()
        self.wait_until_healthy()

    def add(self) -> None:
        """Starts a further node, and does not wait for its copies."""
        self.ports.append(free_port())
        self.peers.append(free_port())
        self.advertised.append(self.links.relay_to(self.peers[-1]) if self.links else self.peers[-1])
        self.start(len(self.ports) - 1)

    def start(self, node: int) -> None:
        flags = f"--data-dir {node} --name node{node} --listen 127.0.0.1:{self.ports[node]}"
        flags += f" --peer-listen 127.0.0.1:{self.peers[node]} --advertise 127.0.0.1:{self.advertised[node]}"
        flags += f" --http-listen 127.0.0.1:0 {self.flags}"
        flags += f" --bootstrap 127.0.0.1:{self.advertised[0]}" if node else ""
        command = [*self.under, self.caskd.resolve(), *flags.split()]
        is_ready = replies(self.ports[node], "OK", "set", "started", 1)
        self.processes[node] = start_server(self.stack, self.folder / f"{node}.log", is_ready, *command)

    def stop(self, node: int, how: signal.Signals) -> int:
        """Ends a node, and returns its exit code."""
        self.processes[node].send_signal(how)
        return self.processes[node].wait(RUN_S_MAX)

    def command(self, words: str, node: int = 0) -> list[str]:
        """Returns the command line of the caskctl that is beside caskd."""
        program = self.caskd.resolve().with_name("caskctl")
        return [str(program), "--addr", f"127.0.0.1:{self.ports[node]}", *words.split()]

    def caskctl(self, words: str, node: int = 0, limit_s: float = RUN_S_MAX) -> str:
        return output(*self.command(words, node), limit_s=limit_s)

    def wait_until_healthy(self) -> None:
        for goal in ("plan", "healthy") if len(self.ports) > 1 else ():
            self.caskctl(f"wait {goal}")

    def servers(self, routed: bool = False, entry: int = 0) -> Servers:
        """Returns the running nodes, with the port of the node `entry` first."""
        pids = [process.pid for process in self.processes.values()]
        return Servers(self.ports[entry:] + self.ports[:entry], pids, routed)

    def memcached_port(self, node: int) -> int:
        log = (self.folder / f"{node}.log").read_text()
        return int(re.findall(r"memcached\D*127\.0\.0\.1:([1-9]\d*)", log)[-1])

    def copies_of(self, key: str) -> list[int]:
        """Returns the nodes that have a key without a hash tag, the primary first."""
        rows = Connection(self.ports[0]).ask("CASK.CLUSTER", "SLOTS")
        row = next(row for row in rows if row[0] <= slot_of(key) <= row[1])
        return [self.ports.index(copy[1]) for copy in row[2:]]

    def stranger_to(self, key: str) -> int:
        """Returns a node that has no copy of a key."""
        return min(set(self.processes) - set(self.copies_of(key)))


class Placement:
    """The primaries of some servers, so that no figure depends on the luck of the placement."""

    def __init__(self, ports: list[int]) -> None:
        self.ports = ports
        alone = [[0, SLOTS - 1, ["", ports[0]]]]
        rows = Connection(ports[0]).ask("CASK.CLUSTER", "SLOTS") if len(ports) > 1 else alone
        self.primaries = {slot: row[2][1] for row in rows for slot in range(row[0], row[1] + 1)}

    def key_at(self, node: int, prefix: str) -> str:
        """Returns a key whose primary is this node."""
        for key in (f"{prefix}:{number}" for number in range(1000)):
            if self.primaries[slot_of(key)] == self.ports[node % len(self.ports)]:
                return key
        raise Failure(f"node {node} is the primary of none of 1,000 keys")


def name_of(program: str) -> str:
    """Returns a name such as `Redis 8.8.0`."""
    text = output(program, "--version")
    version = re.findall(r"\d+\.\d+\.\d+", text)[0]
    return f"{text.split()[0].capitalize()} {version}"


def start_peer(stack: contextlib.ExitStack, program: str, *flags: object, under: Sequence[str] = ()) -> Servers:
    """Starts a server that has the flags of Redis."""
    port = free_port()
    command = [*under, program, "--bind", "127.0.0.1", "--port", port, *flags]
    process = start_server(stack, new_folder(stack) / "log", replies(port, "PONG", "ping"), *command)
    return Servers([port], [process.pid], name=name_of(program))


def start_memcached(stack: contextlib.ExitStack, *flags: object, under: Sequence[str] = ()) -> Servers:
    port = free_port()

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    command = [*under, "memcached", "-u", getpass.getuser(), "-l", "127.0.0.1", "-p", port, *flags]
    process = start_server(stack, new_folder(stack) / "log", listens, *command)
    return Servers([port], [process.pid], name=name_of("memcached"))


def start_redis(stack: contextlib.ExitStack, program: str, nodes: int, durable: bool) -> Servers:
    """Starts Redis or Valkey: one server, or a cluster with one replica for each of several primaries."""
    flags = ["--save", "", *(SYNC_EACH_WRITE if durable else ())]
    if nodes == 1:
        return start_peer(stack, program, *flags)
    flags += ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"]
    members = [start_peer(stack, program, *flags, "--cluster-port", free_port()) for _ in range(2 * nodes)]
    ports = [member.ports[0] for member in members]
    addresses = [f"127.0.0.1:{port}" for port in ports]
    output("redis-cli", "--cluster", "create", *addresses, "--cluster-replicas", 1, "--cluster-yes")
    for port in ports[nodes:]:
        wait_for("master_link_status:up", "redis-cli", "-p", port, "info", "replication")
    for port in ports:
        wait_for("cluster_state:ok", "redis-cli", "-p", port, "cluster", "info")
    return Servers(ports, [member.pids[0] for member in members], True, members[0].name)


def start_replicated(stack: contextlib.ExitStack, program: str) -> Servers:
    """Starts Redis or Valkey with one replica. Both sync each write, and only the primary's port is returned."""
    flags = ["--save", "", *SYNC_EACH_WRITE, "--repl-diskless-sync-delay", "0"]
    primary = start_peer(stack, program, *flags)
    replica = start_peer(stack, program, *flags, "--replicaof", "127.0.0.1", primary.ports[0])
    wait_for("master_link_status:up", "redis-cli", "-p", replica.ports[0], "info", "replication")
    return Servers(primary.ports, primary.pids + replica.pids, name=primary.name)


class Callgrind:
    """One node, or one server of the named program, whose instructions are counted in all its threads."""

    def __init__(self, stack: contextlib.ExitStack, program: Path | str, flags: str = "", is_marked: bool = False) -> None:
        self.folder, self.dumps = new_folder(stack), 0
        clock = self.folder / "slow_clock.so"
        output("cc", "-O2", "-shared", "-fPIC", "-o", clock, Path(__file__).with_name("slow_clock.c"))
        tool = f"valgrind --tool=callgrind --fair-sched=yes --instr-atstart=no --callgrind-out-file={self.folder}/counts"
        if isinstance(program, Path):
            marker = "caskade_frontend::resp::commands::memory::lolwut"
            # Its periodic tasks follow the clock, and would count for a third of what the requests do.
            periodic = "--toggle-collect=<caskade_base::supervise::Supervisor>::watch_part::{closure#0}"
            under = f"env LD_PRELOAD={clock} {tool} {periodic} --collect-atstart=yes"
            under += f" --dump-before={marker}" * is_marked
            # The node is about 50 times slower than usual, and must keep its lease.
            flags += " --sync never --lease-ms 60000 --request-timeout-ms 60000"
            self.node = Cluster(stack, program, 1, flags, under=under.split()).servers()
        elif program == "memcached":
            # memcached sets its hard limit of files to 1,024, and valgrind allows only the soft limit that it got.
            self.node = start_memcached(stack, under=f"prlimit --nofile=1024: {tool}".split())
        else:
            under = tool + " --dump-before=lolwutCommand" * is_marked
            self.node = start_peer(stack, program, "--save", "", "--appendonly", "yes", under=under.split())
        self.marker = self.node.connect()
        if is_marked:
            output("callgrind_control", "--instr=on", self.node.pids[0])

    def take_dump(self) -> int:
        self.dumps += 1
        text = (self.folder / f"counts.{self.dumps}").read_text()
        return int(re.findall(r"^totals: (\d+)", text, re.MULTILINE)[0])

    def count(self, work: Callable[[], object]) -> int:
        for flag in ("--instr=on", "--zero"):
            output("callgrind_control", flag, self.node.pids[0])
        work()
        output("callgrind_control", "--dump", self.node.pids[0])
        return self.take_dump()

    def count_once(self, work: Callable[[], object]) -> int:
        """Counts short work, and one LOLWUT. Needs `is_marked`, and takes milliseconds where `count` takes seconds."""
        self.marker.ask("LOLWUT", "VERSION", 1)
        work()
        self.marker.ask("LOLWUT", "VERSION", 1)
        self.take_dump()
        count = self.take_dump()
        for dump in self.folder.glob("counts.*"):
            dump.unlink()
        return count
