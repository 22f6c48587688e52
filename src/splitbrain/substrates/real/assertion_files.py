"""Collects the file to which a node's program writes its assertions.

Some SDKs empty the file when a process starts, so it is read to its end before each restart. Its path
stays the same, because a container would have to be recreated to change its environment.
"""

from __future__ import annotations

import asyncio
import io
from collections.abc import Awaitable, Callable
from pathlib import Path

from splitbrain.contracts.node_assertions import NodeAssertions
from splitbrain.errors import HostError
from splitbrain.substrates.real.assertion_format import AssertionReader


class AssertionFile:
    """The file of one node. This base class reads nothing.

    Attributes:
        path: the file's path as the program sees it.
    """

    def __init__(self, node: str, path: str = "") -> None:
        self.path = path
        self._node = node
        self._reader = AssertionReader(node)

    def skip(self, text: str) -> None:
        """Name something in the verdict that does not count."""
        self._reader.found.skipped.append(text)

    async def before_start(self) -> None:
        """Read all that the previous incarnation has written, and prepare for the next one."""

    async def collect(self) -> None:
        """Read the file to its end."""

    def take(self) -> NodeAssertions:
        """Return what is new since the previous call."""
        return self._reader.take()


class LocalAssertionFile(AssertionFile):
    """A file on this machine, which is read continuously and replaced for each start."""

    def __init__(self, node: str, path: str, local_path: str) -> None:
        super().__init__(node, path)
        self._file = Path(local_path)
        self._is_created = False

    async def before_start(self) -> None:
        self._read(is_last=True)
        self._reader.rewind()
        try:
            self._file.unlink(missing_ok=True)
            self._file.touch()
            self._file.chmod(0o666)  # an image may run its program as any user
        except OSError as error:
            raise HostError(
                f"node {self._node}: cannot create {self._file}: {error.strerror}. Set TMPDIR to "
                "a writable directory"
            ) from error
        self._is_created = True

    async def collect(self) -> None:
        self._read(is_last=True)

    def take(self) -> NodeAssertions:
        self._read(is_last=False)
        return super().take()

    def _read(self, *, is_last: bool) -> None:
        if not self._is_created:
            return
        try:
            with self._file.open("rb") as file:
                self._reader.read(file, is_last=is_last)
        except OSError as error:
            self._reader.note_damage(f"could not be read: {error.strerror}")


class RemoteAssertionFile(AssertionFile):
    """A file on an SSH host or in an existing container, which is downloaded but never changed."""

    def __init__(self, node: str, path: str, get: Callable[[str], Awaitable[bytes]]) -> None:
        super().__init__(node, path)
        self._get = get
        self._has_started = False
        self._lock = asyncio.Lock()

    async def skip_earlier_failures(self) -> None:
        """Exclude the failures that the file has now, because this run has not caused them."""
        await self.collect()
        violations = self._reader.found.violations
        for violation in violations:
            self.skip(f"a failure on {self._node} before this run: {violation.text}")
        violations.clear()

    async def before_start(self) -> None:
        if self._has_started:
            await self.collect()
        self._has_started = True
        self._reader.may_be_emptied = True

    async def collect(self) -> None:
        async with self._lock:
            try:
                content = await self._get(self.path)
            except FileNotFoundError:  # most programs have no assertions
                content = b""
            except HostError as error:  # an SSH server may not offer SFTP
                self.skip(f"any assertions of {self._node}: {error}")
                return
            self._reader.read(io.BytesIO(content), is_last=True)
