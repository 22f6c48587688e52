"""The client of the file system's process, on this machine or on another host."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.errors import HostError
from splitbrain.substrates.lossy_disk.disk import Lost

LINE_BYTES_MAX = 1 << 26
"""An answer may list very many lost files."""

_ANSWER_TIMEOUT_S = 120.0


def why_failed(output: str) -> str:
    r"""The process's reason to end, from its output: libfuse's message, or the end of a traceback.

    >>> why_failed("fuse: bad mount point `/data'\nTraceback ...\nRuntimeError: 1")
    "fuse: bad mount point `/data'"
    """
    lines = output.strip().splitlines() or ["it gave no reason"]
    return next((line for line in lines if line.startswith("fuse")), lines[-1])


class DiskClient:
    """A connection to the process.

    Args:
        name: how errors name the file system.
        reader, writer: connected to its control socket, with the limit LINE_BYTES_MAX.
    """

    def __init__(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._name = name
        self._reader = reader
        self._writer = writer
        self._lock = asyncio.Lock()

    async def lose_power(self, seed: int) -> Lost:
        """Lose power: the files are again as they were synced; the node's processes must be dead.

        A part of the unsynced bytes may survive, in whole sectors; the seed decides which.

        Raises:
            HostError: the file system has died, or cannot do it.
        """
        return msgspec.json.decode(
            await self._request({"op": "forget", "seed": seed}), type=Lost
        )

    async def sync_all(self) -> None:
        """Save everything, as the kernel would do sooner or later.

        Raises:
            HostError: the file system has died, or cannot do it.
        """
        await self._request({"op": "keep"})

    async def slow(self, extra_ms: float) -> None:
        """Let each sync take that much longer; 0 ends it.  See :mod:`.faults` for these three."""
        await self._request({"op": "slow", "extra_ms": extra_ms})

    async def fail(self, error: str | None) -> None:
        """Let syncs fail (EIO), or the disk be full (ENOSPC); None ends it."""
        await self._request({"op": "fail", "error": error})

    async def sync_counts(self) -> Mapping[str, Any]:
        """``syncs``, ``sync_ns``, ``errors`` and ``error`` since the mount; see :mod:`.faults`."""
        answer: Mapping[str, Any] = msgspec.json.decode(await self._request({"op": "seen"}))
        return answer

    def disconnect(self) -> None:
        """Close the connection; the file system stays mounted."""
        self._writer.close()

    async def _request(self, command: Mapping[str, Any]) -> bytes:
        answer = b""
        async with self._lock:
            try:
                async with asyncio.timeout(_ANSWER_TIMEOUT_S):
                    with contextlib.suppress(ConnectionError):
                        self._writer.write(msgspec.json.encode(command) + b"\n")
                        answer = await self._reader.readline()
            except TimeoutError as error:
                raise HostError(f"{self._name} does not answer {command['op']!r}") from error
        if not answer:
            raise HostError(f"{self._name} has ended")
        problem = msgspec.json.decode(answer).get("failed")
        if problem:
            raise HostError(f"{self._name} cannot {command['op']}: {problem}")
        return answer
