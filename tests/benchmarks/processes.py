"""Starts programs, and reads their use of the machine from /proc."""

import contextlib
import itertools
import os
import random
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

START_S_MAX = 60
RUN_S_MAX = 180
# Below Linux's ports for outgoing connections, of which one could take a port before its server starts.
PORTS = itertools.cycle(random.sample(range(12_000, 32_000), 20_000))


class Failure(Exception):
    """The reason why a case has no result, or why the runner refuses to begin."""


def free_port() -> int:
    for port in itertools.islice(PORTS, 1000):
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise Failure("none of 1,000 ports of 127.0.0.1 is free")


def output(*command: object, check: bool = True, limit_s: float = RUN_S_MAX) -> str:
    """Runs a command, and returns its standard output."""
    words = [str(word) for word in command]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=limit_s, check=False)
    if check and ended.returncode:
        printed = (ended.stdout + ended.stderr)[-2000:]
        raise Failure(f"`{' '.join(words)[:300]}` has ended with the code {ended.returncode}:\n{printed}")
    return ended.stdout


def wait_until(goal: str, holds: Callable[[], bool], limit_s: float = START_S_MAX) -> None:
    end = time.monotonic() + limit_s
    while not holds():
        if time.monotonic() > end:
            raise Failure(f"not reached within {limit_s} s: {goal}")
        time.sleep(0.1)


def wait_for(text: str, *command: object) -> None:
    wait_until(f"{command} prints {text!r}", lambda: text in output(*command, check=False))


def new_folder(stack: contextlib.ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory())).resolve()


def spawn(stack: contextlib.ExitStack, *command: object, **options: Any) -> subprocess.Popen[Any]:
    """Starts a program, which `stack` kills. The options are those of `Popen`."""
    process = stack.enter_context(subprocess.Popen([str(word) for word in command], **options))
    stack.callback(process.kill)
    return process


def start_server(
    stack: contextlib.ExitStack, log: Path, is_ready: Callable[[], bool], *command: object
) -> subprocess.Popen[bytes]:
    """Starts a server in the folder of its log, and waits until it is ready."""
    # The cluster secret of the nodes does not belong into the home of the user.
    variables = os.environ | {"XDG_STATE_HOME": str(log.parent)}
    with log.open("a") as file:
        process = spawn(stack, *command, cwd=log.parent, env=variables, stdout=file, stderr=file)
    wait_until(f"{command[0]} is ready", lambda: process.poll() is not None or is_ready())
    if process.poll() is not None:
        raise Failure(f"{command[0]} has ended with the code {process.returncode}:\n{log.read_text()[-2000:]}")
    return process


def cpu_s(pid: int) -> float:
    """Returns the processor time of a process and of its ended children, such as one that rewrote a log."""
    children = Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1].split()[13:15]
    # The clock that clock_getcpuclockid(3) returns. The ticks of /proc are too coarse for one request.
    own_s = time.clock_gettime(~pid << 3 | 2)
    return own_s + sum(map(int, children)) / os.sysconf("SC_CLK_TCK")


def memory_bytes(pid: int, field: str) -> int:
    """Returns a field of the process's status: VmRSS, its peak VmHWM, or RssAnon, which lacks mapped files."""
    return 1024 * int(re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0])


def reset_peak(pid: int) -> int:
    """Resets VmHWM, and returns it."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    return memory_bytes(pid, "VmHWM")
