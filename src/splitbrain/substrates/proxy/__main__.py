"""The proxy process: ``python -m splitbrain.substrates.proxy``.

It reads requests from standard input and writes replies to standard output, using the protocol
defined in this package. It exits when its input closes, so it never outlives the splitbrain process
that started it.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Callable

import msgspec

from splitbrain.env.real import reuse_large_blocks
from splitbrain.substrates.proxy import LinkState, Reply, Request, TrapReport
from splitbrain.substrates.proxy.files.link import FileLink
from splitbrain.substrates.proxy.files.names import FileNames
from splitbrain.substrates.proxy.relay import Link
from splitbrain.substrates.proxy.traps import Trap
from splitbrain.substrates.proxy.watch import CallWatch


class _Server:
    """All links of one run."""

    def __init__(self, send: Callable[[Reply], None]) -> None:
        self._links: dict[str, Link] = {}
        self._file_links: dict[str, FileLink] = {}
        self._file_names = FileNames()
        self._traps: dict[int, tuple[Trap, list[Link]]] = {}
        self._resending: asyncio.Task[None] | None = None
        self._watch = CallWatch(
            report=lambda call: send(Reply(id=0, call=call)),
            set_state=self._cut,
        )

    def _cut(self, name: str, state: LinkState) -> None:
        if name not in self._file_links:  # a service can also be named "files"
            self._links[name].set(state)

    async def handle(self, line: bytes) -> Reply:
        request = msgspec.json.decode(line, type=Request)
        try:
            return await self._dispatch(request)
        except (OSError, KeyError, ValueError) as error:
            return Reply(id=request.id, error=f"{type(error).__name__}: {error}")

    async def _dispatch(self, request: Request) -> Reply:
        if request.op == "open":
            ports = {}
            for spec in request.links:
                if spec.files:
                    self._file_links[spec.name] = FileLink(
                        spec.name, self._watch, self._file_names, has_logs=spec.has_logs
                    )
                    await self._file_links[spec.name].listen(spec.files)
                    continue
                link = Link(spec, request.seed, self._watch)
                ports[spec.name] = await link.listen()
                self._links[spec.name] = link
            return Reply(id=request.id, ports=ports)
        if request.op == "set":
            # Look up all names before changing any link.
            links = {name: self._links[name] for name in request.states}
            for name, link in links.items():
                link.set(request.states[name])
        elif request.op == "arm":
            self._arm(request)
        elif request.op == "disarm":
            return Reply(id=request.id, report=self._disarm(request.trap_id))
        elif request.op in ("watch", "triggers", "mute", "keep", "act"):
            self._control_calls(request)
        elif request.op == "resend":
            name, data = self._watch.copy
            self._resending = asyncio.create_task(self._links[name].send(data))
        elif request.op == "counts":
            return Reply(
                id=request.id,
                counts={name: link.counts() for name, link in self._links.items()},
            )
        elif request.op != "ping":
            raise ValueError(f"unknown operation {request.op!r}")
        return Reply(id=request.id)

    def _control_calls(self, request: Request) -> None:
        if request.op == "watch":
            for name in request.names:
                if name in self._file_links:
                    self._file_links[name].begin_attempt()
                elif name not in self._links:
                    raise KeyError(name)
            self._watch.links = frozenset(request.names)
            self._watch.connections = request.connections
            self._watch.catalog = request.catalog
            self._watch.random_names = request.random_names
        elif request.op == "triggers":
            self._watch.set_triggers(request.triggers)
        elif request.op == "mute":
            self._watch.set_mutes(request.mutes)
        elif request.op == "keep":
            self._watch.keep(request.call, request.side)
        else:
            self._watch.act(request.call, request.side, request.action)

    def _arm(self, request: Request) -> None:
        trap = Trap(request.trap)
        links = [self._links[name] for name in request.names]
        self._traps[request.trap_id] = trap, links
        for link in links:
            link.traps.append(trap)

    def _disarm(self, trap_id: int) -> TrapReport:
        """Disarm a trap, and forget it if it is over."""
        trap, links = self._traps[trap_id]
        while links:
            links.pop().traps.remove(trap)
        trap.disarm()
        if trap.report.is_over:
            del self._traps[trap_id]
        return trap.report


async def _serve() -> None:
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=1 << 22)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    # A blocking write would stop all links while the client does not read the reports.
    output, _ = await loop.connect_write_pipe(asyncio.Protocol, sys.stdout)

    def send(reply: Reply) -> None:
        output.write(msgspec.json.encode(reply) + b"\n")

    server = _Server(send)
    while (line := await reader.readline()).endswith(b"\n"):
        reply = await server.handle(line)
        if reply.id:
            send(reply)


def main() -> None:
    """Run until standard input ends."""
    # On Ctrl-C, splitbrain heals the faults first and then stops this process.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    reuse_large_blocks()
    asyncio.run(_serve())
    # Do not wait for open connections.
    os._exit(0)


if __name__ == "__main__":
    main()
