"""A kill or a power loss strikes exactly before or after a program's disk call."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
from typing import Any

import pytest

from splitbrain.contracts.testbed import Program, Testbed
from splitbrain.history.op import NEMESIS, Op
from splitbrain.substrates.lossy_disk.calls import Trap
from splitbrain.substrates.lossy_disk.client import MountedDisk, why_impossible
from tests.nemesis.conftest import make_inert
from tests.substrates.local.test_bare_programs import make_nemesis

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(why_impossible() is not None, reason=str(why_impossible())),
]

# Each step is a call that returns to the shell, which then prints its name. Another process keeps
# appending to a second file.
STEPS = """
cd "$1"
rm -f a b noise
printf old > b
sync b .
echo "ready $2"
(while :; do echo x >> noise; sleep 0.01; done) &
until [ -e go ]; do sleep 0.02; done
rm go
printf 1 >> a; echo "first $2"
printf 2 >> a; echo "second $2"
sync a; echo "synced $2"
mv a b; echo "renamed $2"
: > b; echo "truncated $2"
rm b; echo "removed $2"
exec sleep 600
"""

CRASHES = [
    # The fault, its trigger point, the last step that returned, and the contents of a and b
    ("kill", "before-write(a)#2", "first", b"1", b"old"),
    ("kill", "after-write(a)#2", "first", b"12", b"old"),
    ("power", "after-fsync(a)", "second", b"12", b"old"),
    ("power", "before-fsync(a)", "second", None, b"old"),
    ("kill", "before-create(a)", "ready", None, b"old"),
    ("kill", "before-rename(a)", "synced", b"12", b"old"),
    ("kill", "after-rename(b)", "synced", None, b"12"),
    ("kill", "before-truncate(b)", "renamed", None, b"12"),
    ("kill", "after-truncate(b)", "renamed", None, b""),
    ("kill", "after-unlink(b)", "truncated", None, None),
]


async def read(node: Any, name: str) -> bytes | None:
    with contextlib.suppress(FileNotFoundError):
        return await node.get(f"{node.data_dir}/{name}")
    return None


async def strike(testbed: Any, spec: Any, fault: str, at: str, script: str = STEPS) -> Any:
    """Start the program, and return the value of a fault that waits for one of its calls."""
    node = testbed.node("n2")
    number = str(node.state().incarnation + 1)
    await node.start(
        Program(name="steps", argv=("sh", "-c", script, "sh", node.data_dir, number))
    )
    while f"ready {number}" not in await node.log_tail():  # noqa: ASYNC110 - polls a log
        await asyncio.sleep(0.01)
    value = {"id": "f", "fault": fault, "parameters": {"at": at, "within_s": 60}}
    op = Op(process=NEMESIS, type="invoke", f=f"start-{fault}", value=value)
    start = asyncio.create_task(make_nemesis(testbed, spec).invoke(op))
    await asyncio.sleep(0.05)  # the request for the traps is sent first
    await node.control("disk-seen", {})
    await node.exec(["touch", f"{node.data_dir}/go"])
    return (await start).value


@pytest.fixture
def case(request: pytest.FixtureRequest) -> Any:
    case = request.getfixturevalue(f"{getattr(request, 'param', 'local')}_case")
    case.nodes, case.power = ("n2",), True
    return case


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("case", "crashes"),
    [
        pytest.param("local", CRASHES, id="local"),
        pytest.param(
            "docker", CRASHES, id="docker", marks=[pytest.mark.docker, pytest.mark.deep]
        ),
        pytest.param("ssh", CRASHES, id="ssh", marks=[pytest.mark.ssh, pytest.mark.deep]),
    ],
    indirect=["case"],
)
def test_crash_strikes_exactly_at_the_call(case, crashes) -> None:
    async def body(testbed: Testbed) -> None:
        node = testbed.node("n2")
        for fault, at, last_step, a, b in crashes:
            value = await strike(testbed, case.run_info().spec, fault, at)
            assert [proof.get("effective") for proof in value["proof"]] == [True], at
            assert (await node.log_tail())[-1] == f"{last_step} {node.state().incarnation}", at
            assert (await read(node, "a") or None, await read(node, "b")) == (a, b), at
        value = await strike(testbed, case.run_info().spec, "kill", r"log(^removed \d+$)")
        assert value["parameters"]["event"] == f"n2 logged: removed {len(crashes) + 1}"
        assert testbed.crashes() == ()

    case.run(body, start=False)


def test_rename_over_an_open_file_is_never_half_done(case) -> None:
    script = STEPS.replace("rm go", "rm go; exec 3< b")
    at = ["before-rename(b)", "before-unlink(b)", "after-unlink(b)", "after-rename(b)"]

    async def body(testbed: Testbed) -> None:
        value = await strike(testbed, case.run_info().spec, "kill", at, script)
        assert value["parameters"]["event"] == "n2 had just renamed a to b"
        assert await read(testbed.node("n2"), "b") == b"12"

    case.run(body, start=False)


def test_pause_at_a_call_lets_it_take_effect_and_a_failed_kill_is_disproven(case) -> None:
    async def body(testbed: Testbed) -> None:
        node, spec = testbed.node("n2"), case.run_info().spec
        value = await strike(testbed, spec, "pause", "before-rename(a)")
        assert [proof["effective"] for proof in value["proof"]] == [True]
        await node.kill()
        value = await strike(make_inert(testbed), spec, "kill", "before-rename(a)")
        assert [proof["effective"] for proof in value["proof"]] == [False, False]
        while "removed 2" not in await node.log_tail():  # noqa: ASYNC110 - the hold has ended
            await asyncio.sleep(0.01)

    case.run(body, start=False)


def test_held_call_continues_when_splitbrain_disconnects(tmp_path) -> None:
    backing, mount = tmp_path / "backing", tmp_path / "mount"
    backing.mkdir()
    mount.mkdir()

    async def main() -> None:
        disk = await MountedDisk.mount(str(backing), str(mount))
        try:
            await disk.set_traps("f", [Trap(kind="create", hold_s=3600)])
            argv = [sys.executable, "-c", f"open({str(mount / 'file')!r}, 'w').close()"]
            with subprocess.Popen(argv) as program:  # noqa: ASYNC220
                while await disk.hit("f") is None:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
                assert program.poll() is None
                disk.disconnect()
                assert await asyncio.to_thread(program.wait) == 0
            assert os.listdir(mount) == ["file"]
        finally:
            await disk.unmount()

    asyncio.run(main())
