"""What a run or a history has tested, and which faults it has not."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.checkers.result_text import name_list
from splitbrain.checkers.verdict import INVALID, Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.excerpt import operation_count
from splitbrain.history.op import Op
from splitbrain.results.bands import Application, left_out_counts, unreached_faults
from splitbrain.results.stored_result import leaders_by_shard
from splitbrain.results.text import and_list, plural, shorten
from splitbrain.results.verdict_layout import Entry, Form, Label
from splitbrain.results.verdict_text.faults import event_lines
from splitbrain.results.verdict_text.injected import (
    counts_text,
    effective_faults,
    masked_faults,
)
from splitbrain.results.verdict_text.lines import MORE, only_in, wrapped

_COUNTS_MAX: Final = 70
"""In the brief form, a longer list of the numbers of faults is replaced by their total."""
_SERVER_MAX: Final = 120
_ORDINARY_FAULTS: Final = {
    "partitions": ("partition",),
    "crashes": ("kill", "power", "oom"),
    "pauses": ("pause",),
    "power losses": ("power",),
    "clock faults": ("clock",),
    "disk faults": ("disk", "bit-flip", "stale-block", "truncate"),
}
"""The faults of each ordinary kind.  A name also stands for its variants, such as ``clock-jump``."""


def tested_lines(
    history: Sequence[Op], spec: TestSpec | None, server: str, bands: Sequence[Application]
) -> list[Entry]:
    """State the operations, the server, the faults that had an effect, and the seed."""
    subject = plural(operation_count(history), "operation") if len(history) else ""
    run = ""
    if spec is not None:
        system = shorten(server or spec.system, _SERVER_MAX)
        subject = f"{subject} on {system}" if subject else system
        run = f" (seed {spec.seed})"
        if len(history) and history[-1].time_ns >= 0:
            run = f" ({history[-1].time_ns / 1e9:,.1f} s, seed {spec.seed})"

    def summary(faults: str, form: Form = Form.BOTH) -> Entry:
        return Entry(Label.TESTED, ", ".join(filter(None, [subject, faults])) + run, form)

    effective = effective_faults(bands)
    counts = counts_text(effective)
    if len(counts) > _COUNTS_MAX:
        kinds = plural(len({band.fault for band in effective}), "kind")
        lines = [summary(f"with {plural(len(effective), 'fault')} of {kinds}"), MORE]
        lines += only_in(Form.FULL, wrapped(Label.TESTED, [counts]))
    elif effective:
        lines = [summary(f"with {counts}")]
    elif spec is None or not len(history):
        lines = [summary("")]
    else:
        lines = [summary("with no proven fault" if bands else "without faults")]
    return lines + _fault_details(effective, masked_faults(bands))


def _fault_details(
    effective: Sequence[Application], masked: Sequence[Application]
) -> list[Entry]:
    lines = []
    if triggered := sum(bool(band.event) for band in effective):
        lines.append(Entry(Label.TESTED, f"events triggered {triggered:,} of the faults"))
        lines += event_lines(effective, label="")
    if masked:
        pronoun = "it" if len(masked) == 1 else "them"
        text = f"not counting {counts_text(masked)}, because another fault masked {pronoun}"
        lines.append(Entry(Label.TESTED, text))
    return only_in(Form.FULL, lines)


def leader_lines(events: Sequence[Mapping[str, Any]]) -> list[Entry]:
    """State whether the leader changed. Most leaders are polled, so a brief change can be missed."""
    shards = list(leaders_by_shard(events).values())
    if len(shards) != 1:
        return []
    first, *later = shards[0]
    if not later:
        return [Entry(Label.UNTESTED, f"no failover from {first.node} was observed")]
    times = "once" if len(later) == 1 else f"{len(later):,} times"
    return [Entry(Label.TESTED, f"the leader changed at least {times}")]


def fallback_lines(events: Sequence[Mapping[str, Any]]) -> list[Entry]:
    """Name the faults that struck a random node, because their role needed an unknown leader."""
    fallbacks = [event for event in events if event.get("kind") == "role-fallback"]
    at_random = [event for event in fallbacks if not event.get("last_leader")]
    if not at_random:
        return []
    first, *others = at_random
    text = (
        f"no leader was known for the {first['fault']} fault ({first['role']}) at "
        f"{first['time_ns'] / 1e9:.3f} s, so it struck {and_list(first['nodes'])} at random"
    )
    if others:
        text += f"; this also happened to {plural(len(others), 'later fault')}"
    return [Entry(Label.TESTED, text)]


def ordinary_fault_lines(spec: TestSpec, bands: Sequence[Application]) -> list[Entry]:
    """Name the ordinary kinds of fault about which a valid verdict shows nothing."""
    effective = effective_faults(bands)
    if not effective:
        reason = "the run had none; to inject some, add --nemesis all"
        if bands or spec.nemesis or spec.schedule or spec.left_out:
            reason = "none had a proven effect"
        return [Entry(Label.UNTESTED, f"faults, because {reason}")]
    names = {"kill" if band.removes_pod else band.fault for band in effective}
    missing = [
        kind
        for kind, faults in _ORDINARY_FAULTS.items()
        if not any(f"{name}-".startswith(f"{fault}-") for name in names for fault in faults)
    ]
    if len(spec.nodes) == 1 and "partitions" in missing:
        missing.remove("partitions")
    return (
        [Entry(Label.UNTESTED, f"other faults, such as {and_list(missing)}")] if missing else []
    )


def unproven_lines(result: Result) -> list[Entry]:
    """Name the requested faults that have no proof of effect, although the verdict needs none."""
    earned = result.checkers.get("earned")
    stats = {} if earned is None else earned.stats
    reasons = dict.fromkeys(stats.get("hidden") or (), "always masked by other faults")
    reasons |= stats.get("not_shown") or {}
    if not reasons:
        return []
    text = _unproven_faults_text(reasons)
    lines = wrapped(Label.UNTESTED, [text])
    if result.verdict == INVALID:
        return only_in(Form.FULL, lines)
    if len(text) <= 2 * _COUNTS_MAX:
        return lines
    brief = Entry(Label.UNTESTED, f"no proof of effect for {name_list([*reasons])}", Form.BRIEF)
    return [brief, MORE, *only_in(Form.FULL, lines)]


def _unproven_faults_text(reasons: Mapping[str, str]) -> str:
    """List the faults that have no proof of effect, grouped by reason.

    >>> reasons = {"kill": "never injected", "merge": "only one region", "pause": "never injected"}
    >>> _unproven_faults_text(reasons)
    'no proof of effect for kill, pause (never injected); merge (only one region)'
    """
    faults: dict[str, list[str]] = {}
    for name, reason in reasons.items():
        faults.setdefault(reason, []).append(name)
    groups = (f"{', '.join(names)} ({reason})" for reason, names in faults.items())
    return f"no proof of effect for {'; '.join(groups)}"


def schedule_lines(spec: TestSpec, history: Sequence[Op]) -> list[Entry]:
    """Name the scheduled faults that the run did not reach, or that its substrate does not support."""
    lines = []
    if spec.left_out:
        kinds = name_list(list(left_out_counts(spec.left_out)))
        faults = plural(len(spec.left_out), "scheduled fault")
        lines.append(
            Entry(Label.UNTESTED, f"{faults} that this test does not support: {kinds}")
        )
    if not spec.schedule or not len(history):
        return lines
    names = [
        f"{fault.f.removeprefix('start-')} at {round(fault.time_ns / 1e9, 3):g} s"
        for fault in unreached_faults(spec, history)
    ]
    total = sum(fault.f.startswith("start-") for fault in spec.schedule)
    text = (
        f"{len(names)} of {plural(total, 'scheduled fault')}, because the main phase ended first "
        f"(--time-limit {spec.time_limit_s:g}): {name_list(names)}"
    )
    return [*lines, Entry(Label.UNTESTED, text)] if names else lines
