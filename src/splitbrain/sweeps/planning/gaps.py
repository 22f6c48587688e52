"""Finds what may have written without getting a fault, once the plan is complete. It does no I/O.

Such a *gap* makes the verdict unknown, because the bug may be at exactly that write. It is traffic
that bypassed the proxy, a write that every fault missed or that only the first attempt made, or one
by the test's process after its action. What the user has excluded, and what appears to be
independent of the test, is only listed as skipped.

An *escape* is a call to the outside or a change to a file that was refused. The application has then
not behaved as it would without the sandbox, so an escape also ends the sweep.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.results.text import and_list
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.applications.application import Bypass
from splitbrain.sweeps.calls import CLIENT, Observed
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.observing.idle import IdleCalls
from splitbrain.sweeps.planning import decisions
from splitbrain.sweeps.planning.ledger import (
    CallEntry,
    CallLedger,
)
from splitbrain.sweeps.planning.treatments import Treatment
from splitbrain.sweeps.remarks import Reason, Remark

BYPASSED, LEAKED_STATE, UNSWEPT = "bypassed", "leaked-state", "unswept"
_NAMES_MAX: Final = 3
_ADVISED_MAX: Final = 10


class BypassTally:
    """The traffic of all attempts that has not gone through the proxy."""

    def __init__(self, protected: Collection[str], exclusions: Exclusions) -> None:
        self._protected = protected
        self._exclusions = exclusions
        self._bypasses: set[Bypass] = set()

    def add(self, bypasses: Iterable[Bypass]) -> None:
        self._bypasses.update(bypasses)

    def add_outside(self, bypasses: Iterable[Bypass]) -> None:
        """Add an attempt's traffic to the outside, which counts even if its result does not."""
        self.add(bypass for bypass in bypasses if bypass.kind != "direct")

    def unexplained(self) -> list[Bypass]:
        return [bypass for bypass in sorted(self._bypasses) if self._excuse(bypass) is None]

    @property
    def escapes(self) -> list[Bypass]:
        return [bypass for bypass in self.unexplained() if bypass.kind != "direct"]

    def gaps(self) -> list[Reason]:
        """Those of the escapes come first."""
        others = [bypass for bypass in self.unexplained() if bypass.kind == "direct"]
        return [*map(_escape_gap, self.escapes), *dict.fromkeys(map(_bypass_gap, others))]

    def advice(self, exclude_flag: str, writable_flag: str) -> Iterator[Remark]:
        """Yield the lines that explain how to allow the escapes."""
        paths = [bypass.callee for bypass in self.escapes if bypass.kind == "unwritable"]
        links = [_pattern(bypass) for bypass in self.escapes if bypass.kind != "unwritable"]
        for flag, values, verb in (
            (exclude_flag, links, "send"),
            (writable_flag, paths, "write"),
        ):
            distinct = list(dict.fromkeys(values))
            flags = " ".join(f"{flag} {shlex.quote(value)}" for value in distinct)
            if len(distinct) > _ADVISED_MAX:
                flags = f"{flag} with a pattern for those {len(distinct):,} places"
            if flags:
                yield Remark(
                    Label.NEXT, f"or, if every attempt may really {verb} there, add {flags}"
                )

    def omissions(self) -> Iterator[Remark]:
        """Describe those that do not prevent a valid verdict."""
        by_reason: dict[Treatment, list[str]] = {}
        for bypass in sorted(self._bypasses):
            if reason := self._excuse(bypass):
                by_reason.setdefault(reason, []).append(f"{_caller(bypass)} -> {bypass.callee}")
        for reason, links in by_reason.items():
            summary = f"traffic outside the proxy ({_some(links)})"
            yield Remark(Label.UNTESTED, f"{summary} {reason.text}", summary)

    def _excuse(self, bypass: Bypass) -> Treatment | None:
        if bypass.kind in ("refused", "unwritable"):
            return None
        if self._exclusions.includes_bypass(bypass) or bypass.kind == "allowed":
            return Treatment.EXCLUDED
        if bypass.kind == "direct" and bypass.caller in self._protected:
            return Treatment.PROTECTED
        return None


def _escape_gap(bypass: Bypass) -> Reason:
    sender = bypass.sender or bypass.caller
    if bypass.kind == "unwritable":
        route = f" {bypass.route}," if bypass.route else ""
        return Reason(
            BYPASSED,
            f"{sender} tried to change {bypass.callee} outside the test,{route} which was refused",
            "no throwaway layer can take that change here, so keep the file in {data}, or create "
            "it in the directory that HOME or TMPDIR names",
        )
    return Reason(
        BYPASSED,
        f"{sender} tried to reach {bypass.callee} outside the test, {bypass.route}, which was refused",
        "make that server or a mock of it a service, and use the address that the sweep provides",
    )


def _pattern(bypass: Bypass) -> str:
    """Return the value of ``exclude`` for a link. The path of a socket can have any characters."""
    return f"{bypass.caller}->" + re.sub(r"[\s>']", "*", bypass.callee)


def _bypass_gap(bypass: Bypass) -> Reason:
    link = f"{bypass.caller or '*'}->{bypass.callee}"
    return Reason(
        BYPASSED,
        f"{_caller(bypass)} reached {bypass.callee} {bypass.route} and so bypassed the proxy; "
        "those calls got no faults",
        f"use an address that the sweep provides; exclude '{link}' only if it carries none of "
        "the test's writes",
    )


def leak_gap(calls: Sequence[Observed]) -> Reason:
    return Reason(
        LEAKED_STATE,
        f"only the first attempt made {_calls(calls)}, so state has leaked between attempts",
        "keep a stack's files in {data}, and the test's own objects in the test or its fixtures. "
        "If the caller is only slow to start, make the check wait for its work",
    )


def reset_gap(paths: Sequence[str]) -> Reason:
    return Reason(
        LEAKED_STATE,
        f"the test passed at first, but failed without any fault once its changes to {_some(paths)} "
        "had been undone",
        "create such files in every attempt, or in a fixture with a wider scope",
    )


def open_file_gap(paths: Sequence[str]) -> Reason:
    return Reason(
        LEAKED_STATE,
        f"the test keeps {_some(paths)} open, so it would see what an earlier attempt wrote there",
        "open such files in the test or in a function-scoped fixture, and close them afterwards",
    )


def unswept_gap(calls: Sequence[Observed]) -> Reason:
    return Reason(
        UNSWEPT,
        f"{_calls(calls)} may write, but got no fault because only some attempts made "
        f"{'them' if len(_names(calls)) > 1 else 'it'}",
        "make the test deterministic, so that every attempt makes the same calls",
    )


def outside_database_gap(calls: Sequence[Observed]) -> Reason:
    caller, _, path = calls[0].name
    return Reason(
        UNSWEPT,
        f"{caller} changes the SQLite database {path} outside {{data}}, where it gets no faults",
        f"keep the database in {{data}}; if it holds none of the test's data, exclude "
        f"'{caller}->files *{path.rpartition('/')[2]}'",
    )


def background_gap(calls: Sequence[Observed]) -> Reason:
    return Reason(
        UNSWEPT,
        f"the test's process made {_calls(calls)} after its action had returned, when its calls get "
        "no faults",
        "wait for that work inside the action",
    )


def endless_remark(names: Sequence[Name], waited_s: float) -> Remark:
    summary = f"{_some([str(name) for name in names])} is a heartbeat"
    text = (
        f"{summary}, because it began with the test and still recurred after {waited_s:g} s; "
        "if it is part of a long job, raise recovery_s"
    )
    return Remark(Label.ASSUMED, text, summary)


def hidden_write_remarks(pattern: str, writes: Sequence[Name]) -> Iterator[Remark]:
    names = _some([str(name) for name in writes])
    yield Remark(
        Label.WARNING,
        f"exclude '{pattern}' also keeps faults from the test's own writes: {names}",
    )
    yield Remark(
        Label.NEXT, f"narrow '{pattern}' to the signatures of the calls that need no faults"
    )


def unswept_writes(ledger: CallLedger, idle: IdleCalls, depth: int) -> list[Observed]:
    """Return the calls that every fault has missed, although the test may write with them."""
    return [entry.call for entry, reason in _missed(ledger, idle, depth) if reason.is_gap]


def close_entries(ledger: CallLedger, idle: IdleCalls, depth: int) -> None:
    """Give a reason to each call that every fault has missed."""
    for entry, reason in _missed(ledger, idle, depth):
        entry.treatment = reason


def _missed(
    ledger: CallLedger, idle: IdleCalls, depth: int
) -> Iterator[tuple[CallEntry, Treatment]]:
    struck = {entry.call.fingerprint for entry in ledger.entries if entry.has_fault}
    for entry in ledger.open_entries:
        known = decisions.Resemblance(
            is_idle=idle.includes(entry.call),
            has_idle_kind=idle.likeness(*entry.call.kind) is not None,
            has_struck_twin=entry.call.fingerprint in struck,
        )
        yield entry, decisions.missed(entry, known, depth)


def background_writes(
    paused: Sequence[Observed], earlier: Sequence[Observed]
) -> list[Observed]:
    """Return the writes that the test's process made while the test itself was paused.

    One that recurs, or that also preceded the first action, is taken for a heartbeat.
    """
    counts = Counter(call.fingerprint for call in (*earlier, *paused))
    writes = []
    for call in paused:
        is_own_write = call.node == CLIENT and call.needs_fault and not call.is_excluded
        is_heartbeat = counts[call.fingerprint] > 1
        if is_own_write and not is_heartbeat and not call.is_in_action:
            writes.append(call)
    return writes


def _caller(bypass: Bypass) -> str:
    return bypass.caller or "a program"


def _names(calls: Sequence[Observed]) -> list[str]:
    return list(dict.fromkeys(str(call.name) for call in calls))


def _calls(calls: Sequence[Observed]) -> str:
    names = _names(calls)
    return f"the {'calls' if len(names) > 1 else 'call'} {_some(names)}"


def _some(texts: Sequence[str]) -> str:
    texts = list(dict.fromkeys(texts))
    if len(texts) > _NAMES_MAX:
        texts[_NAMES_MAX:] = [f"{len(texts) - _NAMES_MAX} more"]
    return and_list(texts)
