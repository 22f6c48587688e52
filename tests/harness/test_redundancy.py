"""The experiment that pauses a minority at the end of a run, and a hunt's control runs for it."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.harness.observers import redundancy
from tests.runs import run_stored

PLUGIN = str(Path(__file__).with_name("quorum_store.py"))
RESTART = (
    ScheduledFault(time_ns=100_000_000, f="start-kill", targets=("n3",), id="k"),
    ScheduledFault(time_ns=200_000_000, f="stop-kill", targets=("n3",), id="k"),
)


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.setattr(redundancy, "_BRIEF_RANGE_S", (0.5, 0.5))

    def run(flaw, nodes=3, schedule=RESTART, **options):
        spec = TestSpec(
            workload="register",
            system="quorum-store",
            substrate="local",
            load=(PLUGIN,),
            nodes=tuple(f"n{number + 1}" for number in range(nodes)),
            concurrency=nodes,
            rate_hz=500,
            time_limit_s=0.4,
            schedule=schedule,
            options={
                "flaw": flaw,
                "require-redundancy": True,
                "recovery-seconds": 1,
                **options,
            },
        )
        return run_stored(spec, Catalogs().of(spec.load), tmp_path)

    return run


@pytest.mark.deep_except("3")
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_node_that_stays_behind_is_named(run, nodes):
    assert run("none", nodes).valid
    result = run("laggard", nodes)
    assert result.reason == "lost-redundancy"
    assert "check whether n3 stays behind" in "\n".join(result.details)


@pytest.mark.deep
def test_no_node_is_blamed_if_none_can_be_spared(run):
    result = run("ghost-voter")
    assert result.reason == "lost-redundancy"
    assert "check whether another node stays behind" in "\n".join(result.details)


@pytest.mark.deep
def test_every_follower_is_needed_although_one_is_essential(run):
    assert run("laggard", 5, **{"essential-nodes": "n5"}).reason == "lost-redundancy"


@pytest.mark.deep
def test_an_essential_node_is_left_alone(run):
    assert run("needs-n2", 5, schedule=()).sentence.endswith("could not work without n2")
    assert run("needs-n2", **{"essential-nodes": "n2"}).valid


@pytest.mark.deep
def test_a_requirement_that_cannot_be_tested_is_not_met(run):
    result = run("none", **{"essential-nodes": "n2,n3"})
    assert result.unknown
    assert "could not be tested" in result.sentence


def hunt(directory, flaw, *flags):
    command = [sys.executable, "-m", "splitbrain", "hunt", "register", "--load", PLUGIN]
    command += ["--system", "quorum-store"]
    command += [
        "--on",
        "local",
        "--nodes",
        "3",
        "--nemesis",
        "kill",
        "--nemesis-interval",
        "0.3",
    ]
    command += [
        "--time-limit",
        "4",
        "--option",
        f"flaw={flaw}",
        "--seed",
        "1",
        "--json",
        *flags,
    ]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    return json.loads(done.stdout), done.stderr


@pytest.mark.deep
def test_a_hunt_reports_only_what_a_fresh_cluster_can_do(tmp_path):
    output, verdict = hunt(tmp_path, "needs-n2", "--minutes", "0.5", "--directory", "design")
    assert (output["exit"], output["findings"]) == (0, []), verdict
    assert "without n2, which a fresh cluster also needs" in verdict
    output, verdict = hunt(tmp_path, "laggard", "--minutes", "4", "--first")
    assert [each["id"] for each in output["findings"]] == ["quorum-store-lost-redundancy"], (
        verdict
    )
    assert "because n3 stays behind" in verdict
    assert "a fresh cluster accepted writes without n2" in verdict
