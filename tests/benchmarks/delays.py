"""Slow syncs and slow links."""

import asyncio
import contextlib
import os
import random
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from .processes import new_folder, output

STALL_S = 0.1


class SlowSyncs:
    """A delay for each sync of the servers that start under `preloaded`. It is 0 at first."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        folder = new_folder(stack)
        self.library, self.control = folder / "slow_disk.so", folder / "delays"
        source = Path(__file__).parents[1] / "src/slow_disk.c"
        output("cc", "-DSYNCS_ONLY", "-shared", "-fPIC", "-o", self.library, source)

    @contextlib.contextmanager
    def preloaded(self) -> Iterator[None]:
        with mock.patch.dict(os.environ, LD_PRELOAD=str(self.library), SLOW_DISK_CONTROL=str(self.control)):
            yield

    def delay(self, sync_ms: int) -> None:
        new = self.control.with_suffix(".new")
        new.write_text(f"{sync_ms} 0")
        new.replace(self.control)


class SlowLinks:
    """Relays that delay each direction by half a round trip. The delay is 0 at first."""

    def __init__(self) -> None:
        self.one_way_s = 0.0
        # The share of packets that hold up their link, as after a loss.
        self.stalling = 0.0
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def delay(self, round_trip_ms: int) -> None:
        self.one_way_s = round_trip_ms / 2000

    def relay_to(self, port: int) -> int:
        """Starts a relay, and returns its port."""

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.closing(writer), contextlib.suppress(OSError):
                answers, requests = await asyncio.open_connection("127.0.0.1", port)
                await asyncio.gather(self.copy(reader, requests), self.copy(answers, writer))

        starting = asyncio.run_coroutine_threadsafe(asyncio.start_server(serve, "127.0.0.1", 0), self.loop)
        return int(starting.result().sockets[0].getsockname()[1])

    async def copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def deliver(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)

        due = 0.0
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                delay_s = STALL_S if random.random() < self.stalling else self.one_way_s
                # The bytes must keep their order when the delay falls.
                due = max(due + 1e-6, self.loop.time() + delay_s)
                self.loop.call_at(due, deliver, data)
            await asyncio.sleep(max(0, due - self.loop.time()) + 1e-3)
