"""``splitbrain.run``, which runs a test from Python with the settings of the command line."""

import asyncio
import gc
import json
import pickle
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from splitbrain import run
from splitbrain.errors import RequestError, UnknownName, Unsupported

SHORT = {"on": "sim", "nodes": 3, "rate": 30, "time_limit": 3, "seed": 5}
BUGGY = {
    "on": "sim", "bugs": "ack-on-append", "nemesis": ["partition"], "nemesis_interval": 1,
    "time_limit": 20, "seed": 2, "options": {"trigger-seconds": 0},
}  # fmt: skip


def test_function_and_command_produce_the_same_run(tmp_path):
    command = (
        "run register --on sim --nodes 3 --rate 30 --nemesis all --time-limit 3 --seed 5 "
        "--check none --json"
    )
    completed = subprocess.run(
        [
            sys.executable,
            "-m",
            "splitbrain",
            *command.split(),
            "--results-dir",
            tmp_path / "cli",
        ],
        capture_output=True,
        check=False,
    )
    row = json.loads(completed.stdout)
    result = run(
        "register", nemesis="all", checks="none", results_dir=tmp_path / "python", **SHORT
    )
    assert (result.verdict, result.exit_code) == (row["verdict"], completed.returncode)
    for name in ("spec.json", "history.jsonl"):
        assert (result.directory / name).read_bytes() == (
            tmp_path / row["run"] / name
        ).read_bytes()


def test_in_memory_run_has_the_same_result_and_no_side_effects(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    handler = signal.getsignal(signal.SIGINT)
    in_memory = run("register", results_dir=None, **BUGGY)
    assert (in_memory.directory, in_memory.report, list(tmp_path.iterdir())) == (None, None, [])
    stored = run("register", **BUGGY)
    assert stored.invalid
    assert stored.report.resolve() == (tmp_path / "store/latest/report.html").resolve()
    for name in (
        "sentence",
        "details",
        "kinds",
        "history",
        "faults",
        "digest",
        "coverage",
        "repeat_command",
        "seconds",
    ):
        assert getattr(in_memory, name) == getattr(stored, name), name
    assert capfd.readouterr() == ("", "")
    assert signal.getsignal(signal.SIGINT) is handler


def test_a_stored_result_is_frozen_and_reads_its_history_on_demand(tmp_path):
    result = run("register", results_dir=tmp_path, **SHORT)
    with pytest.raises(AttributeError):
        result.sentence = ""
    data = pickle.dumps(result)
    assert len(data) < (result.directory / "history.jsonl").stat().st_size / 4
    assert pickle.loads(data).history == result.history


def test_stop_on_anomaly_is_a_setting(tmp_path):
    result = run("register", results_dir=tmp_path, stop_on_anomaly=True, **BUGGY)
    assert (result.verdict, result.interrupted) == ("invalid", False)
    assert result.seconds < BUGGY["time_limit"]


def test_simulations_in_parallel_threads_do_not_affect_each_other(tmp_path):
    threshold = gc.get_threshold()
    with ThreadPoolExecutor(3) as threads:
        stores = (tmp_path, tmp_path, None)
        results = list(
            threads.map(lambda store: run("register", results_dir=store, **SHORT), stores)
        )
    assert {result.digest for result in results} == {
        run("register", results_dir=None, **SHORT).digest
    }
    assert gc.get_threshold() == threshold


def test_local_run_works_from_a_thread_but_not_inside_an_event_loop(tmp_path):
    async def main():
        with pytest.raises(RequestError, match="to_thread"):
            run("register", results_dir=tmp_path)
        return await asyncio.to_thread(
            run, "register", nodes=1, time_limit=2, results_dir=tmp_path
        )

    result = asyncio.run(main())
    assert (result.spec.substrate, result.verdict) == ("local", "valid"), result


@pytest.mark.parametrize(
    ("settings", "error", "message"),
    [
        ({"time_limt": 3}, UnknownName, "time_limit"),
        (
            {"time_limit": "long"},
            RequestError,
            "invalid value 'long' for time_limit: expected a number",
        ),
        ({"seed": 1.5}, RequestError, "1.5 for seed"),
        ({"on": None}, UnknownName, "substrate"),
        ({"system": 3}, RequestError, "3 for 'system'"),
        ({"faults": 3}, RequestError, "3 for 'faults': expected a file"),
        ({"operations": 3}, RequestError, "3 for 'operations': expected a file"),
        ({"results_dir": 3}, RequestError, "3 for 'results_dir': expected the path"),
        ({"hosts": "a"}, RequestError, "--on ssh"),
        ({"results_dir": None}, Unsupported, "only simulations"),
        (
            {"results_dir": None, "on": "sim", "stop_on_anomaly": True},
            RequestError,
            "cannot be used with results_dir=None",
        ),
    ],
)
def test_invalid_request_starts_nothing(settings, error, message, tmp_path):
    with pytest.raises(error, match=message):
        run("register", **{"results_dir": tmp_path, **settings})
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("store", "signals", "printed"),
    [
        ("store", [signal.SIGTERM], "interrupted: True"),
        ("store", [signal.SIGTERM, signal.SIGINT], "Abandoned"),
        (None, [signal.SIGINT], "KeyboardInterrupt"),
    ],
)
def test_signal_handlers_are_restored_after_an_interrupted_run(
    store, signals, printed, tmp_path
):
    script = f"""
import signal, splitbrain
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN
pending = {[int(number) for number in signals]}
def progress(state):
    while pending:
        signal.raise_signal(pending.pop(0))
try:
    result = splitbrain.run(
        "register", on="sim", time_limit=1e5, results_dir={store!r}, progress=progress
    )
    print("interrupted:", result.interrupted)
except BaseException as error:
    print(type(error).__name__)
print(signal.getsignal(signal.SIGINT) is signal.default_int_handler)
"""
    completed = subprocess.run(
        [sys.executable, "-c", script],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (completed.stdout.splitlines(), completed.stderr) == ([printed, "True"], "")


def test_list_value_becomes_a_comma_separated_option():
    options = {"targets": ["leader", "one"]}
    result = run("register", on="sim", time_limit=1, seed=1, options=options, results_dir=None)
    assert result.spec.options["targets"] == "leader,one"
