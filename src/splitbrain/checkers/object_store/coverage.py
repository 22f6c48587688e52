"""Accounts for every kind of request, so that a valid verdict names those that it does not cover.

A rare kind of request can always fail without lowering the share of answered operations much.
"""

from __future__ import annotations

import math
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.bands import fault_bands, inside, merge, union
from splitbrain.checkers.object_store.requests import (
    ABANDONED,
    CONFLICT,
    NO_ETAG,
    REJECTIONS,
    SEVERAL_PARTS,
    THROTTLED,
    TRUNCATED,
    UNSUPPORTED,
    VARIANTS,
    error_code,
)
from splitbrain.checkers.observations import all_of, explained, shortfall_text
from splitbrain.checkers.result_text import counted
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import Observation
from splitbrain.history.history import History
from splitbrain.history.op import Op

_ERRORS_MIN: Final = 5
"""A kind of request with this many errors and no result is broken, and not merely rare."""
_WAYS_TO_WRITE: Final = ("put", "multipart", "multipart-resent", "copy", SEVERAL_PARTS)
_CODES_MAX: Final = 3
_RECOVERY_NS: Final = 5 * 10**9
"""How long after its end a fault still explains a refusal or a truncated body."""
_CONTENTION_NS: Final = {CONFLICT: 0, THROTTLED: 2 * 10**9}
"""The refusals, and how long after its end a write to the same key still explains each."""
_UNEXPLAINED_SHARE: Final = 0.1
_CONFLICTS_MIN: Final = 20
"""With this many conflicts, contention no longer explains why a kind never has some result."""
_OUTCOMES: Final = ("succeeded", "rejected", "errors", THROTTLED)


class RequestTally:
    """Counts the outcomes of each kind of request, and the errors that precede all faults."""

    def __init__(self, history: History) -> None:
        bands = fault_bands(history)
        self._first_fault = min((band.start for band in bands), default=math.inf)
        self._faults = merge(bands, recovery_ns=_RECOVERY_NS, end_ns=sys.maxsize)
        self._writes: list[tuple[int, int]] = []
        self._unprovoked: Counter[str] = Counter()
        self._counts: dict[str, Counter[str]] = defaultdict(Counter)

    def begin_key(self, part: History) -> None:
        """Record when the key of the following requests was being written."""
        self._writes = union(
            (invoke.time_ns, sys.maxsize if end is None else end.time_ns)
            for invoke, end in part.invocations()
            if invoke.f in ("put", "delete") and error_code(end) not in _CONTENTION_NS
        )

    def add(self, kinds: Iterable[str], invoke: Op, end: Op | None) -> None:
        code = error_code(end)
        if (end is not None and end.type == "ok") or code == ABANDONED:
            outcome = "succeeded"
        elif code in REJECTIONS:
            outcome = "rejected"
        elif code in (UNSUPPORTED, THROTTLED):
            outcome = code
        else:
            outcome = "errors"
            if end is not None and end.index < self._first_fault and code != NO_ETAG:
                self._unprovoked[(end.error or end.type).partition(":")[0]] += 1
        labels = [outcome] if end is None else [outcome, *self._doubts(invoke, end)]
        for kind in kinds:
            self._counts[kind].update(labels)

    def _doubts(self, invoke: Op, end: Op) -> Iterator[str]:
        """Yield the names of the counters for what a response leaves unchecked."""
        code = error_code(end)
        if end.ext and end.ext.get("unordered"):
            yield "unordered"
        if inside(self._faults, invoke.time_ns, end.time_ns):
            return
        if code == TRUNCATED:
            yield "truncated"
        if code == CONFLICT:
            yield "conflicts"
        if code in _CONTENTION_NS:
            since_ns = invoke.time_ns - _CONTENTION_NS[code]
            if not inside(self._writes, since_ns, end.time_ns):
                yield "unexplained_refusals"

    def add_read_back(self, kinds: Iterable[str]) -> None:
        for kind in kinds:
            self._counts[kind]["read_back"] += 1

    def stats(self) -> dict[str, Any]:
        return {
            "requests": {kind: dict(counts) for kind, counts in sorted(self._counts.items())},
            "errors_before_faults": dict(self._unprovoked),
        }


class RequestPlan(msgspec.Struct, frozen=True):
    """The kinds of requests that a workload sends, and the reason for each that it leaves out.

    Attributes:
        unused: the parts of the S3 API that the workload never uses.
    """

    kinds: Sequence[str] = ()
    omitted: Mapping[str, str] = {}
    unused: Sequence[str] = ()

    def observations(self, stats: Mapping[str, Any]) -> list[Observation]:
        """Return the gaps that the statistics of a ``RequestTally`` show."""
        observations = self._untested_kinds(stats.get("requests", {}))
        if errors := stats.get("errors_before_faults"):
            observations.append(_unprovoked_errors(errors))
        if self.unused:
            problem = f"these kinds of requests are never sent: {', '.join(self.unused)}"
            observations.append(_unobserved("unused requests", len(self.unused), problem))
        return observations

    def _untested_kinds(self, counts: Mapping[str, Mapping[str, int]]) -> list[Observation]:
        gaps: dict[tuple[str, str | None], list[str]] = defaultdict(list)
        for kind, why in self.omitted.items():
            gaps[f"were not sent, because {why}", None].append(kind)
        for kind in self.kinds:
            outcomes = Counter(counts.get(kind, {}))
            if outcomes["unordered"]:
                gaps["had no order to check, because the store promises none", None].append(
                    kind
                )
            if outcomes[THROTTLED]:
                gaps["were limited by the server's throttling", None].append(kind)
            if gap := _gap(kind, outcomes):
                gaps[gap].append(kind)
            elif "get" in self.kinds and kind in _WAYS_TO_WRITE and not outcomes["read_back"]:
                gaps["wrote no body that was read in this run", None].append(kind)
        total = len(self.kinds) + len(self.omitted)
        return [_untested(total, kinds, text, reason) for (text, reason), kinds in gaps.items()]


def _unprovoked_errors(errors: Mapping[str, int]) -> Observation:
    total = sum(errors.values())
    codes = sorted(errors, key=lambda code: (-errors[code], code))[:_CODES_MAX]
    problem = (
        f"{counted(total, 'request')} ended in an error without any fault, and had no result to "
        f"check: {', '.join(f'{code} ({errors[code]:,})' for code in codes)}"
    )
    return _unobserved("results", total, problem)


def _untested(total: int, kinds: Sequence[str], text: str, reason: str | None) -> Observation:
    subject, names = "kinds of requests", ", ".join(kinds)
    entry = all_of(subject, total, len(kinds), f"{text}: {names}", reason)
    if reason != "vacuous":
        return entry
    headline = shortfall_text(subject, total, len(kinds), text)
    return explained(entry, summarize(headline).with_detail(names, ": "))


def _unobserved(subject: str, count: int, problem: str) -> Observation:
    return Observation(
        subject=subject, expected=count, observed=0, problem=problem, reason=None
    )


def _gap(kind: str, counts: Counter[str]) -> tuple[str, str | None] | None:
    """Return what a kind of request has left untested, and the reason if that prevents a verdict."""
    if counts["truncated"]:
        return "received a truncated body without any fault", "unexplained-errors"
    total = sum(counts[outcome] for outcome in _OUTCOMES)
    if counts["unexplained_refusals"] >= max(_ERRORS_MIN, _UNEXPLAINED_SHARE * total):
        return "had unexplained conflicts or throttling", "unexplained-errors"
    is_never_rejected = "-if-" in kind and not counts["rejected"]
    if counts["conflicts"] >= _CONFLICTS_MIN and (is_never_rejected or not counts["succeeded"]):
        return "had conflicts in place of their results", "unexplained-errors"
    if not counts["succeeded"]:
        if counts[UNSUPPORTED]:
            return "are unsupported by the server", None
        if counts["errors"] >= _ERRORS_MIN and not counts["rejected"]:
            # Servers reject a special case that they do not implement with all sorts of errors.
            return "always ended in an error", None if kind in VARIANTS else "vacuous"
        return "never succeeded in this run", None
    if is_never_rejected:
        return "were never rejected in this run", None
    return None
