"""A bundled fault is one file: lists, random schedules, proofs and reports find it by themselves."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.checkers.bands import ONE_SHOT, fault_bands
from splitbrain.contracts.spec import TestSpec
from splitbrain.nemesis import bundled, described, faults, options, schedulable
from splitbrain.results.runs import read_run
from splitbrain.runner import catalog
from tests.runs import run_stored

HICCUP = """
from splitbrain.contracts.option import Option
from splitbrain.nemesis.base import Draft
from splitbrain.nemesis.bundled import BundledFamily, Description

OPTIONS = {"hiccup-roles": Option(words="whom hiccups hit")}


class HiccupFamily(BundledFamily):
    described = (Description("hiccup", "a node stands still", "node had a hiccup", once=True),)

    def draft(self, name, stream):
        return Draft(fault=name, targets=("leader",), lasting=False)

    async def start(self, act):
        names, parameters = await self._targets(act)
        node = self._world.testbed.node(names[0])
        await node.pause()
        seen = (await node.observe()).process
        await node.resume()
        return names, parameters, [self._masked(names[0], seen == "stopped", seen)]
"""


@pytest.fixture
def hiccup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / "hiccup.py").write_text(HICCUP)
    caches = (bundled._modules, bundled.families, bundled.descriptions, bundled.bundled_options)
    monkeypatch.setattr(faults, "__path__", [*faults.__path__, str(tmp_path)])
    for cache in caches:
        cache.cache_clear()
    yield
    for cache in caches:
        cache.cache_clear()
    sys.modules.pop("splitbrain.nemesis.faults.hiccup", None)


@pytest.mark.usefixtures("hiccup")
def test_a_new_file_is_a_new_fault(tmp_path: Path) -> None:
    names = catalog.builtin()
    assert described()["hiccup"].words == "a node stands still"
    assert "hiccup-roles" in options()
    spec = TestSpec(workload="register", substrate="sim", nemesis=("hiccup",), time_limit_s=12)
    finished = run_stored(spec, names, tmp_path / "store")
    assert finished.verdict == "valid", finished.sentence
    bands = fault_bands(read_run(finished.directory).history)
    assert bands
    assert all(band.once and band.end_ns for band in bands)
    assert "node had a hiccup" in (finished.directory / "report.html").read_text()


def test_the_faults_of_stored_histories_are_over_when_they_were() -> None:
    one_shot = {name for name, description in schedulable().items() if description.once}
    assert one_shot >= ONE_SHOT, "a new one says so by itself"
    in_all = [fault.in_all for fault in described().values() if fault.in_all]
    assert in_all == list(range(1, len(in_all) + 1)), "the draws of a seed depend on this order"
