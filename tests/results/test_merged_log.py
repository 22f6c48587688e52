"""Tests of the merged log of a run, and of the traceback of a crash."""

from __future__ import annotations

import traceback
from pathlib import Path

from splitbrain import TestSpec
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.history.history import History
from splitbrain.results.logs import UntimedLine, log_lines_around
from splitbrain.results.merged_log import (
    merged_lines,
    merged_lines_until,
    merged_log_of,
    write_merged_log,
)
from splitbrain.results.runs import StoredRun
from splitbrain.results.tracebacks import crash_traceback


def test_logs_and_faults_are_merged_by_time_and_keep_their_order(tmp_path: Path) -> None:
    logs = {
        "n1": [
            "    1.000000 z first",
            "    1.000000   a second",
            "0.5 continued",
            "   10.000000 late",
        ],
        "n2": ["    0.250000 early", "    2.000000 woke up"],
    }
    (tmp_path / "logs").mkdir()
    for node, lines in logs.items():
        (tmp_path / "logs" / f"{node}.log").write_text("\n".join(lines) + "\n")
    pause = tuple(
        ScheduledFault(time_ns=time_ns, f=f, targets=("n2",), id="1")
        for time_ns, f in ((500_000_000, "start-pause"), (2_000_000_000, "stop-pause"))
    )
    spec = TestSpec(workload="register", substrate="sim", nodes=("n1", "n2"))
    run = StoredRun(path=tmp_path, spec=spec, history=History(()), faults=pause, log_tails=logs)
    write_merged_log(run)
    path = merged_log_of(tmp_path)
    assert path is not None
    merged = path.read_text().splitlines()
    assert merged == [
        "    0.250000 n2     early",
        "    0.500000 fault  n2 was paused",
        "    1.000000 n1     z first",
        "    1.000000 n1       a second",
        "    1.000000 n1     0.5 continued",
        "    2.000000 fault  healed: n2 was paused",
        "    2.000000 n2     woke up",
        "   10.000000 n1     late",
    ]
    assert merged_lines_until(run, 2_000_000_000, 2) == merged[-3:-1]


def logged(error: BaseException) -> list[str]:
    def fail() -> None:
        raise error

    try:
        fail()
    except BaseException:  # noqa: BLE001
        return [f"    1.000000 {line}" for line in traceback.format_exc().splitlines()]
    raise AssertionError


def test_only_the_traceback_of_the_fatal_exception_is_shown() -> None:
    survived, fatal = logged(ConnectionResetError("peer")), logged(KeyError("x"))
    time, *frames, exception = crash_traceback(survived + fatal + survived, "KeyError: 'x'")
    assert [frame.partition(" in ")[2] for frame in frames] == [
        "logged: fail()",
        "fail: raise error",
    ]
    assert (time, exception) == ("logged at 1.000000 s", "KeyError: 'x'")
    assert crash_traceback(fatal[3:], "KeyError: 'x'")[-2:] == [frames[-1], exception]
    assert crash_traceback(survived, "exit status 1") == []
    assert crash_traceback([*fatal, "    2.000000 -- start 2 of kv"], "KeyError: 'x'") == []


def test_traceback_of_an_exception_group_continues_with_its_cause() -> None:
    try:
        raise KeyError("x")
    except KeyError as error:
        log = logged(ExceptionGroup("tasks failed", [error]))
    lines = crash_traceback(log, "ExceptionGroup: tasks failed (1 sub-exception)")
    assert lines[-3] == "ExceptionGroup: tasks failed (1 sub-exception)"
    assert lines[-2].endswith('raise KeyError("x")')
    assert lines[-1] == "KeyError: 'x'"


def test_real_logs_are_merged_by_arrival_and_unknown_times_are_marked(tmp_path: Path) -> None:
    second, wall_ns = 10**9, 1_800_000_000 * 10**9  # 2027-01-15 08:00:00 UTC
    logs = {
        "n1": "1999-01-01 00:00:00 wrong clock\nin two parts\nlate\nafter the last sample\n",
        # This log has no arrival times, as in a run of an earlier version.
        "n2": "banner\nraft2027/01/15 08:00:02 elected\n  trace\n2027-01-15T09:00:09+01:00 zone\n",
        "proxies": "not a node\n",
    }
    (tmp_path / "logs").mkdir()
    for name, text in logs.items():
        (tmp_path / "logs" / f"{name}.log").write_text(text)
    arrivals = ((logs["n1"].index("two"), 1), (logs["n1"].index("after"), 8))
    records = "".join(f"{size} {wall_ns + time_s * second}\n" for size, time_s in arrivals)
    (tmp_path / "logs" / "n1.times").write_text(records + "999 18")  # cut off by a kill
    run = StoredRun(
        path=tmp_path,
        spec=TestSpec(workload="register", nodes=("n1", "n2")),
        history=History(()),
        faults=(ScheduledFault(time_ns=3 * second, f="start-kill", targets=("n2",), id="1"),),
        events=({"kind": "test-start", "time_ns": 0, "wall_ns": wall_ns},),
        log_tails=logs,
    )
    assert [line.text for line in merged_lines(run)] == [
        "           ? n2     banner",
        "    1.000000 n1     1999-01-01 00:00:00 wrong clock",
        "    1.000000 n1     in two parts",
        "    2.000000 n2     raft2027/01/15 08:00:02 elected",
        "           ? n2       trace",
        "    3.000000 fault  n2 was killed",
        "    8.000000 n1     late",
        "           ? n1     after the last sample",
        "    9.000000 n2     2027-01-15T09:00:09+01:00 zone",
    ]
    near = log_lines_around(tmp_path / "logs", [8 * second], wall_ns)
    assert [(line.text, isinstance(line, UntimedLine)) for line in near["n1"]] == [
        ("late", False),
        ("after the last sample", True),
    ]
    assert near["n2"] == [(9 * second, "zone")]
