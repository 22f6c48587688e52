"""Register test cases from other checkers, with the results that their authors expect.

Elle's cases (``elle-inline/rw``) often read values that were never written. Elle accepts such
reads, although its authors consider a resulting *valid* verdict a bug. Here they are garbage reads,
which only read uncommitted allows, and no order is searched for such versions. A cycle is reported
as its simplest kind.

AWDIT's read committed corresponds to monotonic atomic view here and in Elle. AWDIT's levels always
include client order.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.checker import RwRegisterChecker
from splitbrain.checkers.verdict import Result
from splitbrain.history.formats import read
from splitbrain.history.history import History
from splitbrain.history.op import Op

from .test_corpora import corpus

# file -> (version assumptions, kinds that must be found, violated levels, satisfied levels)
CASES = {
    "read-of-unwritten": (None, "garbage-read", "read-committed", "read-uncommitted"),
    "cyclic-versions-linearizable": ("realtime", "garbage-read", "read-committed", ""),
    "cyclic-versions-sequential": ("process", "cyclic-versions", "read-uncommitted", ""),
    "g0-sequential-keys": ("process", "G0", "read-uncommitted", ""),
    "g1a": (None, "G1a", "read-committed", "read-uncommitted"),
    "g1b": (None, "G1b", "read-committed", "read-uncommitted"),
    "g1c": (None, "G1c", "read-committed serializable", "read-uncommitted"),
    "g2-item-linearizable": ("realtime", "garbage-read", "read-committed", "read-uncommitted"),
    "internal": (None, "internal garbage-read", "read-atomic repeatable-read", ""),
    "initial-state-g-single": (None, "G-single", "serializable", "read-committed"),
    "wfr-g-single": (None, "garbage-read", "serializable", "read-uncommitted"),
    "lost-update": (None, "lost-update", "update-atomic cursor-stability", "read-uncommitted"),
    "g1c-realtime+cyclic-versions": (
        "process,realtime",
        "garbage-read G0 cyclic-versions",
        "read-uncommitted strong-serializable",
        "",
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_register_verdicts_match_elle(name: str) -> None:
    versions, kinds, violated_levels, valid_levels = CASES[name]
    history = read(corpus() / "elle-inline" / "rw" / f"{name}.edn").history

    def check_level(level: str) -> Result:
        return RwRegisterChecker(level, versions).check(history, {}, Budget())

    for level in violated_levels.split():
        result = check_level(level)
        assert result.verdict == "invalid", level
        assert set(kinds.split()) <= set(result.stats["kinds"])
    for level in valid_levels.split():
        assert check_level(level).verdict == "valid", level


def test_every_elle_case_is_covered() -> None:
    names = {path.stem for path in (corpus() / "elle-inline" / "rw").glob("*.edn")}
    assert names == set(CASES)


LEVELS = {
    "RC": "strong-session-monotonic-atomic-view",
    "RA": "strong-session-read-atomic",
    "CC": "strong-session-causal",
}


def test_register_verdicts_match_awdit() -> None:
    root, count = corpus(), 0
    for line in (root / "verdicts.tsv").read_text().splitlines():
        path, file_format, expected, *_ = line.split("\t")
        if not file_format.startswith("awdit"):
            continue
        count += 1
        history = History(_awdit((root / path).read_text()))
        violated = [name for name in LEVELS if f"{name} ok" not in expected]
        for name, level in LEVELS.items():
            verdict = RwRegisterChecker(level).check(history, {}, Budget()).verdict
            assert verdict == ("invalid" if name in violated else "valid"), (path, level)
    assert count == 22


def _awdit(text: str) -> Iterator[Op]:
    """Parse ``w key value`` and ``r key value`` lines. ----- ends a transaction, ===== a session."""
    for process, session in enumerate(text.split("=====")):
        for txn in session.split("-----"):
            micros: list[Any] = [
                line.split() for line in txn.strip().splitlines() if line.strip()
            ]
            value = [[f, int(key), int(value)] for f, key, value in micros]
            if value:
                yield Op(process=process, type="invoke", f="txn", value=value)
                yield Op(process=process, type="ok", f="txn", value=value)
