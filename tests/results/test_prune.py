"""Pruning respects the limits, and keeps the latest failures, unfinished runs and other files."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.checkers.verdict import Result, Verdict
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.drill.record import DrillRecord, ScenarioRecord, Status
from splitbrain.results.prune import Entry, Retention, choose, prune, survey

NOW = datetime(2026, 11, 25, tzinfo=UTC)
NOW_S = NOW.timestamp()
DAY = 86400.0

ENTRIES = st.lists(
    st.tuples(
        st.sampled_from(["a", "b", "c"]),
        st.integers(0, 40),
        st.integers(0, 100),
        st.sampled_from(["valid", "unknown", "invalid"]),
        st.booleans(),
    ),
    max_size=25,
)
RETENTIONS = st.builds(
    Retention,
    runs=st.none() | st.integers(1, 5),
    days=st.none() | st.integers(0, 30),
    size_bytes=st.none() | st.integers(0, 800),
)


def entries_of(rows: list[tuple[str, int, int, str, bool]]) -> list[Entry]:
    return [
        Entry(
            path=Path(f"store/{group}/{number}"),
            group=group,
            time_s=NOW_S - age * DAY / 2,
            size_bytes=size,
            failed=verdict != "valid",
            invalid=verdict == "invalid",
            is_latest=is_latest and number % 7 == 0,
        )
        for number, (group, age, size, verdict, is_latest) in enumerate(rows)
    ]


def newest(entries: list[Entry]) -> Entry | None:
    return max(entries, key=lambda entry: (entry.time_s, str(entry.path)), default=None)


@given(ENTRIES, RETENTIONS, st.integers(0, 200))
def test_choose_respects_the_limits_and_the_protected_entries(
    rows: list[tuple[str, int, int, str, bool]], retention: Retention, other_bytes: int
) -> None:
    entries = entries_of(rows)
    removed = choose(entries, retention, now_s=NOW_S, other_bytes=other_bytes)
    kept = [entry for entry in entries if entry not in removed]
    protected = [entry for entry in entries if entry.is_latest]
    for group in {entry.group for entry in entries}:
        group_entries = [entry for entry in entries if entry.group == group]
        protected += filter(
            None,
            [
                newest(group_entries),
                newest([entry for entry in group_entries if entry.failed]),
                newest([entry for entry in group_entries if entry.invalid]),
            ],
        )
    assert not set(map(id, protected)) & set(map(id, removed)), (
        "protected entries are never removed"
    )
    for entry in kept:
        if entry in protected:
            continue
        newer = [
            newer_entry
            for newer_entry in entries
            if newer_entry.group == entry.group and newer_entry.time_s > entry.time_s
        ]
        assert retention.runs is None or len(newer) < retention.runs
        assert retention.days is None or NOW_S - entry.time_s <= retention.days * DAY
    store_bytes = other_bytes + sum(entry.size_bytes for entry in kept)
    if retention.size_bytes is not None and store_bytes > retention.size_bytes:
        assert all(entry in protected for entry in kept), "only protected entries remain"
    if retention == Retention():
        assert not removed
    if (
        retention.size_bytes is not None
        and retention.runs is None
        and retention.days is None
        and removed
    ):
        last = removed[-1]
        assert store_bytes + last.size_bytes > retention.size_bytes, (
            "no more than necessary is removed"
        )
    assert list(removed) == sorted(removed, key=lambda entry: (entry.time_s, str(entry.path)))


def stamp(age_days: float) -> str:
    return (NOW - timedelta(days=age_days)).strftime("%Y%m%dT%H%M%S.%f")[:-3]


def make_run(
    store: Path,
    age_days: float,
    verdict: Verdict | None = "valid",
    *,
    workload: str = "register",
    bugs: tuple[str, ...] = (),
) -> Path:
    directory = store / workload / stamp(age_days)
    directory.mkdir(parents=True)
    spec = TestSpec(workload=workload, bugs=bugs)
    (directory / "spec.json").write_bytes(msgspec.json.encode(spec))
    (directory / "history.jsonl").write_bytes(b"x" * 1000)
    (directory / "logs").mkdir()
    (directory / "logs" / "n1.log").write_bytes(b"y" * 500)
    if verdict is not None:
        result = Result(verdict=verdict, summary="s")
        (directory / "result.json").write_bytes(msgspec.json.encode(result))
        (directory / "report.html").write_text("<html>")
    return directory


def make_drill(
    store: Path, age_days: float, status: Status = "passed", *, finished: bool = True
) -> Path:
    directory = store / "drills" / "smoke" / stamp(age_days)
    directory.mkdir(parents=True)
    make_run(directory / "runs", age_days)
    record = DrillRecord(
        name="smoke", finished=finished, scenarios=(ScenarioRecord(name="a", status=status),)
    )
    (directory / "drill.json").write_bytes(msgspec.json.encode(record))
    return directory


@pytest.fixture
def store(tmp_path: Path) -> Path:
    store = tmp_path / "drills"  # the results directory itself may be called "drills"
    store.mkdir()
    return store


def test_old_runs_and_drills_are_removed_completely(store: Path) -> None:
    kept_paths = [
        make_run(store, 1),
        make_run(store, 2, "invalid", bugs=("ack-on-append",)),
        make_run(store, 3, "unknown"),
        make_run(store, 5, "invalid"),
        make_drill(store, 1),
        make_drill(store, 4, "failed"),
        make_run(store, 40, workload="bank"),
    ]
    removed_paths = [
        make_run(store, 4),
        make_run(store, 6, "invalid"),
        make_run(store, 7, "invalid", bugs=("ack-on-append",)),
        make_drill(store, 5, "failed"),
        make_drill(store, 6),
    ]
    (store / "latest").symlink_to(kept_paths[0].relative_to(store))
    retention = Retention(runs=1)
    planned = prune(store, retention, now_s=NOW_S, dry_run=True)
    assert {entry.path for entry in planned.removed} == set(removed_paths)
    assert all(path.is_dir() for path in removed_paths)
    pruned = prune(store, retention, now_s=NOW_S)
    assert pruned == planned
    assert pruned.size_bytes > 5 * 1500
    assert all(
        (path / "spec.json").exists() or (path / "drill.json").exists() for path in kept_paths
    )
    assert not any(path.exists() for path in removed_paths)
    assert prune(store, retention, now_s=NOW_S).removed == ()


def test_target_of_latest_is_kept(store: Path) -> None:
    old, new = make_run(store, 9), make_run(store, 1)
    (store / "latest").symlink_to(old.relative_to(store))
    assert prune(store, Retention(days=2, runs=1), now_s=NOW_S).removed == ()
    assert old.is_dir()
    assert new.is_dir()


def test_unfinished_and_unrelated_directories_are_reported_and_kept(
    store: Path, tmp_path: Path
) -> None:
    finished_runs = [make_run(store, 1), make_run(store, 50)]
    no_result = make_run(store, 40, None)
    no_report = make_run(store, 41)
    (no_report / "report.html").unlink()
    newer_format = make_run(store, 42)
    spec = json.loads((newer_format / "spec.json").read_text())
    (newer_format / "spec.json").write_text(json.dumps({**spec, "format": 99}))
    torn_spec = make_run(store, 43)
    (torn_spec / "spec.json").write_bytes(b'{"workl')
    garbled_result = make_run(store, 44)
    (garbled_result / "result.json").write_bytes(b"\xff")
    renamed = make_run(store, 45).rename(store / "register" / "the-one-of-june")
    no_date = make_run(store, 46).rename(store / "register" / "20269999T000000.000")
    notes = store / "register" / "notes"
    notes.mkdir()
    (notes / "mine.txt").write_text("x")
    no_record, killed_drill = make_drill(store, 47), make_drill(store, 48, finished=False)
    (no_record / "drill.json").unlink()
    outside_run = make_run(tmp_path / "outside", 49)
    (store / "register" / stamp(49)).symlink_to(outside_run)
    kept_paths = [
        no_result,
        no_report,
        newer_format,
        torn_spec,
        garbled_result,
        renamed,
        no_date,
        notes,
        no_record,
        killed_drill,
    ]

    pruned = prune(store, Retention(runs=1, days=1, size_bytes=0), now_s=NOW_S)
    assert [entry.path for entry in pruned.removed] == [finished_runs[1]]
    assert all(path.is_dir() for path in [*kept_paths, outside_run, finished_runs[0]])
    for path in kept_paths:
        assert any(line.startswith(f"skipped {path}: ") for line in pruned.left), path
    assert len(pruned.left) == len(kept_paths), pruned.left
    assert "newer version of splitbrain" in next(
        line for line in pruned.left if str(newer_format) in line
    )


def test_leftovers_of_a_killed_pruning_are_removed(store: Path) -> None:
    make_run(store, 1)
    leftover = make_run(store, 9).rename(store / "register" / f".pruned-{stamp(9)}")
    assert [entry.path.name for entry in survey(store)[0]] == [stamp(1)]
    prune(store, Retention(runs=3), now_s=NOW_S, dry_run=True)
    assert leftover.exists()
    prune(store, Retention(runs=3), now_s=NOW_S)
    assert not leftover.exists()


def test_failure_to_remove_a_run_is_reported(
    store: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_permission_error(*_: object) -> None:
        raise PermissionError(13, "Permission denied")

    make_run(store, 1)
    old = make_run(store, 9)
    monkeypatch.setattr(Path, "rename", raise_permission_error)
    pruned = prune(store, Retention(runs=1), now_s=NOW_S)
    assert pruned.removed == ()
    assert pruned.left == (f"cannot remove {old}: Permission denied",)
    assert old.is_dir()


def test_missing_results_directory_is_not_an_error(tmp_path: Path) -> None:
    assert prune(tmp_path / "nowhere", Retention(runs=1), now_s=NOW_S).removed == ()
