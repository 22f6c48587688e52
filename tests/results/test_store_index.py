"""The index always matches a fresh scan, whatever happens to the results or the cache."""

from __future__ import annotations

import os
import random
import re
import shutil
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.contracts.spec import TestSpec
from splitbrain.results.drill.record import DrillRecord, RunRecord, ScenarioRecord
from splitbrain.results.runs import CiJob, at_work, create_run, write_result
from splitbrain.results.store_index import StoreEntry, StoreIndex, walk
from splitbrain.results.store_index.query import BadQuery, parse
from splitbrain.results.stored_result import StoredResult
from splitbrain.runner.catalog import builtin
from splitbrain.runner.checking.check import CheckOptions, check_path
from tests.runs import run_stored

WORDS = ("stale", "read", "of", "key", "lost", "write", "7", "17")
SPECS = {
    "workload": ("register", "cas-register", "kv"),
    "system": ("etcd", "redis", "minitikv"),
    "substrate": ("sim", "docker"),
    "nemesis": ((), ("partition",), ("partition", "kill")),
    "bugs": ((), ("ack-on-append",)),
}


@pytest.fixture
def settled(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat new files as settled. Tests instead wait for the next tick of file timestamps."""
    monkeypatch.setattr(walk, "_SETTLED_NS", -(10**12))


def run_result(verdict: str, sentence: str) -> StoredResult:
    return StoredResult(
        verdict=verdict, summary=sentence, sentence=f"{verdict.upper()}: {sentence}"
    )  # type: ignore[arg-type]


class PlainStore:
    """A results directory, and a dictionary of the runs that it should contain."""

    def __init__(self, path: Path, seed: int) -> None:
        self.path = path
        self.rng = random.Random(seed)
        self.runs: dict[str, dict[str, Any]] = {}

    def change(self) -> None:
        change = self.rng.choice(
            [self.add, self.add, self.add, self.write_verdict, self.remove]
        )
        change()
        time.sleep(0.012)  # file timestamps have a resolution of up to 10 ms

    def add(self) -> None:
        settings = {name: self.rng.choice(values) for name, values in SPECS.items()}
        spec = TestSpec(seed=self.rng.randrange(20), **settings)
        path = create_run(self.path, spec).relative_to(self.path).as_posix()
        self.runs[path] = {"spec": spec, "verdict": "", "sentence": ""}
        if self.rng.random() < 0.9:
            self.write_verdict(path)

    def write_verdict(self, path: str = "") -> None:
        if self.runs:
            path = path or self.rng.choice(sorted(self.runs))
            verdict = self.rng.choice(["valid", "invalid", "unknown"])
            result = run_result(verdict, " ".join(self.rng.choices(WORDS, k=5)))
            write_result(self.path / path, result)
            self.runs[path] |= {"verdict": verdict, "sentence": result.sentence}

    def remove(self) -> None:
        if self.runs:
            path = self.rng.choice(sorted(self.runs))
            shutil.rmtree(self.path / path)
            del self.runs[path]

    def query(self) -> tuple[str, list[str]]:
        """Return a random query, and the paths of all runs that match it."""
        terms, paths = (
            [],
            sorted(self.runs, key=lambda path: path.rpartition("/")[2], reverse=True),
        )
        for _ in range(self.rng.randrange(3)):
            name = self.rng.choice(["word", "phrase", "system", "fault", "verdict", "seed"])
            value = self.rng.choice(VALUES[name])
            is_negated = self.rng.random() < 0.3
            value_text = f'"{value}"' if name == "phrase" or not value else value
            terms.append(
                "-" * is_negated + f"{name}:" * (name not in ("word", "phrase")) + value_text
            )
            paths = [
                path for path in paths if matches(self.runs[path], name, value) != is_negated
            ]
        return " ".join(terms), paths


VALUES = {
    "word": (*WORDS, "etcd", "regis", "VALID", "invalid"),
    "phrase": ("stale read", "key 7", "of 1", "cas-register", "LOST lost"),
    "system": ("etcd", "redis", "ETCD", "etc"),
    "fault": ("partition", "kill", "", "part"),
    "verdict": ("valid", "invalid", ""),
    "seed": ("1", "7", "17"),
}


def matches(run: dict[str, Any], name: str, value: str) -> bool:
    spec: TestSpec = run["spec"]
    value = value.lower()
    if name in ("word", "phrase"):
        texts = [spec.workload, spec.system, *spec.nemesis, *spec.bugs, run["sentence"]]
        return bool(re.search(rf"\b{value}", " | ".join(texts).lower()))
    field_values = {
        "system": [spec.system], "fault": spec.nemesis or [""], "verdict": [run["verdict"]],
        "seed": [str(spec.seed)],
    }  # fmt: skip
    return value in field_values[name]


@pytest.mark.usefixtures("settled")
@pytest.mark.parametrize("seed", range(4))
def test_search_matches_a_naive_filter(tmp_path: Path, seed: int) -> None:
    store = PlainStore(tmp_path / "store", seed)
    store.add()
    index = StoreIndex(store.path, cache=tmp_path / "cache")
    for _ in range(40):
        store.change()
        if store.rng.random() < 0.2:
            for file in (tmp_path / "cache").glob("*"):
                damage(file, store.rng)
        if store.rng.random() < 0.3:
            index = StoreIndex(store.path, cache=tmp_path / "cache")
        index.refresh()
        for _ in range(5):
            query, paths = store.query()
            page = index.search(query, size=1000)
            assert [entry.path for entry in page.entries] == paths, query
            assert not page.problem
        for entry in index.search(size=1000).entries:
            assert entry.verdict == store.runs[entry.path]["verdict"]


def damage(file: Path, rng: random.Random) -> None:
    data = bytearray(file.read_bytes())
    data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    file.write_bytes(data[: rng.choice([len(data), len(data) // 2, 0])])


def test_entry_has_the_same_verdict_as_the_command_line(tmp_path: Path) -> None:
    catalog, store = builtin(), tmp_path / "store"
    spec = TestSpec(workload="register", substrate="sim", time_limit_s=3, seed=7)
    finished = run_stored(spec, catalog, store)
    index = StoreIndex(store, cache=tmp_path / "cache")
    (entry,) = index.search("seed:7 on:sim").entries
    assert (entry.sentence, entry.details) == (finished.sentence, finished.details)
    assert entry.details
    assert (entry.verdict, entry.operations) == ("valid", finished.operations)
    assert entry.duration_s == pytest.approx(finished.seconds, abs=0.5)
    assert entry.rate is not None
    assert entry.rate > 50
    assert 0 < entry.p50_ms <= entry.p99_ms  # type: ignore[operator]
    assert entry.has_report
    assert entry.time_s == pytest.approx(datetime.now(UTC).timestamp(), abs=60)
    # Earlier versions stored neither field. Checking the run again adds them.
    file = finished.directory / "result.json"
    old_result = msgspec.json.decode(file.read_bytes())
    file.write_bytes(msgspec.json.encode({**old_result, "sentence": "", "figures": {}}))
    index.refresh()
    (old_entry,) = index.search().entries
    assert old_entry.sentence.startswith("VALID: the history is linearizable")
    assert old_entry.rate is None
    check_path(finished.directory, CheckOptions(), catalog)
    index.refresh()
    assert index.search().entries == (entry,)


def test_search_finds_words_in_the_evidence_and_in_old_sentences(tmp_path: Path) -> None:
    store = tmp_path / "store"
    new, old = (create_run(store, TestSpec(workload="register")) for _ in range(2))
    details = (
        "  3.070 s  process 6 wrote 103",
        "  fault    n2 was paused",
        "in 1,655 operations",
    )
    result = run_result("invalid", "lost write on key 5")
    write_result(new, msgspec.structs.replace(result, details=details))
    sentence = "INVALID: a stale read of key 17: process 7 read 3; in force: n2 was killed."
    old_result = {"verdict": "invalid", "summary": "", "sentence": sentence}
    (old / "result.json").write_bytes(msgspec.json.encode(old_result))
    index = StoreIndex(store, cache=tmp_path / "cache")
    (new_entry,) = index.search('"wrote 103" paused').entries
    assert (new_entry.sentence, new_entry.details) == (result.sentence, details)
    (old_entry,) = index.search("n2 killed").entries
    assert (old_entry.sentence, old_entry.details) == (sentence, ())
    assert not index.search("655").entries, "the totals would match too many numbers"


def test_unreadable_entries_are_listed_with_the_reason(tmp_path: Path) -> None:
    store = tmp_path / "store"
    finished, malformed, newer, empty = (
        create_run(store, TestSpec(workload="register")) for _ in range(4)
    )
    write_result(finished, run_result("valid", "fine"))
    (malformed / "spec.json").write_text('{"workload": ')
    (newer / "spec.json").write_text('{"workload": "register", "format": 99}')
    (empty / "spec.json").unlink()
    (store / "notes" / "old").mkdir(parents=True)
    (store / "notes" / "todo.txt").write_text("buy milk")
    (store / "empty").mkdir()
    (store / os.fsdecode(b"\xff")).mkdir()
    shutil.copytree(finished, store / "copied" / "latest")  # an archive with only this run
    # Some archives contain a copy of the directory instead of the link.
    (store / "latest").unlink()
    shutil.copytree(finished, store / "latest")
    times_ns = {path: path.lstat().st_mtime_ns for path in store.rglob("*")}
    entries = StoreIndex(store, cache=tmp_path / "cache").search().entries
    problems = {entry.path: entry.problem for entry in entries if entry.kind == "unreadable"}
    assert {path: text.partition(":")[0] for path, text in problems.items()} == {
        f"register/{malformed.name}": "spec.json",
        f"register/{newer.name}": "written by a newer version of splitbrain (format 99; "
        "this version reads up to format 1). Upgrade splitbrain to read it",
        f"register/{empty.name}": "no spec.json or drill.json",
        "notes": "not created by splitbrain",
        "\ufffd": "its name is not valid UTF-8",
    }
    runs = [entry.path for entry in entries if entry.kind == "run"]
    assert sorted(runs) == ["copied/latest", f"register/{finished.name}"]
    assert {path: path.lstat().st_mtime_ns for path in store.rglob("*")} == times_ns


def test_run_is_running_while_its_process_holds_the_lock(tmp_path: Path) -> None:
    store = tmp_path / "store"
    run = create_run(store, TestSpec(workload="register"))
    index = StoreIndex(store, cache=tmp_path / "cache")
    with at_work(run):
        (entry,) = index.search("verdict:running").entries
        assert (entry.running, entry.verdict, entry.problem) == (True, "", "")
        shutil.copytree(store, tmp_path / "copy", symlinks=True)
        (copy,) = StoreIndex(tmp_path / "copy", cache=tmp_path / "cache").search().entries
        assert not copy.running
    (entry,) = index.search().entries
    assert (entry.running, entry.problem) == (False, "did not finish")
    assert index.search("verdict:running").total == 0


def test_runs_of_a_drill_are_found_and_belong_to_it(tmp_path: Path) -> None:
    drill = tmp_path / "store" / "drills" / "smoke" / "20261222T044850.129"
    run = create_run(drill / "runs", TestSpec(workload="register", system="etcd"))
    write_result(run, run_result("invalid", "a lost write"))
    scenario = ScenarioRecord(
        name="a", system="etcd", status="failed", nemesis=("kill", "schedule leader-lost"),
        runs=(RunRecord(seed=1, verdict="invalid", exit_code=1, sentence="", operations=5),),
    )  # fmt: skip
    record = DrillRecord(
        name="smoke", finished=True, scenarios=(scenario,), ci=CiJob(commit="9be01d7c")
    )
    (drill / "drill.json").write_bytes(msgspec.json.encode(record))
    index = StoreIndex(tmp_path / "store", cache=tmp_path / "cache")
    path = "drills/smoke/20261222T044850.129"
    assert index.search().entries == (
        StoreEntry(
            kind="drill", path=path, name="smoke", time_s=1797914930.129, verdict="failed",
            sentence="1 of 1 scenario failed.", system="etcd",
            faults=("kill",), commit="9be01d7c", operations=5,
        ),
    )  # fmt: skip
    (entry,) = index.search(f"in:{path} kind:run lost").entries
    assert (entry.part_of, entry.system) == (path, "etcd")
    assert index.entry(entry.path) == entry
    assert index.series(kind="run", name="register", system="etcd") == [entry]
    assert index.entry("register") is None
    # The results directory may also be a copy of just the drill's directory.
    index = StoreIndex(drill, cache=tmp_path / "cache")
    assert [(entry.kind, entry.path) for entry in index.search().entries] == [
        ("run", f"runs/register/{run.name}"),
        ("drill", ""),
    ]


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("...", "the query ... contains no words"),
        ('"stale read', 'missing closing quotation mark in the search term "stale read'),
        (
            "sytem:etcd",
            "unknown field sytem (did you mean system?). To search for this text, quote it",
        ),
    ],
)
def test_invalid_query_is_reported(tmp_path: Path, query: str, problem: str) -> None:
    page = StoreIndex(tmp_path, cache=tmp_path / "cache").search(query)
    assert page.problem.startswith(problem)
    assert (page.entries, page.total, page.page, page.pages) == ((), 0, 1, 1)


@given(st.text() | st.text('-"*: ak\x00'))
def test_any_text_is_parsed_or_rejected_with_a_message(query: str) -> None:
    try:
        terms = parse(query)
    except BadQuery as problem:
        assert str(problem)  # noqa: PT017
    else:
        assert bool(terms) == bool(query.strip())
