"""``splitbrain replay`` reproduces a history, or reports the first event that differs."""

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


def test_simulated_run_replays_identically(run, tmp_path):
    replayed = replay(run, CATALOG, tmp_path)
    assert (replayed.outcome, replayed.difference) == ("same", None)
    assert replayed.events == len((run / "history.jsonl").read_text().splitlines())


def test_first_differing_event_is_reported(copy, tmp_path):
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
    assert "a different version" in difference.why


def test_reworded_messages_are_not_a_difference_but_error_codes_are(tmp_path):
    spec = TestSpec(
        workload="cas-register",
        substrate="sim",
        nemesis=("kill",),
        nodes=("n1",),
        nemesis_interval_s=1,
        time_limit_s=3,
        rate_hz=30,
        seed=3,
    )
    directory = run_stored(spec, CATALOG, tmp_path).directory
    path = directory / "history.jsonl"
    text = path.read_text()
    for old, new, expected in (
        ('"cas-mismatch: ', '"cas-mismatch: older wording ', ("same", True)),
        ('"observed":"', '"observed":"older wording ', ("same", True)),
        ('"cas-mismatch: ', '"timeout: ', ("different", False)),
        ('"effective":true', '"effective":false', ("different", False)),
    ):
        assert old in text
        path.write_text(text.replace(old, new))
        replayed = replay(directory, CATALOG, tmp_path)
        assert (replayed.outcome, replayed.reworded) == expected, new


def test_truncated_history_is_compared_up_to_its_end(copy, tmp_path):
    path = copy / "history.jsonl"
    path.write_bytes(path.read_bytes()[:4000])
    replayed = replay(copy, CATALOG, tmp_path)
    assert (replayed.outcome, replayed.partial) == ("same", "the stored run is incomplete")
    path.write_bytes(b"")
    with pytest.raises(RequestError, match="ended before its first operation"):
        replay(copy, CATALOG, tmp_path)


def test_run_with_power_loss_and_no_recovery_replays_identically(tmp_path):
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
