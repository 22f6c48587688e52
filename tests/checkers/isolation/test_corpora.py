"""Elle's list-append test cases, with the results that its authors expect.

There are three intentional differences. Kinds have no ``-item`` suffix, because lists have no
predicates. A cycle is reported as its simplest kind. A history in which one transaction read
uncommitted data satisfies read uncommitted.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.checker import ListAppendChecker
from splitbrain.checkers.verdict import Result
from splitbrain.history.formats import read

# file -> (kinds that must be found, violated levels, satisfied levels)
CASES = {
    "g0": ("G0", "read-uncommitted", ""),
    "g1a": ("G1a", "read-committed", "read-uncommitted"),
    "g1b": ("G1b G-single", "read-committed", "read-uncommitted"),
    "g1c": ("G1c", "read-committed serializable", "read-uncommitted"),
    "g-single": ("G-single", "consistent-view repeatable-read serializable", "read-committed"),
    "g2-item": ("G2-item", "repeatable-read serializable", "read-committed snapshot-isolation"),
    "g2-item-b": ("G2-item", "repeatable-read", "read-committed"),
    "strong-si": ("G-single-realtime", "strong-snapshot-isolation", "serializable"),
    "strong-session-si": (
        "G-single-process",
        "strong-session-snapshot-isolation",
        "serializable",
    ),
    "g-nonadjacent-process": (
        "G-nonadjacent-process",
        "strong-session-snapshot-isolation",
        "serializable",
    ),
    "incompatible-order": ("G1c incompatible-order", "read-committed", ""),
    "dirty-update-direct": ("dirty-update", "read-committed", ""),
    "dirty-update-indirect": ("dirty-update", "read-committed", ""),
    "duplicate-elements": ("G1c duplicate-elements", "read-uncommitted", ""),
    "internal": ("internal", "read-atomic", ""),
    "unobserved-write": ("G0", "serializable", ""),
    "g-nonadjacent": ("G-nonadjacent", "snapshot-isolation repeatable-read", "read-committed"),
    "rw-adjacent-ok-for-si": ("", "", "snapshot-isolation"),
    "lost-update": ("G2-item lost-update", "update-atomic cursor-stability", "read-committed"),
    "one-txn-double-write": ("", "", "strict-serializable"),
    "wr-process": ("G1c-process", "strong-session-read-committed", "serializable"),
    "rr-g-single-item": ("G-single", "consistent-view repeatable-read", "read-committed"),
    "rr-g-nonadjacent-item": ("G-nonadjacent", "repeatable-read snapshot-isolation", ""),
    "future-read": ("future-read", "read-committed", ""),
    "info-read-nil": ("", "", "serializable"),
}


def corpus() -> Path:
    directory = os.environ.get("SPLITBRAIN_CORPORA")
    if not directory or not (Path(directory) / "transactions" / "verdicts.tsv").is_file():
        pytest.skip("set SPLITBRAIN_CORPORA to a directory with transactions/verdicts.tsv")
    return Path(directory) / "transactions"


def check_level(path: Path, level: str) -> Result:
    return ListAppendChecker(level).check(read(path).history, {}, Budget())


def check(path: Path, kinds: str, violated_levels: str, valid_levels: str) -> None:
    for level in violated_levels.split():
        result = check_level(path, level)
        assert result.verdict == "invalid", level
        assert result.anomalies
        assert set(kinds.split()) <= set(result.stats["kinds"])
    for level in valid_levels.split():
        assert check_level(path, level).verdict == "valid", level


@pytest.mark.parametrize("name", CASES)
def test_list_append_verdicts_match_elle(name: str) -> None:
    check(corpus() / "elle-inline" / "append" / f"{name}.edn", *CASES[name])


def test_every_elle_case_is_covered() -> None:
    names = {path.stem for path in (corpus() / "elle-inline" / "append").glob("*.edn")}
    assert names == set(CASES)


def test_write_skew_satisfies_snapshot_isolation() -> None:
    path = corpus() / "elle" / "si-without-g-single.edn"
    check(path, "G2-item", "repeatable-read", "snapshot-isolation")
