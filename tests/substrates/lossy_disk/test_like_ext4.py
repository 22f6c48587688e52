"""The lossy disk loses at least what real ext4 loses, and keeps what POSIX guarantees."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from splitbrain.substrates.lossy_disk.client import why_impossible
from tests.substrates.lossy_disk.posix_oracle import Call, Oracle, Tree, array, random_program
from tests.substrates.lossy_disk.runners import Ext4, Mount, mounted
from tests.substrates.lossy_disk.scenarios import SCENARIOS, TIMED_SCENARIOS

pytestmark = [
    pytest.mark.deep,
    pytest.mark.processes,
    pytest.mark.skipif(why_impossible() is not None, reason=str(why_impossible())),
    pytest.mark.skipif(os.geteuid() != 0, reason="mounting ext4 requires root"),
    pytest.mark.skipif(not shutil.which("mkfs.ext4"), reason="mkfs.ext4 is not installed"),
]

RANDOM_PROGRAMS = 300
"""With more programs, ext4 itself fails the oracle on seed 2512. It drops the end of an O_DSYNC
write that lies between a file's synced length and a later, unsynced append.
"""


@pytest.fixture
def ext4(tmp_path: Path) -> Ext4:
    try:
        return Ext4(tmp_path)
    except subprocess.CalledProcessError as error:
        pytest.skip(f"cannot mount ext4 on a loop device: {error.stderr.strip()}")


def keeps_no_more(oracle: Oracle, ours: Tree, theirs: Tree, torn: set[str]) -> bool:
    """Return whether the lossy disk (``ours``) kept no more than ext4 (``theirs``).

    Its names must be no newer than ext4's, and ext4 must have all the new data that it kept. Torn
    files keep random sectors, as they can on a real disk, so they only need to be incomplete.
    """

    def holds(our_snapshot: int, their_snapshot: int) -> bool:
        their_files = {
            node: theirs[path] for path, node in oracle.snapshots[their_snapshot][1].items()
        }
        our_names = oracle.snapshots[our_snapshot][1]
        torn_nodes = {our_names.get(path) for path in torn}
        for path, node in our_names.items():
            if node.kind != "file" or their_files.get(node, node.data) == node.data:
                continue
            latest, our, their = (
                array(it, len(node.data)) for it in (node.data, ours[path], their_files[node])
            )
            kept_only_by_us = (latest != 0) & (our == latest) & (their != latest)
            if ours[path] == node.data if node in torn_nodes else kept_only_by_us.any():
                return False
        return True

    return any(
        our_snapshot <= their_snapshot and holds(our_snapshot, their_snapshot)
        for our_snapshot in oracle.explanations(ours)
        for their_snapshot in oracle.explanations(theirs)
    )


async def compare(
    program: list[Call], mount: Mount, ext4: Ext4, seed: int
) -> tuple[Tree, Tree]:
    """Run the program on the lossy disk and on ext4, check the results, and return both."""
    oracle, theirs = Oracle(program), ext4.run(program)
    ours, lost = await mount.run(program, seed)
    torn = {path.removeprefix("/program/") for path in lost.torn}
    assert oracle.explanations(theirs), f"seed {seed}: the oracle rejects ext4's result"
    assert oracle.explanations(ours), f"seed {seed}: lost data that POSIX guarantees"
    assert keeps_no_more(oracle, ours, theirs, torn), f"seed {seed}: kept data that ext4 lost"
    return ours, theirs


@pytest.mark.parametrize("name", [*SCENARIOS, *TIMED_SCENARIOS])
def test_scenario_loses_what_ext4_loses(tmp_path: Path, ext4: Ext4, name: str) -> None:
    program, expected = (SCENARIOS | TIMED_SCENARIOS)[name]
    expiry_s = int(Path("/proc/sys/vm/dirty_expire_centisecs").read_text()) / 100
    if expiry_s > 30 and Oracle(program).now_s > 30:
        pytest.skip(
            f"dirty pages expire after {expiry_s:g} s on this machine, instead of the "
            "default 30 s"
        )

    async def main() -> None:
        async with mounted(tmp_path) as mount:
            ours, _ = await compare(program, mount, ext4, 1)
            assert ours.get("f") == expected

    asyncio.run(main())


def test_random_programs_lose_what_ext4_loses(tmp_path: Path, ext4: Ext4) -> None:
    async def main() -> None:
        ext4_losses = 0
        async with mounted(tmp_path) as mount:
            for seed in range(RANDOM_PROGRAMS):
                program = random_program(seed)
                _, theirs = await compare(program, mount, ext4, seed)
                ext4_losses += theirs != Oracle(program).visible()
        assert ext4_losses > RANDOM_PROGRAMS / 2, (
            "ext4 lost data too rarely for a useful comparison"
        )

    asyncio.run(main())
