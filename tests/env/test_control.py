"""The control socket: replies, rejected requests, and the three ways that a call can go unanswered."""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from splitbrain.env.control import ControlServer, check_path, control_call
from splitbrain.errors import NodeHalted


class Toy:
    """Handles a few verbs, and records its crashes."""

    def __init__(self) -> None:
        self.crashes: list[BaseException] = []
        self.release = asyncio.Event()

    async def handle(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        if verb == "add":
            return {"sum": arguments["a"] + arguments["b"]}
        if verb == "wait":
            await self.release.wait()
            return {"waited": True}
        if verb == "compact":
            raise NodeHalted("after-compact")
        if verb == "bug":
            raise RuntimeError("a bug in the node")
        raise ValueError(f"unknown verb {verb!r}; known: add, wait")


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "c" / "n1.sock")


async def serve(path: str) -> tuple[ControlServer, Toy]:
    toy = Toy()
    server = ControlServer(path, toy.handle, toy.crashes.append)
    await server.start()
    return server, toy


def test_a_call_returns_fails_crashes_or_times_out(path: str) -> None:
    async def main() -> None:
        server, toy = await serve(path)
        assert stat.S_IMODE(os.stat(os.path.dirname(path)).st_mode) == 0o700
        assert stat.S_IMODE(os.stat(path).st_mode) == 0o600
        assert await control_call(path, "add", {"a": 1, "b": 2}) == {"sum": 3}
        with pytest.raises(ValueError, match=r"^unknown verb 'fly'; known: add, wait$"):
            await control_call(path, "fly", {})
        assert toy.crashes == []
        with pytest.raises(ValueError, match="crashed"):
            await control_call(path, "bug", {})
        with pytest.raises(ValueError, match="crashed"):
            await control_call(path, "compact", {})
        assert [str(error) for error in toy.crashes] == ["a bug in the node", "after-compact"]
        with pytest.raises(TimeoutError):
            await control_call(path, "wait", {}, timeout_s=0.1)
        await server.close()

    asyncio.run(main())


def test_a_slow_request_does_not_delay_others(path: str) -> None:
    async def main() -> None:
        server, toy = await serve(path)
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(b'{"id": 1, "verb": "wait"}\n')
        writer.write(b'{"id": 2, "verb": "add", "arguments": {"a": 1, "b": 1}}\n')
        assert await reader.readline() == b'{"id":2,"ok":{"sum":2}}\n'
        toy.release.set()
        assert await reader.readline() == b'{"id":1,"ok":{"waited":true}}\n'
        writer.close()
        await server.close()

    asyncio.run(main())


def test_an_invalid_line_is_rejected_and_the_connection_stays_open(path: str) -> None:
    async def main() -> None:
        server, _ = await serve(path)
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(b"hello\n" + b'{"id": 2, "verb": "add", "arguments": {"a": 1, "b": 1}}\n')
        lines = {await reader.readline(), await reader.readline()}
        assert b'{"id":2,"ok":{"sum":2}}\n' in lines
        assert any(b"invalid control request" in line for line in lines)
        writer.close()
        await server.close()

    asyncio.run(main())


def test_calling_a_missing_node_raises_connection_error(path: str, tmp_path: Path) -> None:
    async def main() -> None:
        with pytest.raises(ConnectionError):
            await control_call(path, "add", {})
        server, _ = await serve(path)
        await server.close()
        with pytest.raises(ConnectionError):
            await control_call(path, "add", {})

    asyncio.run(main())
    assert not os.path.exists(path)


def test_a_stale_socket_file_is_replaced(path: str) -> None:
    async def main() -> None:
        server, _ = await serve(path)
        assert server._server is not None
        # A killed process leaves its socket file behind, so restore the file that ``close``
        # removes.
        backup = path + ".backup"
        os.link(path, backup)
        await server.close()
        os.rename(backup, path)
        with pytest.raises(ConnectionError):
            await control_call(path, "add", {})
        restarted, _ = await serve(path)
        assert await control_call(path, "add", {"a": 1, "b": 2}) == {"sum": 3}
        await restarted.close()

    asyncio.run(main())


def test_disconnecting_before_the_response_raises_connection_error(path: str) -> None:
    async def main() -> None:
        async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readline()
            writer.close()

        os.makedirs(os.path.dirname(path))
        server = await asyncio.start_unix_server(hang_up, path)
        with pytest.raises(
            ConnectionError, match="before it responded to the control request 'add'"
        ):
            await control_call(path, "add", {})
        server.close()

    asyncio.run(main())


def test_an_overlong_socket_path_is_rejected_with_a_remedy() -> None:
    with pytest.raises(ValueError, match="shorter path"):
        check_path("/" + "x" * 120)
