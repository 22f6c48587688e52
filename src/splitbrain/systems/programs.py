"""Builds and starts the programs of a system's nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

import msgspec

from splitbrain.contracts.declarations import Server
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.substrates.tools.keeper import WORKING_DIRECTORY
from splitbrain.substrates.tools.procfs import LAUNCHER


def program_on(
    system: SystemUnderTest,
    spec: TestSpec,
    testbed: Testbed,
    name: str,
    build: Callable[[Node, Links], Program] | None = None,
) -> Program:
    """Return a node's program from ``build``, or else from the system's ``program`` method."""
    node = testbed.node(name)
    server = system.server
    links = (
        Links.direct(testbed.nodes, name)
        if has_same_addresses(server, spec)
        else testbed.links(name)
    )
    program = build(node, links) if build else system.program(spec, node, links)
    added = {LAUNCHER: "1"} if server.launcher else {}
    if server.native and spec.uses_local_programs:
        added[WORKING_DIRECTORY] = node.data_dir
    if not added:
        return program
    return msgspec.structs.replace(program, environment={**program.environment, **added})


async def start_programs(
    system: SystemUnderTest, spec: TestSpec, testbed: Testbed, nodes: Iterable[str]
) -> None:
    programs = {name: program_on(system, spec, testbed, name) for name in nodes}
    await asyncio.gather(
        *(testbed.node(name).start(program) for name, program in programs.items())
    )


def has_same_addresses(server: Server, spec: TestSpec) -> bool:
    if callable(server.same_addresses):
        return server.same_addresses(spec)
    return server.same_addresses
