"""A power loss exposes missing syncs, and never loses data that POSIX guarantees."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path

import pytest

from splitbrain.substrates.lossy_disk.client import why_impossible
from tests.rotation import deep_seeds
from tests.substrates.lossy_disk.posix_oracle import Oracle, random_program
from tests.substrates.lossy_disk.runners import DirectCalls, mounted, on_disk
from tests.substrates.lossy_disk.scenarios import (
    OLD,
    SCENARIOS,
    SYNC_DIRECTORY,
    SYNCED_RENAME,
    TIMED_SCENARIOS,
    put,
)

needs_mount = pytest.mark.skipif(why_impossible() is not None, reason=str(why_impossible()))


@pytest.mark.parametrize("name", [*SCENARIOS, *TIMED_SCENARIOS])
def test_scenario_has_the_same_result_with_every_seed(tmp_path: Path, name: str) -> None:
    program, expected = (SCENARIOS | TIMED_SCENARIOS)[name]
    for seed in range(8):
        assert on_disk(program, tmp_path, seed)[0].get("f") == expected


@needs_mount
@pytest.mark.processes
def test_scenarios_have_the_same_results_through_the_kernel(tmp_path: Path) -> None:
    async def main() -> list[str]:
        async with mounted(tmp_path) as mount:
            return [
                name
                for name, (program, expected) in SCENARIOS.items()
                if (await mount.run(program, 1))[0].get("f") != expected
            ]

    assert asyncio.run(main()) == []


def test_oracle_rejects_broken_guarantees() -> None:
    other = {"other": b"1234"}
    overwrite = Oracle([*OLD, *put("f", b"new", flags=0)])
    assert all(overwrite.explanations({"f": it, **other}) for it in (b"old", b"new", b"nlw"))
    assert not any(overwrite.explanations({"f": it, **other}) for it in (b"ol", b"o\0d", None))
    renamed = Oracle(SYNCED_RENAME)
    assert renamed.explanations({"f": b"old", "t": b"new", **other})
    assert not renamed.explanations({"t": b"new", **other})
    synced = Oracle([*SYNCED_RENAME, SYNC_DIRECTORY])
    assert not synced.explanations({"f": b"old", "t": b"new", **other})


@pytest.mark.parametrize(
    "seeds", [pytest.param(range(400), id="few"), *deep_seeds(range(400, 4000))]
)
def test_random_programs_keep_what_posix_guarantees(tmp_path: Path, seeds: range) -> None:
    for seed in seeds:
        program, oracle = random_program(seed, waits=seed % 2 == 0), Oracle([])
        with tempfile.TemporaryDirectory(dir=tmp_path) as backing:
            calls = DirectCalls(Path(backing))
            for name, *arguments in program:
                getattr(calls, name)(*arguments)
                getattr(oracle, name)(*arguments)
                for fd, inode in calls.files.items():
                    assert calls.disk.read(inode, 1 << 20, 0) == oracle.files[fd][0].data, seed
            tree, lost = calls.lose_power(seed)
        assert oracle.explanations(tree), seed
        assert lost.files or tree == oracle.visible(), seed


@needs_mount
@pytest.mark.processes
def test_random_programs_keep_what_posix_guarantees_through_the_kernel(tmp_path: Path) -> None:
    async def main() -> None:
        async with mounted(tmp_path) as mount:
            for seed in range(60):
                program = random_program(seed)
                tree, _ = await mount.run(program, seed)
                assert Oracle(program).explanations(tree), seed

    asyncio.run(main())
