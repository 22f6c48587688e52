"""A small run for journal and heal tests: ``driver.py DIRECTORY LABEL [SETTING ...] [PROGRAM]``.

It performs each kind of action once on one node, and then closes the testbed. The journal's test
hooks can kill it at any record. The program is ``sleep`` or ``elusive.py``. The settings are:

- ``wait``: wait to be killed, with the node paused and a link cut.
- ``signals``: do not create cgroups.
- ``power``: enable power loss for the node.
- ``hosts=...``: run on these hosts over SSH.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Program, RunInfo
from splitbrain.env.random import Random
from splitbrain.substrates.heal import heal
from splitbrain.substrates.journal import FileJournal
from splitbrain.substrates.local import LocalSubstrate
from splitbrain.substrates.real import process
from splitbrain.substrates.ssh.substrate import SshSubstrate


def has_forked(path: Path) -> bool:
    """Return whether ``elusive.py`` has forked."""
    return path.exists() and {*path.read_bytes()} == {*b"gm"}


async def main(directory: str, label: str, *arguments: str) -> None:
    settings = [
        argument
        for argument in arguments
        if argument in ("wait", "signals", "power") or argument.startswith("hosts=")
    ]
    hosts = "".join(argument.removeprefix("hosts=") for argument in settings if "=" in argument)
    argv = arguments[len(settings) :] or ("sleep", "600")
    await asyncio.to_thread(heal)  # as every command does before creating a journal
    journal = FileJournal(f"{directory}/journal.jsonl", label=label)
    run = RunInfo(
        spec=TestSpec(
            workload="none",
            nodes=("n1", "n2"),
            options={"hosts": hosts} if hosts else {"cut-mode": "hold"},
        ),
        directory=directory,
        label=label,
        random=Random(7),
        journal=journal,
        events=lambda _: None,
        power="power" in settings,
    )
    testbed = await (SshSubstrate() if hosts else LocalSubstrate()).open(run)
    node = testbed.node("n1")
    await node.start(Program(name="program", argv=argv))
    while argv[0] != "sleep" and not has_forked(Path(argv[-1])):  # noqa: ASYNC110 - polls a file
        await asyncio.sleep(0.01)
    await node.pause()
    await testbed.net.cut("a", (("n1", "n2"),))
    if "wait" in settings:
        sys.stdout.write("ready\n")
        sys.stdout.flush()
        await asyncio.sleep(600)
    await node.resume()
    await node.kill()
    await node.restart()
    await testbed.net.heal("a")
    await testbed.close()
    assert journal.close()


if __name__ == "__main__":
    if "signals" in sys.argv:
        process.writable_cgroups = lambda: ()
    asyncio.run(main(*sys.argv[1:]))
