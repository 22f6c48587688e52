"""Built-in faults and plugin faults are written, registered and run in the same way."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain import FaultInjector, HarnessError, Injection, Stream, Unsupported
from splitbrain.checkers.bands import ONE_SHOT, fault_bands
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random
from splitbrain.nemesis.base import FaultContext, checked_draw
from splitbrain.nemesis.faults import restart
from splitbrain.results.runs import read_run
from splitbrain.runner import catalog
from splitbrain.runner.resolve import resolve
from tests.runs import run_stored

from .conftest import ALL_ROLES, MINITIKV, Stand, drawing

HICCUP = """
from splitbrain import Fault, FaultInjector, Options, option


class HiccupOptions(Options, owner="hiccup"):
    hiccups: int = option(1, "Number of times that the node is paused.")


class Hiccup(FaultInjector):
    name = "hiccup"
    description = "Pauses a node briefly."
    legend = "node had a hiccup"
    one_shot = True
    kind = Fault.PAUSE
    options_type = HiccupOptions

    async def start(self, injection):
        name, *_ = await self.resolve_targets(injection)
        node, states = self.run.testbed.node(name), []
        for _ in range(self.options.hiccups):
            await node.pause()
            states.append((await node.observe()).process)
            await node.resume()
        return [self.proof(name, "stopped" in states, ",".join(states))]


NEMESES = {"hiccup": Hiccup}
OPTIONS = HiccupOptions.declarations()
"""


def load(path: Path, text: str) -> catalog.Catalog:
    path.write_text(text)
    return catalog.load([str(path)], catalog.builtin())


def spec_of(fault: str, **options: int) -> TestSpec:
    return TestSpec(
        workload="register",
        substrate="sim",
        nemesis=(fault,),
        time_limit_s=15,
        rate_hz=20,
        options=options,
    )


def test_copy_of_a_built_in_fault_works_as_a_plugin(tmp_path: Path) -> None:
    text = Path(restart.__file__).read_text().replace('"restart"', '"reboot"')
    names = load(
        tmp_path / "reboot.py",
        re.sub(r"from splitbrain\S+ import", "from splitbrain import", text),
    )
    histories = []
    for fault in ("restart", "reboot"):
        finished = run_stored(spec_of(fault), names, tmp_path / "store")
        assert finished.verdict == "valid", finished.sentence
        bands = fault_bands(read_run(finished.directory).history)
        assert {band.fault for band in bands} == {fault}
        histories.append([(band.begin_ns, band.end_ns, band.value["proof"]) for band in bands])
    assert histories[0] == histories[1]


def test_a_plugin_declares_its_legend_and_options(tmp_path: Path) -> None:
    names = load(tmp_path / "hiccup.py", HICCUP)
    finished = run_stored(spec_of("hiccup", hiccups=2), names, tmp_path / "store")
    assert finished.verdict == "valid", finished.sentence
    bands = fault_bands(read_run(finished.directory).history)
    assert {(band.once, band.value["proof"][0]["observed"]) for band in bands} == {
        (True, "stopped,stopped")
    }
    assert "node had a hiccup" in (finished.directory / "report.html").read_text()


@pytest.mark.parametrize(
    ("requirement", "problem"),
    [
        ("kind = Fault.OOM", "fault 'hiccup' is not supported on sim"),
        ("admin_action = 'burp'", "fault 'hiccup' needs the admin action 'burp'"),
    ],
)
def test_the_requirements_of_a_plugin_are_checked_before_the_run(
    tmp_path: Path, requirement: str, problem: str
) -> None:
    names = load(tmp_path / "hiccup.py", HICCUP.replace("kind = Fault.PAUSE", requirement))
    with pytest.raises(Unsupported, match=problem):
        resolve(spec_of("hiccup"), names)


async def test_every_bundled_fault_draws_valid_injections(stand: Stand) -> None:
    context = FaultContext(stand.run, MINITIKV.system)
    for name, nemesis in MINITIKV.nemeses.items():
        for number in range(30):
            injection = checked_draw(context.instance(nemesis), Random(number).stream(name))
            assert set(injection.targets) <= set(ALL_ROLES)


def test_invalid_draw_is_reported_with_its_class() -> None:
    class Rot(FaultInjector):
        name = "rot"

        def draw(self, stream: Stream) -> Injection:
            return Injection("rust", "n1")  # type: ignore[arg-type]

    problems = "targets must be a list of names, not 'n1'; fault must be one of rot, not 'rust'"
    with pytest.raises(HarnessError, match=rf"Rot.* violated its contract in draw: {problems}"):
        checked_draw(drawing({"rot": Rot})["rot"], Random(1).stream("rot"))


def test_faults_that_stored_histories_treat_as_one_shot_are_still_one_shot() -> None:
    assert {name for name, fault in MINITIKV.injectors.items() if fault.one_shot} >= ONE_SHOT


def test_postgres_run_does_not_import_minitikv_faults(tmp_path: Path) -> None:
    """A plugin's options would be compared with those of every bundled module."""
    (tmp_path / "hiccup.py").write_text(HICCUP + "del OPTIONS")
    program = """
import contextlib, sys
from splitbrain.cli import main
with contextlib.suppress(SystemExit):
    faults = "--nemesis all,hiccup --option targets=leader --load hiccup.py"
    main(f"run append --system postgres {faults} --dry-run".split())
assert "splitbrain.nemesis.packages" in sys.modules
assert not [name for name in sys.modules if name.startswith("splitbrain.systems.minitikv.faults.")]
"""
    subprocess.run([sys.executable, "-c", program], check=True, cwd=tmp_path)
