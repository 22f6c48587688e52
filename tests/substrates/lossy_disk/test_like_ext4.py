"""Compared with real ext4, the mount loses what ext4 loses, and keeps what POSIX guarantees."""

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

RANDOM_PROGRAMS = 1000
"""Of the later seeds, ext4 itself fails 2512: it drops the end of an O_DSYNC write that lies between
the synced length of a file and a later, unsynced append."""


@pytest.fixture
def ext4(tmp_path: Path) -> Ext4:
    try:
        return Ext4(tmp_path)
    except subprocess.CalledProcessError as error:
        pytest.skip(f"cannot mount ext4 on a loop device: {error.stderr.strip()}")


def keeps_no_more(oracle: Oracle, ours: Tree, theirs: Tree, torn: set[str]) -> bool:
    """Whether our names are no newer than theirs, and they have all the latest bytes that we have.

    Our torn files keep random sectors, as a real disk may, so they only have to be incomplete.
    """

    def holds(our_moment: int, their_moment: int) -> bool:
        their_files = {
            node: theirs[path] for path, node in oracle.moments[their_moment][1].items()
        }
        our_names = oracle.moments[our_moment][1]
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
        our_moment <= their_moment and holds(our_moment, their_moment)
        for our_moment in oracle.explanations(ours)
        for their_moment in oracle.explanations(theirs)
    )


async def compare(
    program: list[Call], mount: Mount, ext4: Ext4, seed: int
) -> tuple[Tree, Tree]:
    """Run the program on both file systems, check the results, and return ours and ext4's."""
    oracle, theirs = Oracle(program), ext4.run(program)
    ours, lost = await mount.run(program, seed)
    torn = {path.removeprefix("/program/") for path in lost.torn}
    assert oracle.explanations(theirs), f"seed {seed}: the oracle rejects what ext4 left"
    assert oracle.explanations(ours), f"seed {seed}: we lost what POSIX guarantees"
    assert keeps_no_more(oracle, ours, theirs, torn), f"seed {seed}: we kept what ext4 lost"
    return ours, theirs


@pytest.mark.parametrize("name", [*SCENARIOS, *TIMED_SCENARIOS])
def test_scenario_loses_what_ext4_loses(tmp_path: Path, ext4: Ext4, name: str) -> None:
    program, expected = (SCENARIOS | TIMED_SCENARIOS)[name]
    expiry_s = int(Path("/proc/sys/vm/dirty_expire_centisecs").read_text()) / 100
    if expiry_s > 30 and Oracle(program).now_s > 30:
        pytest.skip(f"dirty pages expire after {expiry_s:g} s here instead of the default 30 s")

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
        assert ext4_losses > RANDOM_PROGRAMS / 2, "the comparison had little to compare"

    asyncio.run(main())
