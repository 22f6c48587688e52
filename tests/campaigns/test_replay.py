"""``splitbrain replay``: the same history, or the first event that differs."""

import shutil

import pytest

from splitbrain.campaigns.replay import replay
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.runner import catalog as catalogs
from tests.runs import run_stored

CATALOG = catalogs.builtin()


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    spec = TestSpec(
        workload="register", substrate="sim", nodes=("n1", "n2", "n3"), time_limit_s=1, seed=3
    )
    return run_stored(spec, CATALOG, tmp_path_factory.mktemp("store")).directory


@pytest.fixture
def copy(run, tmp_path):
    return shutil.copytree(run, tmp_path / "copy")


def test_a_simulated_run_is_the_same_again(run, tmp_path):
    replayed = replay(run, CATALOG, tmp_path)
    assert (replayed.outcome, replayed.difference) == ("same", None)
    assert replayed.events == len((run / "history.jsonl").read_text().splitlines())


def test_the_first_event_that_differs_is_shown(copy, tmp_path):
    path = copy / "history.jsonl"
    lines = path.read_text().splitlines(keepends=True)
    number, line = next((n, line) for n, line in enumerate(lines) if '"node":"n2"' in line)
    lines[number] = line.replace('"node":"n2"', '"node":"n3"')
    path.write_text("".join(lines))
    replayed = replay(copy, CATALOG, tmp_path)
    assert replayed.outcome == "different"
    difference = replayed.difference
    assert (difference.index, difference.stored, difference.repeated) == (
        number,
        lines[number].strip(),
        line.strip(),
    )
    assert "another version" in difference.why


def test_half_a_run_is_compared_as_far_as_it_goes(copy, tmp_path):
    path = copy / "history.jsonl"
    path.write_bytes(path.read_bytes()[:4000])
    replayed = replay(copy, CATALOG, tmp_path)
    assert (replayed.outcome, replayed.partial) == ("same", "the stored run was cut short")
    path.write_bytes(b"")
    with pytest.raises(RequestError, match="ended before its first operation"):
        replay(copy, CATALOG, tmp_path)


def test_a_run_with_power_loss_and_no_recovery_is_the_same_again(tmp_path):
    spec = TestSpec(
        workload="register",
        substrate="sim",
        nemesis=("power",),
        nemesis_interval_s=1,
        time_limit_s=4,
        seed=1,
        options={"recovery-seconds": 0},
    )
    directory = run_stored(spec, CATALOG, tmp_path).directory
    assert replay(directory, CATALOG, tmp_path).outcome == "same"
