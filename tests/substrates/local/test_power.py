"""Power loss for programs without a control socket: unsynced data is lost and listed in the proof."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest

from splitbrain.contracts.testbed import Program, Testbed
from splitbrain.history.op import NEMESIS, Op
from splitbrain.substrates.heal import heal
from splitbrain.substrates.lossy_disk.client import why_impossible
from splitbrain.substrates.tools.private import private_path
from tests.substrates.driven import Driven
from tests.substrates.local.test_bare_programs import make_nemesis

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(why_impossible() is not None, reason=str(why_impossible())),
]

WRITER = """
cd "$1"
echo synced > safe
sync safe .
for name in $3; do echo unsynced >> "$name"; done
touch "$2"
exec sleep 600
"""


async def start(testbed: Testbed, *unsynced: str) -> Path:
    """Start a program that syncs only one of its files, and return its data directory."""
    node = testbed.node("n1")
    ready = f"{node.config_dir}/ready"
    argv = ("sh", "-c", WRITER, "sh", node.data_dir, ready, " ".join(unsynced))
    await node.start(Program(name="writer", argv=argv))
    while not os.path.exists(ready):  # noqa: ASYNC110, ASYNC240 - polls a file
        await asyncio.sleep(0.01)
    os.remove(ready)
    return Path(node.data_dir)


async def lose_power(testbed: Testbed, spec: Any, node: str = "n1") -> Any:
    """Inject the ``power`` fault, and return its proof of effect."""
    value = {"id": "f", "fault": "power", "targets": [node]}
    op = Op(process=NEMESIS, type="invoke", f="start-power", value=value)
    completion: Any = await make_nemesis(testbed, spec).invoke(op)
    (proof,) = completion.value["proof"]
    return proof


@pytest.mark.parametrize("keep_data", [False, True])
def test_unsynced_data_is_lost_and_listed_in_the_proof(local_case, keep_data) -> None:
    local_case.nodes, local_case.power = ("n1",), True
    local_case.options["keep-data"] = keep_data
    kept_data = local_case.directory / "data" / "n1"

    async def body(testbed: Testbed) -> None:
        data = await start(testbed, "tail")
        assert data.is_mount()
        await testbed.node("n1").kill()
        assert {path.name for path in data.iterdir()} == {"safe", "tail"}, (
            "a kill must not lose data"
        )
        await start(testbed, "tail")
        proof = await lose_power(testbed, local_case.run_info().spec)
        assert proof["effective"] is True
        assert "(tail" in proof["observed"]
        assert (data / "safe").read_text() == "synced\n"
        assert (data / "tail").read_text() == ""
        await start(testbed, "later")

    local_case.run(body, start=False)
    assert not os.path.ismount(kept_data)
    assert kept_data.exists() == keep_data
    if keep_data:
        assert (kept_data / "later").read_text() == "unsynced\n"


def test_power_loss_has_no_effect_on_a_program_that_never_wrote(local_case) -> None:
    local_case.nodes, local_case.power = ("n1",), True
    spec = local_case.run_info().spec

    async def body(testbed: Testbed) -> None:
        await testbed.node("n1").start(Program(name="idle", argv=("sleep", "600")))
        proof = await lose_power(testbed, spec)
        assert proof["masked"] == "idleness"
        assert "the disk had no data" in proof["observed"]
        await start(testbed)
        proof = await lose_power(testbed, spec)
        assert proof["effective"] is True
        assert "all data was synced" in proof["observed"]

    local_case.run(body, start=False)


def test_data_written_during_setup_survives(local_case) -> None:
    local_case.nodes, local_case.power = ("n1",), True

    async def body(testbed: Any) -> None:
        data = await start(testbed, "settings")
        await testbed.settle()
        await testbed.node("n1").power()
        assert (data / "settings").read_text() == "unsynced\n"

    local_case.run(body, start=False)


def test_runs_without_power_loss_use_plain_directories(local_case) -> None:
    local_case.nodes = ("n1",)

    async def body(testbed: Testbed) -> None:
        assert not (await start(testbed)).is_mount()

    local_case.run(body, start=False)


def test_heal_unmounts_the_disks_of_a_killed_run(tmp_path) -> None:
    driven = Driven(tmp_path / "run", "wait", "power")
    try:
        driven.wait_ready()
        data = Path(private_path("data", driven.label, holds_data=True), "data", "n1")
        assert os.path.ismount(data)
        driven.kill()
        report = heal(driven.state)
        assert report.left == ()
        assert report.healed == (driven.label,)
        assert not data.parents[1].exists()
    finally:
        driven.clean_up()
