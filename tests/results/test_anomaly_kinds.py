"""The kinds of anomaly of a result: their order, counts, synonyms and the outcomes of writes."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import merge
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.split.parts import Failures
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.checkers.workloads.queue import QueueChecker
from splitbrain.checkers.workloads.set_full import SetFullChecker
from splitbrain.checkers.write_outcomes import with_write_outcomes
from splitbrain.cli import main
from splitbrain.history.history import History
from splitbrain.results.anomaly_kinds import kinds_of, unclassified_count
from splitbrain.results.report import ReportData, build_report
from splitbrain.results.verdict_text import verdict_text
from tests.checkers.scripts import scripted, timed


def listing(elements: range | list[int]) -> str:
    return f"read [{' '.join(map(str, elements))}]"


def incomplete_listings() -> History:
    """A read misses 120 acknowledged elements, after 40 unacknowledged ones have vanished."""
    unacknowledged, acknowledged = range(1000, 1040), range(120)
    script = [
        *(f"add? {element}" for element in unacknowledged),
        listing(unacknowledged),
        "read []",
        *(f"add {element}" for element in acknowledged),
        "read []",
        listing(acknowledged),
    ]
    return scripted(", ".join(script))


def check_set(history: History) -> Result:
    return SetFullChecker(linearizable=True).check(history, {}, Budget())


def summary(result: Result) -> list[tuple[str, int, tuple[str, ...]]]:
    return [(kind.id, kind.count, kind.writes) for kind in kinds_of(result)]


def invalid(*anomalies: Anomaly, **fields: Any) -> Result:
    return Result(verdict="invalid", summary="wrong", anomalies=anomalies, **fields)


def found(kind: str, *ops: int, **fields: Any) -> Anomaly:
    return Anomaly(kind=kind, explanation=f"{kind} at {ops}", ops=ops, **fields)


def test_missing_acknowledged_elements_do_not_hide_behind_unacknowledged_ones() -> None:
    history = incomplete_listings()
    result = check_set(history)
    assert summary(result) == [
        ("stale-read", 120, ("acknowledged",)),
        ("vanished-write", 40, ("unknown",)),
    ]
    stale, vanished = kinds_of(result)
    assert vanished.first_ns is not None
    assert stale.first_ns is not None
    assert vanished.first_ns < stale.first_ns
    text = str(verdict_text(result, history))
    assert text.startswith("INVALID: temporarily missing element\n")
    assert "temporarily missing element: 120; the writes were acknowledged" in text
    assert "lost element: 40; the outcomes of the writes are unknown" in text
    other = verdict_text(result, history, lead=vanished)
    assert other.headline == "lost element"
    assert "the add was never acknowledged" in other.evidence[0][1]


def test_every_kind_has_an_open_card_and_the_verdict_is_not_repeated() -> None:
    history = incomplete_listings()
    result = check_set(history)
    page = build_report(ReportData(result=result, history=history))
    first_line = verdict_text(result, history).evidence[0][1]
    assert page.count(f"<dd>{first_line}</dd>") == 1
    second_card = page.index('id="anomaly-2"')
    assert "never acknowledged" in page[second_card:].partition("</article>")[0]
    assert page.count("<details", 0, second_card) == page.count("</details>", 0, second_card)
    assert "leader" not in page.partition("<main")[2].partition("</main>")[0]


def test_a_rare_kind_keeps_an_example_and_counts_survive_a_check_in_parts() -> None:
    repeats = [f"enqueue {n}, dequeue {n}, dequeue {n}" for n in range(70)]
    history = scripted(", ".join([*repeats, "enqueue 99, drain []"]))
    part = QueueChecker(in_time=False).check(history, {}, Budget())
    assert len(part.anomalies) < 71
    assert summary(part) == [
        ("lost-write", 1, ("acknowledged",)),
        ("duplicate-element", 70, ("acknowledged",)),
    ]
    failures = Failures()
    for key in "ab":
        keyed = (msgspec.structs.replace(anomaly, key=key) for anomaly in part.anomalies)
        failures.add(msgspec.structs.replace(part, anomalies=tuple(keyed)))
    whole = failures.merged(Result(verdict="valid", summary=""))
    assert [kind.count for kind in kinds_of(whole)] == [2, 140]


def test_one_event_is_one_kind_but_a_symptom_elsewhere_stays_separate() -> None:
    checkers = {
        "durability": invalid(found("lost-write", 1, 9), found("lost-write", 3, 9)),
        "isolation": invalid(found("lost-write", 1, 5), found("G-single-realtime", 3, 7)),
        "witness-keys": invalid(found("lost-witness", 50)),
        "bank": invalid(found("wrong-total", 20)),
        "serial": invalid(found("G1c", 3, 11), found("G1c", 21, 23)),
        "other": invalid(found("duplicate-elements", 9)),
    }
    kinds = kinds_of(merge(checkers))
    assert [(kind.names, kind.count) for kind in kinds] == [
        (("lost-write", "lost-witness", "G-single-realtime", "wrong-total"), 3),
        (("duplicate-elements",), 1),
        (("G1c",), 2),
    ]
    assert kinds[0].ids == {"lost-write", "stale-read", "wrong-total"}


def test_kinds_of_a_plugin_are_counted_and_get_the_outcome_of_their_write() -> None:
    history = scripted("put? 1, put 2, read 0")
    result = invalid(
        found("odd-order", 0, 5, omitted=6), found("lost-order", 2, 5), found("slow", 5)
    )
    result = with_write_outcomes(result, history)
    assert summary(result) == [
        ("lost-order", 1, ("acknowledged",)),
        ("odd-order", 7, ("unknown",)),
        ("slow", 1, ()),
    ]
    assert kinds_of(result, history)[0].first_ns == history[5].time_ns


def test_a_total_without_kinds_is_not_attributed_to_any_kind() -> None:
    stored = invalid(found("lost-write", 1), found("stale-read", 2), stats={"anomalies": 30})
    text = verdict_text(stored)
    assert "28 more, which a checker counted but did not classify" in str(text)
    assert ("found", "30 anomalies") in text.evidence


@pytest.mark.parametrize(
    ("script", "kind", "outcome"),
    [
        ("write 1, write 2, read 1, read 1", "lost-write", "acknowledged"),
        ("write 1, write? 2, read 2, read 1", "stale-read", "unknown"),
        (
            "9 write 2 .., write 1, 9 ok, read 2, write? 3, read 3, read 1",
            "stale-read",
            "acknowledged",
        ),
        ("write! 1, read 1", "failed-write-visible", "failed"),
        ("write? 1, read 1, write 2, read 1", "write-applied-twice", "unknown"),
    ],
)
def test_a_register_anomaly_has_the_outcome_of_its_write(
    script: str, kind: str, outcome: str
) -> None:
    result = LinearizableChecker("register").check(scripted(script), {}, Budget())
    assert [(each.name, each.writes) for each in kinds_of(result)] == [(kind, (outcome,))]


@pytest.mark.parametrize(
    ("script", "outcomes"),
    [
        ("write 1, write? 2, read 2, read 1, write 2", ("unknown",)),
        ("write 2, write 1, write? 2, read 2, read 1", ("unknown",)),
        ("write 1, write? 2, 9 write 2 .., read 2, read 1, 9 ok", ()),
    ],
    ids=["later", "overwritten", "ambiguous"],
)
def test_another_write_of_the_same_value_does_not_lend_its_acknowledgment(
    script: str, outcomes: tuple[str, ...]
) -> None:
    history = scripted(script)
    result = LinearizableChecker("register").check(history, {}, Budget())
    (kind,) = kinds_of(with_write_outcomes(result, history))
    assert (kind.name, kind.writes) == ("stale-read", outcomes)


@pytest.mark.parametrize(
    ("seconds", "counts", "unclassified"),
    [
        (60.0, {"lost-write": 1, "stale-read": 4}, 0),
        (0.0, {"stale-read": 1, "not-linearizable": 1}, 3),
    ],
)
def test_keys_that_are_not_listed_are_classified_if_time_allows(
    monkeypatch: pytest.MonkeyPatch, seconds: float, counts: dict[str, int], unclassified: int
) -> None:
    monkeypatch.setattr("splitbrain.checkers.linearizable.checker.KEYS_LISTED", 2)
    monkeypatch.setattr("splitbrain.checkers.linearizable.checker.EXPLAIN_SECONDS", seconds)
    ops = [
        op
        for key, last_read in enumerate([2, 2, 2, 2, 1])
        for op in scripted(f"write 1, write 2, read 1, read {last_read}", key=key)
    ]
    result = LinearizableChecker("register").check(timed(ops, index=-1), {}, Budget())
    assert {kind.id: kind.count for kind in kinds_of(result)} == counts
    assert unclassified_count(result) == unclassified


def test_a_vanished_write_of_a_register_is_not_merged_with_stale_reads() -> None:
    vanished = scripted("write 1, write? 2, read 2, read 1, read 1", key=0)
    stale = scripted("10 write 1, 10 write 2, 10 read 1, 10 read 2", key=1)
    result = LinearizableChecker("register").check(
        timed([*vanished, *stale], index=-1), {}, Budget()
    )
    assert summary(result) == [
        ("stale-read", 1, ("acknowledged",)),
        ("vanished-write", 1, ("unknown",)),
    ]


def test_an_add_after_the_last_miss_does_not_lend_its_acknowledgment() -> None:
    result = check_set(scripted("add? 1, read [1], read [], add 1, read [1]"))
    assert summary(result) == [("vanished-write", 1, ("unknown",))]


def test_json_lists_the_kinds_in_the_order_of_the_anomalies(tmp_path: Path) -> None:
    history = scripted("add? 1, read [1], add 2, read [], read [2]")
    path = tmp_path / "history.jsonl"
    path.write_bytes(b"".join(msgspec.json.encode(op) + b"\n" for op in history))
    arguments = ["check", str(path), "--model", "set-full", "--linearizable", "--json"]
    output = json.loads(CliRunner().invoke(main, arguments).stdout)
    kinds = [(kind["names"], kind["count"], kind["write_outcomes"]) for kind in output["kinds"]]
    assert kinds == [
        (["stale-element"], 1, ["acknowledged"]),
        (["lost-element"], 1, ["unknown"]),
    ]
    assert output["anomalies"][0]["kind"] == "stale-element"
