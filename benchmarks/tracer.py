"""Measure what the sandbox and the tracer of a sweep cost, for several kinds of operation.

Each loop runs in a new Python process, first unconfined, and then traced in a sandbox. As in a sweep,
the proxy holds each change to a file. The script prints the best of several runs, and asserts nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import NullJournal, RunInfo
from splitbrain.env.random import Random
from splitbrain.substrates.proxy import LinkSpec
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.sandbox.launch import Permissions, run_in_sandbox
from splitbrain.substrates.tools.private import data_parent
from splitbrain.substrates.tools.process_tree import command

RUNS = 3
LOOP = """
import os, socket, subprocess, sys, time
a, b = socket.socketpair()
address = "127.0.0.1", int(sys.argv[1])
file = os.open("file", os.O_WRONLY | os.O_CREAT)
began = time.perf_counter()
for _ in range({count}):
    {statement}
print((time.perf_counter() - began) / {count}, file=sys.stderr)
"""
OPERATIONS = {
    "computation": (2000, "sum(range(1000))"),
    "round trip with send and recv": (5000, "a.send(b'x'); b.send(b.recv(1)); a.recv(1)"),
    "round trip with write and read": (
        1000,
        "os.write(a.fileno(), b'x'); os.write(b.fileno(), b.recv(1)); a.recv(1)",
    ),
    "connection to the proxy": (300, "with socket.socket() as s: s.connect(address)"),
    "write to a file": (200, "os.write(file, b'x')"),
    "start of a child process": (50, "subprocess.run('true')"),
}


async def output_of(argv: Sequence[str], directory: Path) -> bytes:
    process = await asyncio.create_subprocess_exec(
        *argv, cwd=directory, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    _, output = await process.communicate()
    return output


async def loop_s(prefix: Sequence[str], program: str, directory: Path, port: int) -> float:
    argv = [*prefix, *command([sys.executable, "-S", "-c", program, str(port)])]
    return min([float(await output_of(argv, directory)) for _ in range(RUNS)])


async def start_s(prefix: Sequence[str], directory: Path) -> float:
    times_s = []
    for _ in range(RUNS):
        began_s = time.perf_counter()
        await output_of([*prefix, "true"], directory)
        times_s.append(time.perf_counter() - began_s)
    return min(times_s)


def print_row(name: str, duration_s: float) -> None:
    print(f"  {name:34}{duration_s * 1e6:10,.1f} µs", flush=True)


async def measure(directory: Path) -> None:
    run = RunInfo(
        spec=TestSpec(workload="register"),
        directory=str(directory),
        label=f"splitbrain-benchmark-{os.getpid()}",
        random=Random(0),
        journal=NullJournal(),
        events=lambda _: None,
    )
    async with contextlib.AsyncExitStack() as resources:
        proxies = await Proxies.start(run, str(directory / "proxy.log"))
        resources.push_async_callback(proxies.close)
        link = LinkSpec(name="program->files", port=0, files=str(directory / "socket"))
        await proxies.open([link], 0)
        await proxies.watch([link.name], proxies.release)
        with inside.own_work():  # it stands for the proxy, and accepts nothing
            listener = socket.create_server(("127.0.0.1", 0), backlog=4096)
        _, port = resources.enter_context(listener).getsockname()
        files = {"address": link.files, "roots": {str(directory): ""}, "ignored": []}
        sandbox = inside.current()
        print("traced in a sandbox" if sandbox.is_confined else "unconfined")
        prefix = sandbox.tracing_prefix("program", files, is_keeper=True)
        for name, (count, statement) in OPERATIONS.items():
            program = LOOP.format(count=count, statement=statement)
            print_row(name, await loop_s(prefix, program, directory, port))
        prefix = sandbox.tracing_prefix("client", files, is_keeper=False)
        print_row("start of an --act command", await start_s(prefix, directory))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir=data_parent()) as scratch:
        asyncio.run(measure(Path(scratch).resolve()))
    if not inside.current().is_confined:
        raise SystemExit(run_in_sandbox([sys.executable, __file__], Permissions()))
