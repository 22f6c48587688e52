"""Format a verdict as a headline, evidence and totals, for the terminal, reports, JUnit and pytest.

    INVALID: lost write on key 5
      3.070 s  process 6 wrote 103, and the write was acknowledged
      4.136 s  process 0 read 85; no read ever returned 103
      fault    n2 was partitioned from the other nodes when it was the leader
      kinds    lost write: 4; the writes were acknowledged
               stale read: 2; the writes were acknowledged
    6 anomalies on 6 keys in 1,655 operations (22.6 s run, seed 1)

The headline and the evidence describe the most harmful kind of anomaly, and ``kinds`` lists them all.
A fault is labeled ``cause`` only if the same run without that fault had no anomaly.  Any other fault
that was active is labeled ``fault``, which does not claim that it caused the anomaly.  If no fault
was active, the one that ended most recently is shown, if it ended within ``AFTERMATH_NS``.  A run
with fault sequences also shows the steps of the play that led to the anomaly.

The text is a pure function of the result, the history and the events, and never changes the verdict.

A valid verdict can also list its witness: an order of operations that explains each key's results.

    key "x": write 1, write 4 (outcome unknown), read 4, ... 312 more ..., read 9
      valid only if write 4 by process 3 at 1.204 s (timeout) took effect

A long order is shortened to its two ends and the neighbors of operations with an unknown outcome.
"""

from __future__ import annotations

import math
import re
import textwrap
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from splitbrain.checkers.bands import ALL_REJECTED, value_of
from splitbrain.checkers.first_write import NO_WRITE, POD_CRASHES
from splitbrain.checkers.kind_descriptions import UNKNOWN_REASONS, description_of, title_of
from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.checkers.observations import unchecked
from splitbrain.checkers.result_text import key_prefix
from splitbrain.checkers.runs import outside_files
from splitbrain.checkers.runs.invariants import BROKEN
from splitbrain.checkers.runs.plays import CUT_SHORT, NOT_STARTED, PlayRecord
from splitbrain.checkers.runs.pod_events import EVENT_COUNTS
from splitbrain.checkers.runs.saturation import saturation_lines
from splitbrain.checkers.runs.witness_keys import NOT_WRITTEN
from splitbrain.checkers.time_text import exact, shorten_times
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result, Step
from splitbrain.contracts.endpoint_hosts import shares_endpoints
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.history.excerpt import operation_count
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomalies import failing_operation, findings, leaves, pick
from splitbrain.results.anomaly_kinds import (
    AnomalyKind,
    kinds_of,
    unclassified_count,
    write_outcome_of,
)
from splitbrain.results.bands import Application, bands_of, describe, unreached_faults
from splitbrain.results.leaders import with_leaders
from splitbrain.results.plays import faults_in, plays_of, suspect_of
from splitbrain.results.pod_lines import failover_text, pod_texts
from splitbrain.results.races import race_lines, unused_site_lines
from splitbrain.results.stored_result import leaders_by_shard, tried_faults_of
from splitbrain.results.text import (
    and_list,
    count,
    key_text,
    plural,
    shorten,
    span,
    value_text,
    visible,
)
from splitbrain.results.tracebacks import crash_traceback

HEADLINE_WORDS_MAX: Final = 14
"""The first line has at most 15 words, and one of them is the verdict."""
HEADLINE_MAX: Final = 120
"""The maximum number of characters in a headline."""
LINE_MAX: Final = 300
"""The maximum number of characters in a line of evidence."""
LINES_MAX: Final = 8
"""The maximum number of lines for the events of an anomaly, or for a free-form text."""
STEPS_MAX: Final = 16
"""The maximum number of lines for the steps of a fault sequence."""
TRACEBACK_MAX: Final = 12
"""The maximum number of lines for the traceback of a crash."""
CONCLUSIONS_MAX: Final = 5
"""The maximum number of ``because`` lines."""
EXPLANATION_MAX: Final = 400
"""The maximum number of characters of an explanation that is quoted on a single line."""
KEY_MAX: Final = 40
"""The maximum number of characters of a key."""
NAMES_MAX: Final = 10
"""The maximum number of keys in a list of keys."""
KINDS_MAX: Final = 12
"""The maximum number of lines for the kinds of anomaly.  The last one names all remaining kinds."""
FAULTS_MAX: Final = 3
"""The maximum number of causes, and of other active faults, that are listed."""
AFTERMATH_NS = 5_000_000_000
"""If no fault was active, the verdict names one that ended at most this long before the anomaly."""

REASONS = {name: reason.meaning for name, reason in UNKNOWN_REASONS.items()}
"""The meaning of each reason for an unknown verdict."""

Line = tuple[str, str]
"""A line of evidence: its label and its text."""


class VerdictText(msgspec.Struct, frozen=True, kw_only=True):
    """A verdict as it is shown to a reader.  ``str()`` returns all of its lines.

    Attributes:
        verdict: valid, invalid or unknown.
        headline: what was found.  It has at most 15 words, including the verdict.
        evidence: pairs of a label, such as a time or ``fault``, and a short line of text.
        totals: the closing line, with the numbers of anomalies and operations.  It may be empty.
    """

    verdict: str
    headline: str
    evidence: tuple[tuple[str, str], ...] = ()
    totals: str = ""

    @property
    def sentence(self) -> str:
        """The first line, such as ``INVALID: lost write on key 5``."""
        return f"{self.verdict.upper()}: {self.headline}"

    @property
    def details(self) -> tuple[str, ...]:
        """The lines below the first one, indented and aligned."""
        return (*evidence_lines(self.evidence), *filter(None, [self.totals]))

    def __str__(self) -> str:
        return "\n".join((self.sentence, *self.details))


def evidence_lines(evidence: Sequence[tuple[str, str]]) -> list[str]:
    """Format labels and texts as indented lines with two aligned columns."""
    width = max((len(label) for label, _ in evidence), default=0)
    time_width = max((len(label) for label, _ in evidence if label[:1].isdigit()), default=0)
    return [
        f"  {label.rjust(time_width) if label[:1].isdigit() else label:{width}}  {text}"
        for label, text in evidence
    ]


def verdict_text(
    result: Result,
    history: Sequence[Op] = (),
    spec: TestSpec | None = None,
    faults: Sequence[ScheduledFault] = (),
    events: Sequence[Mapping[str, Any]] = (),
    *,
    lead: AnomalyKind | None = None,
) -> VerdictText:
    """Return the verdict as a headline, evidence and totals.

    Args:
        result: the result of the checkers.
        history: used to count operations and to find the active faults.  It may be empty.
        spec: the spec of a run, or None for a history file.
        faults: the fault schedule, used if the history has no nemesis operations.
        events: the events of a run, which show the leaders.
        lead: the kind of anomaly to describe, instead of the most harmful one.
    """
    kinds = kinds_of(result) if result.verdict == INVALID else ()
    lead = lead or next(iter(kinds), None)
    anomalies = _anomalies_of(result, lead)
    title, lines = _opening(result, anomalies, history)
    pod_lines = _pod_lines(result, events) if spec and spec.traits.has_pods else []
    if lead is not None:
        nodes = spec.nodes if spec else ()
        bands = with_leaders(bands_of(history, faults, tried_faults_of(result)), events, nodes)
        hints = _hints(result)
        lines += _anomaly_lines(anomalies[0], history, hints)
        if len(lead.writes) > 1:  # otherwise the list of kinds states the outcome
            lines += _write_lines(anomalies[0])
        lines += _level_lines(result, anomalies[0])
        plays = plays_of(history) if spec and spec.sequences else ()
        lines += _context_lines(anomalies[0], history, bands, plays, nodes, AFTERMATH_NS)
        if spec is not None and spec.is_simulated:
            times_ns = [op.time_ns for op in pick(history, anomalies[0].ops).values()]
            lines += race_lines(spec, events, max(times_ns, default=0))
        lines += pod_lines
        lines += _shared_endpoint_lines(spec, lines)
        lines += _crash_lines(anomalies)
        lines += _traceback_lines(anomalies[:2], history)
        lines += _kinds_lines(kinds, unclassified_count(result))
        if spec is None:  # a run has a report that lists every key
            lines += _other_keys_lines(result, anomalies)
        if " logged a failure at " in anomalies[0].explanation:
            lines.append(
                ("hint", "if this line is harmless, exempt it with the option expected-log")
            )
        lines += _option_lines(result, anomalies[0], spec)
        lines += _undecided_lines(result)
        lines += [("hint", hint) for hint in hints]
    elif result.verdict == VALID:
        injected = bands_of(history, faults)
        if spec is not None and spec.traits.has_pods:  # a pod that is down cannot be struck
            injected = tuple(band for band in injected if band.effect != "masked")
        lines += _injected_lines(injected)
        if pod_lines:
            lines += pod_lines
        elif injected and spec is not None and not spec.is_simulated and len(spec.nodes) > 1:
            lines += _leader_lines(events)
        lines += _service_lines(result)
        lines += _played_lines(result)
        lines += _labeled("assumed", result.assumed)
        lines += [("skipped", text) for text in unchecked(result)]
        lines += unused_site_lines(spec, events) if spec else ()
    elif result.verdict == UNKNOWN:
        lines += _played_lines(result)
        lines += pod_lines
        lines += [("advice", advice_for(result, spec))]
    lines += _skipped_lines(spec, history)
    lines += _unused_lines(result)
    lines += _outside_lines(result)
    lines += saturation_lines(history)
    return VerdictText(
        verdict=result.verdict,
        headline=title,
        evidence=_printable(lines),
        totals=_totals(result, kinds, history, spec),
    )


def anomaly_text(
    anomaly: Anomaly,
    history: Sequence[Op] = (),
    bands: Sequence[Application] = (),
    nodes: Sequence[str] = (),
    *,
    aftermath_ns: int = -1,
    plays: Sequence[PlayRecord] = (),
) -> VerdictText:
    """Return one anomaly as a headline and evidence, including the faults around it."""
    title, lines = _anomaly_headline(anomaly, history)
    lines += _anomaly_lines(anomaly, history)
    lines += _write_lines(anomaly)
    lines += _context_lines(anomaly, history, bands, plays, nodes, aftermath_ns)
    lines += _traceback_lines([anomaly], history)
    return VerdictText(verdict=INVALID, headline=title, evidence=_printable(lines))


def verdict_sentence(
    result: Result,
    history: Sequence[Op] = (),
    spec: TestSpec | None = None,
    faults: Sequence[ScheduledFault] = (),
) -> str:
    """Return the first line of ``verdict_text``, such as ``INVALID: lost write on key 5``."""
    return f"{result.verdict.upper()}: {headline(result, history, spec, faults)}"


def headline(
    result: Result,
    history: Sequence[Op] = (),
    spec: TestSpec | None = None,
    faults: Sequence[ScheduledFault] = (),
) -> str:
    """Return the first line of ``verdict_text`` without the verdict in front of it."""
    return _opening(result, _anomalies_of(result), history)[0]


def _anomalies_of(result: Result, lead: AnomalyKind | None = None) -> list[Anomaly]:
    """Return the anomalies of an invalid result, starting with the example of ``lead``."""
    anomalies = [found.anomaly for found in findings(result) if result.verdict == INVALID]
    if lead is None or anomalies[:1] == [lead.example]:
        return anomalies
    return [lead.example, *(anomaly for anomaly in anomalies if anomaly != lead.example)]


def _opening(
    result: Result, anomalies: Sequence[Anomaly], history: Sequence[Op]
) -> tuple[str, list[Line]]:
    """Return the headline, and the lines for whatever does not fit into it."""
    if anomalies:
        return _anomaly_headline(anomalies[0], history)
    if result.verdict == VALID:
        return _valid_opening(result)
    if result.verdict == UNKNOWN:
        return _unknown_opening(result)
    title, rest = _take_headline(_clauses(result.summary), "a checker rejected the history")
    return title, _labeled("details", rest)


def _option_lines(result: Result, anomaly: Anomaly, spec: TestSpec | None) -> list[Line]:
    """Name the option for a system that never promised what the anomaly violates."""
    if anomaly.kind == "lost-witness":
        text = "if the system may lose or reuse keys, run with --option check-durability=false"
        return [("hint", text)]
    convergence = result.checkers.get("convergence")
    if (
        spec
        and convergence
        and anomaly.kind == "divergence"
        and "settle_s" in convergence.stats
    ):
        settle_s = convergence.stats["settle_s"]
        text = (
            f"if replicas may lag by more than {settle_s:g} s, raise --option converge-seconds"
        )
        return [("hint", text)]
    return []


def _pod_lines(result: Result, events: Sequence[Mapping[str, Any]]) -> list[Line]:
    texts = pod_texts(result)
    leader = failover_text(events) if events else ""  # some callers do not read the events
    return [("leader", leader), *_labeled("pods", texts, len(texts))]


def _shared_endpoint_lines(spec: TestSpec | None, lines: Sequence[Line]) -> list[Line]:
    if spec is not None and shares_endpoints(spec) and any("via " in text for _, text in lines):
        return [("note", "with a shared endpoint, 'via' names a group of clients, not a pod")]
    return []


def _skipped_lines(spec: TestSpec | None, history: Sequence[Op]) -> list[Line]:
    """Name the scheduled faults that the run did not reach."""
    if spec is None or not spec.schedule or not len(history):
        return []
    names = [
        f"{fault.f.removeprefix('start-')} at {round(fault.time_ns / 1e9, 3):g} s"
        for fault in unreached_faults(spec, history)
    ]
    total = sum(fault.f.startswith("start-") for fault in spec.schedule)
    text = (
        f"{len(names)} of {plural(total, 'scheduled fault')}, because the main phase ended first "
        f"(--time-limit {spec.time_limit_s:g}): {_name_list(names)}"
    )
    return [("skipped", text)] if names else []


def _unused_lines(result: Result) -> list[Line]:
    """Name a history file's functions that never succeeded, and its unused fields."""
    lines: list[Line] = []
    if isinstance(functions := result.stats.get("never_succeeded"), list) and functions:
        lines.append(("untested", f"no {' or '.join(map(str, functions))} succeeded"))
    unused = result.stats.get("unused_fields")
    if isinstance(unused, Mapping) and unused:
        names = [f"{shorten(str(name), KEY_MAX)} ({times:,})" for name, times in unused.items()]
        lines.append(
            ("unused", f"{'field' if len(names) == 1 else 'fields'} {_name_list(names)}")
        )
        examples = result.stats.get("understood", ())
        lines += _labeled("read as", examples, len(examples))
    return lines


def _totals(
    result: Result, kinds: Sequence[AnomalyKind], history: Sequence[Op], spec: TestSpec | None
) -> str:
    counts = []
    if kinds:
        found = sum(kind.count for kind in kinds) + unclassified_count(result)
        text = plural(found, "anomaly", "anomalies")
        anomalies = [anomaly for kind in kinds for _, anomaly in kind.examples]
        keys = _keys_of(anomalies)
        if 1 < len(keys) <= found:
            is_complete = _lists_all(result, anomalies) and all(
                anomaly.key is not None for anomaly in anomalies
            )
            text += f" on {'' if is_complete else 'at least '}{plural(len(keys), 'key')}"
        counts.append(text)
    if len(history):
        counts.append(plural(operation_count(history), "operation"))
    totals = " in ".join(counts)
    if spec is None:
        return totals
    run = f"seed {spec.seed}"
    if len(history) and history[-1].time_ns >= 0:
        run = f"{history[-1].time_ns / 1e9:,.1f} s run, {run}"
    return f"{totals} ({run})" if totals else run


# --- fitting text into headlines and lines --------------------------------------------------------


_CLAUSE_END: Final = re.compile(r'"[^"]*"|\([^()]*\)|([.;]\s+)')
"""The end of a clause (group 1), or quoted or parenthesized text, which is never split."""
_TEXT_MAX: Final = 20_000
"""Longer texts are cut before they are split into clauses."""


def _one_line(text: str) -> str:
    return visible(" ".join(text.split()))


def _fits_headline(text: str) -> bool:
    return 0 < len(text.split()) <= HEADLINE_WORDS_MAX and len(text) <= HEADLINE_MAX


def _clauses(text: str) -> list[str]:
    """Split a text into sentences and clauses, without their closing punctuation.

    >>> _clauses('read "a. b" failed; it was retried. The retry failed.')
    ['read "a. b" failed', 'it was retried', 'the retry failed']
    """
    text = _one_line(shorten(text, _TEXT_MAX))
    clauses, start = [], 0
    for match in _CLAUSE_END.finditer(text):
        if match[1] and not text.endswith(("..", "e.g", "i.e"), 0, match.start()):
            clauses.append(text[start : match.start()])
            start = match.end()
    clauses.append(text[start:] if text.endswith("...") else text[start:].rstrip("."))
    # Lines start in lower case.  Only common words are changed, because others may be names.
    return [_SENTENCE_START.sub(lambda word: word[0].lower(), c) for c in clauses if c]


_SENTENCE_START: Final = re.compile(
    r"^(A|An|The|This|That|It|Its|If|No|Each|Every|All|Use|Check|Process|Either) "
)


def _take_headline(clauses: Sequence[str], fallback: str) -> tuple[str, list[str]]:
    """Use the first clause as the headline if it fits.  Return the headline and the other clauses."""
    if clauses and _fits_headline(clauses[0]):
        return clauses[0], list(clauses[1:])
    return fallback, list(clauses)


def _labeled(label: str, texts: Iterable[str], limit: int = LINES_MAX) -> list[Line]:
    """Return a group of lines of which only the first has the label."""
    lines = [("" if number else label, text) for number, text in enumerate(texts)]
    return _elided(lines, limit)


def _elided(lines: Sequence[Line], limit: int) -> list[Line]:
    """Drop lines from the middle, because the last ones usually hold the contradiction."""
    if len(lines) <= limit:
        return list(lines)
    head = (limit - 1) // 2
    tail = limit - 1 - head
    gap = ("", f"... {count(len(lines) - head - tail)} more lines ...")
    return [*lines[:head], gap, *lines[-tail:]]


def _printable(lines: Iterable[Line]) -> tuple[Line, ...]:
    """Make each text a single line of bounded length without control characters."""
    return tuple(
        (label, shorten(_one_line(text[:_TEXT_MAX]), LINE_MAX)) for label, text in lines if text
    )


# --- invalid verdicts -----------------------------------------------------------------------------


_OBJECT: Final = re.compile(r"(key|lock|queue|counter|group|pair|account|row) ")
"""The start of an explanation that names the affected object, such as ``lock 3: ...``."""
_CYCLE_NAME: Final = re.compile(
    r"(?:key [^:]+: )?"
    r"((?:predicate )?write skew|read skew|lost update|long fork|stale read|phantom): "
)
"""The common name of a dependency cycle, which starts its explanation if the cycle has that pattern."""
_UNDECIDED_OBJECT: Final = re.compile(r'(key ".*?"|[^":]+): ')
"""The start of an entry of ``undecided``.  The reason follows it."""
_INDEPENDENT_HINT: Final = re.compile(r"; ([^;]*--independent\b.*)$")
"""The hint that ``check`` appends to a summary if a file's values look like [key value] pairs."""


def _short_key(key: Any) -> str:
    text = key_text(key)
    return shorten(text if text.split() == [text] else value_text(key), KEY_MAX)


def _keys_of(anomalies: Iterable[Anomaly]) -> dict[str, Any]:
    return {value_text(a.key): a.key for a in anomalies if a.key is not None}


def _split_object(anomaly: Anomaly) -> tuple[str, str]:
    """Return the noun for what the key identifies, and the explanation without its key prefix."""
    explanation = anomaly.explanation
    if match := _OBJECT.match(explanation):
        for name in (key_text(anomaly.key), value_text(anomaly.key)):
            if explanation.startswith(f"{name}: ", match.end()):
                return match[1], explanation[match.end() + len(name) + 2 :]
    return "key", explanation.removeprefix(key_prefix(anomaly.key))


def _title(anomaly: Anomaly, history: Sequence[Op]) -> str:
    picture = anomaly.picture if isinstance(anomaly.picture, Mapping) else {}
    if anomaly.kind == NODE_CRASH and isinstance(picture.get("node"), str):
        event = "logged a failure" if picture.get("logged") else "crashed"
        return f"node {_short_key(picture['node'])} {event}"
    # A non-monotonic view has the pattern of a read skew, but its own title is more precise.
    is_named_by_pattern = anomaly.kind.startswith("G") and anomaly.kind != "G-monotonic"
    if is_named_by_pattern and (name := _CYCLE_NAME.match(anomaly.explanation)):
        return f"{name[1]} ({anomaly.kind})"
    title = title_of(anomaly.kind)
    if description_of(anomaly.kind) is None:
        events = pick(history, anomaly.ops[:1]).values()
        if any(op.process == NEMESIS and op.f == BROKEN for op in events):
            return f"invariant violated: {title}"
    return title


def _anomaly_headline(anomaly: Anomaly, history: Sequence[Op]) -> tuple[str, list[Line]]:
    title = _one_line(_title(anomaly, history)).rstrip(".")
    lines: list[Line] = []
    if not _fits_headline(title):
        title, lines = "anomaly", [("kind", anomaly.kind)]
    if anomaly.key is None:
        return title, lines
    noun, key = _split_object(anomaly)[0], _one_line(_short_key(anomaly.key))
    preposition = "in" if noun in ("queue", "group", "pair", "account") else "on"
    with_key = f"{title} {preposition} {noun} {key}"
    return (with_key, lines) if _fits_headline(with_key) else (title, [*lines, (noun, key)])


def _anomaly_lines(
    anomaly: Anomaly, history: Sequence[Op], hints: Sequence[str] = ()
) -> list[Line]:
    """Return the steps in time order, or the explanation if the anomaly has no steps."""
    if not anomaly.steps:
        explanation = _split_object(anomaly)[1]
        for hint in hints:
            explanation = explanation.removesuffix(f"; {hint}")
        return _labeled("details", _clauses(explanation))
    steps = list(dict.fromkeys(anomaly.steps))
    events = sorted((step for step in steps if step.op >= 0), key=lambda step: step.op)
    conclusions = [("because", shorten_times([s.text])[0]) for s in steps if s.op < 0]
    conclusions = _elided(conclusions, CONCLUSIONS_MAX)
    texts = (shorten_times([text])[0] for text in _texts_with_nodes(events, history))
    lines = list(zip(_event_labels(events, history), texts, strict=True))
    return [*_elided(lines, min(LINES_MAX, LINES_MAX + 2 - len(conclusions))), *conclusions]


def _texts_with_nodes(steps: Sequence[Step], history: Sequence[Op]) -> list[str]:
    """Return the texts of the steps, with each process's node if several nodes are involved."""
    ops = pick(history, (step.op for step in steps))
    if len({op.node for op in ops.values() if op.node}) < 2:
        return [step.text for step in steps]
    return [_with_node(step.text, ops.get(step.op)) for step in steps]


def _with_node(text: str, op: Op | None) -> str:
    """Insert an event's node after its process, unless the text already names that node.

    >>> op = Op(process=9, type="ok", f="cas", node="n2")
    >>> _with_node("process 9's cas failed", op), _with_node("T1 (process 9) committed", op)
    ("process 9's cas (via n2) failed", 'T1 (process 9, via n2) committed')
    """
    if (
        op is None
        or not op.node
        or re.search(rf"\b(on|node|from|via) {re.escape(op.node)}(?!\w)", text)
    ):
        return text
    match = re.search(rf"\bprocess {op.process}\b('s [\w-]+)?", text)
    if match is None or text.startswith(f"{op.node} "):
        return text
    before, after, via = text[: match.end()], text[match.end() :], f"via {_short_key(op.node)}"
    return f"{before}, {via}{after}" if after.startswith(")") else f"{before} ({via}){after}"


def _event_labels(steps: Sequence[Step], history: Sequence[Op]) -> list[str]:
    """Label all steps with times, or all with event numbers if the times do not show their order."""
    times = [step.time_ns for step in steps]
    clock_stands_still = len(history) > 1 and history[0].time_ns == history[-1].time_ns
    if clock_stands_still or times != sorted(times) or any(time < 0 for time in times):
        return [f"event {step.op}" for step in steps]
    return shorten_times([exact(time) for time in times])


def _level_lines(result: Result, anomaly: Anomaly) -> list[Line]:
    """Name the isolation level that forbids the anomaly, because weaker levels may allow it."""
    return [
        ("level", f"the {inner.stats['level']} level forbids this anomaly")
        for _, inner in leaves(result)
        if inner.kernel == "isolation" and "level" in inner.stats and anomaly in inner.anomalies
    ][:1]


def _crash_lines(anomalies: Sequence[Anomaly]) -> list[Line]:
    """Describe a node crash that accompanies the first anomaly.  It is sorted second."""
    others = anomalies[1:2] if anomalies[0].kind != NODE_CRASH else []
    return [("crash", other.explanation) for other in others if other.kind == NODE_CRASH]


def _traceback_lines(anomalies: Sequence[Anomaly], history: Sequence[Op]) -> list[Line]:
    """Show the Python traceback of the first node crash among the anomalies, if it has one."""
    crash = next((anomaly for anomaly in anomalies if anomaly.kind == NODE_CRASH), None)
    if crash is None:
        return []
    for op in pick(history, crash.ops[:1]).values():
        value = value_of(op)
        log = [str(line) for line in value.get("log") or ()]
        return _labeled(
            "traceback", crash_traceback(log, str(value.get("reason"))), TRACEBACK_MAX
        )
    return []


def _lists_all(result: Result, anomalies: Sequence[Anomaly]) -> bool:
    return not unclassified_count(result) and not any(each.omitted for each in anomalies)


_WRITE_TEXTS: Final = {
    "acknowledged": ("the write was acknowledged", "the writes were acknowledged"),
    "failed": ("the write failed", "the writes failed"),
    "unknown": (
        "the outcome of the write is unknown",
        "the outcomes of the writes are unknown",
    ),
}
"""How to state each outcome for one write, and for several."""
_MIXED_WRITE_TEXTS: Final = {
    "acknowledged": "were acknowledged",
    "failed": "failed",
    "unknown": "have an unknown outcome",
}
_STATED_OUTCOMES: Final = {
    "acknowledged": re.compile(r"\bwas acknowledged"),
    "failed": re.compile(r"\b(but|;) the \w+ failed"),
    "unknown": re.compile(r"\boutcome is unknown"),
}
"""The phrases with which a checker's own evidence states each outcome."""


def _write_lines(anomaly: Anomaly) -> list[Line]:
    """State the outcome of the write in question, unless the evidence already does."""
    outcome = write_outcome_of(anomaly)
    if outcome not in _WRITE_TEXTS:
        return []
    is_stated = any(_STATED_OUTCOMES[outcome].search(step.text) for step in anomaly.steps)
    return [] if is_stated else [("write", _WRITE_TEXTS[outcome][0])]


def _kinds_lines(kinds: Sequence[AnomalyKind], unclassified: int) -> list[Line]:
    """List each kind with its count, the outcomes of its writes, and its other names."""
    listed = kinds if len(kinds) <= KINDS_MAX else kinds[: KINDS_MAX - 1]
    texts = [_kind_text(kind) for kind in listed]
    if rest := kinds[len(listed) :]:
        names = ", ".join(
            f"{shorten(kind.title, KEY_MAX)}: {count(kind.count)}" for kind in rest
        )
        texts.append(f"{plural(len(rest), 'more kind')} ({names})")
    if unclassified:
        texts.append(
            f"{count(unclassified)} more, which a checker counted but did not classify"
        )
    return _labeled("kinds", texts, len(texts))


def _kind_text(kind: AnomalyKind) -> str:
    clauses = [f"{shorten(kind.title, HEADLINE_MAX)}: {count(kind.count)}"]
    if len(kind.writes) == 1:
        clauses.append(_WRITE_TEXTS[kind.writes[0]][kind.count > 1])
    elif kind.writes:
        first, *others = (_MIXED_WRITE_TEXTS[outcome] for outcome in kind.writes)
        clauses.append(and_list([f"some writes {first}", *(f"some {text}" for text in others)]))
    if names := [f"{title_of(name)}: {count(kind.count_of(name))}" for name in kind.names[1:]]:
        clauses.append(f"also reported as {_name_list(names)}")
    return "; ".join(clauses)


def _other_keys_lines(result: Result, anomalies: Sequence[Anomaly]) -> list[Line]:
    names = [_short_key(key) for key in _keys_of(anomalies).values()][1:]
    if anomalies[0].key is None or not names:
        return []
    has_more = not _lists_all(result, anomalies) and len(names) > NAMES_MAX
    noun = _split_object(anomalies[0])[0]
    if len(names) > 1:
        noun += "s"
    return [("also", f"anomalies on {noun} {_name_list(names, has_more=has_more)}")]


def _undecided_lines(result: Result) -> list[Line]:
    names = [
        match[1] if (match := _UNDECIDED_OBJECT.match(entry)) else entry
        for _, inner in leaves(result)
        for entry in inner.undecided
    ]
    return [("undecided", _name_list(names))]


def _name_list(names: Sequence[str], *, has_more: bool = False) -> str:
    shown, unlisted = list(names[:NAMES_MAX]), len(names) - NAMES_MAX
    if has_more or unlisted > 0:
        shown.append("others" if has_more else f"{count(unlisted)} more")
    return and_list(shown)


def _hints(result: Result) -> list[str]:
    """Return what the runner appended to the summary of the checker that decided the verdict."""
    if match := _INDEPENDENT_HINT.search(result.summary[-LINE_MAX:]):
        return [match[1]]
    for part in result.checkers.values():
        if part.verdict == result.verdict and result.summary.startswith(part.summary):
            addition = result.summary.removeprefix(part.summary)
            if addition.startswith(("; ", ". ")):
                return _clauses(addition[2:])
    return []


def circumstances(
    anomaly: Anomaly,
    history: Sequence[Op],
    bands: Sequence[Application],
    nodes: Sequence[str] = (),
    *,
    aftermath_ns: int = -1,
) -> str:
    """Describe in one line the faults that caused an anomaly or were active when it occurred.

    If there were none, describe the last fault that ended at most ``aftermath_ns`` earlier.
    """
    lines = _fault_lines(anomaly, history, bands, nodes, aftermath_ns)
    return "; ".join(f"{label}: {text}" for label, text in lines)


def _context_lines(
    anomaly: Anomaly,
    history: Sequence[Op],
    bands: Sequence[Application],
    plays: Sequence[PlayRecord],
    nodes: Sequence[str],
    aftermath_ns: int,
) -> list[Line]:
    """Describe the faults around an anomaly, and the play that led to it."""
    suspect = suspect_of(anomaly, history, plays, bands)
    if suspect is None:
        return _fault_lines(anomaly, history, bands, nodes, aftermath_ns)
    own_bands = faults_in(suspect.play, plays, bands)
    bands = [band for band in bands if band in own_bands or (band.tried and band.tried.clean)]
    lines = _fault_lines(anomaly, history, bands, nodes, aftermath_ns)
    position = f" (play {suspect.number} of {len(plays)})" if len(plays) > 1 else ""
    lines.append(("sequence", f"{suspect.play.sequence}{position}"))
    steps = [(f"{step.time_ns / 1e9:.3f} s", step.text) for step in suspect.steps]
    lines += _elided(steps, STEPS_MAX)
    if names := list(dict.fromkeys(play.sequence for play in suspect.alternatives)):
        later = f"{plural(len(suspect.alternatives), 'later play')} ({_name_list(names)})"
        lines.append(("note", f"{later} could also have lost the data"))
    return lines


def _fault_lines(
    anomaly: Anomaly,
    history: Sequence[Op],
    bands: Sequence[Application],
    nodes: Sequence[str],
    aftermath_ns: int = -1,
) -> list[Line]:
    operation = failing_operation(anomaly, pick(history, anomaly.ops)) if bands else None
    if operation is None:
        return []
    first_ns, last_ns = (op.time_ns for op in operation)

    def fault_text(band: Application) -> str:
        # If the injection never completed, its targets are still roles such as ``leader``.
        targets = tuple(
            target for target in band.targets if target in nodes or "/" in target or not nodes
        )
        text = describe(msgspec.structs.replace(band, targets=targets), nodes)
        text += band.leader_clause if targets == band.targets else ""
        gap_ns = first_ns - band.until_ns(last_ns)
        if gap_ns > 0 and band.fault == "clock-jump":  # the clock stays wrong
            text += f" ({span(gap_ns)} before the anomaly)"
        elif gap_ns > 0 and band.fault in ("clock-strobe", "clock-drift"):
            text += f" (its end reset the clock {span(gap_ns)} before the anomaly)"
        elif gap_ns > 0:
            text += f" (the fault ended {span(gap_ns)} before the anomaly)"
        return "; ".join([text, *_discarded_data(band)])

    bands = [band for band in bands if band.effect != "no-effect" and not band.missed]
    causes = [band for band in bands if band.caused(last_ns)]
    others = [
        band
        for band in bands
        if band.start_ns <= last_ns
        and band.until_ns(last_ns) >= first_ns
        and band not in causes
    ]
    if not causes and not others:
        recent = [b for b in bands if 0 <= first_ns - b.until_ns(last_ns) <= aftermath_ns]
        others = sorted(recent, key=lambda band: -band.until_ns(last_ns))[:1]
        # Jumps accumulate, so a large one still matters after a later, smaller one.
        jumps = [band for band in recent if band.fault == "clock-jump"]
        others += sorted(jumps, key=_jump_ms)[-1:]
    # A service may lose work long after it has acknowledged the client's operation.
    at_calls = [band for band in bands if "-request" in str(band.parameters.get("at"))]
    return [
        (label, text)
        for label, group in (("cause", causes), ("fault", others))
        for text in list(dict.fromkeys(map(fault_text, group)))[:FAULTS_MAX]
    ] + _event_lines(others or at_calls)


def _jump_ms(band: Application) -> float:
    delta_ms = band.parameters.get("delta_ms")
    return abs(delta_ms) if isinstance(delta_ms, int | float) else 0


def _event_lines(bands: Sequence[Application]) -> list[Line]:
    """Name the events that triggered faults on real nodes."""
    texts = dict.fromkeys(
        f"the {band.fault} fault struck when {band.event}" for band in bands if band.event
    )
    return [("event", text) for text in list(texts)[:FAULTS_MAX]]


_DISCARDED: Final = re.compile(r"\blost unsynced changes to .*\d bytes?")
"""The part of a power loss's proof of effect that describes the discarded data."""


def _discarded_data(band: Application) -> list[str]:
    """Describe the unsynced data that each node lost in a power loss."""
    return [
        f"{key_text(proof.get('target'))} {match[0]}"
        for proof in band.proof
        if band.fault == "power" and (match := _DISCARDED.search(str(proof.get("observed"))))
    ]


# --- valid verdicts -------------------------------------------------------------------------------


_ROUTINE_CHECKERS: Final = frozenset(
    {"availability", "earned", "final-reads", "node-crash", "stats", "undecodable", "unhandled"}
)
"""Checkers that every run has.  A valid verdict lists only those of the workload."""
_OLD_LINEARIZABLE: Final = re.compile(r"^linearizable: \d+ operations on \d+ keys?")
"""The summary in results of earlier versions, whose count differs from the one in the totals."""


def _valid_opening(result: Result) -> tuple[str, list[Line]]:
    summaries = [
        _OLD_LINEARIZABLE.sub("the history is linearizable", inner.summary)
        for name, inner in leaves(result)
        if name not in _ROUTINE_CHECKERS and EVENT_COUNTS not in inner.stats
    ]
    clauses = _clauses(summaries[0]) if summaries else []
    title, rest = _take_headline(clauses, "all checks passed")
    others = (text.removesuffix(f"; {rest[-1]}") if rest else text for text in summaries[1:])
    return title, _labeled("checked", dict.fromkeys(filter(None, [*rest, *others])))


def _injected_lines(bands: Sequence[Application]) -> list[Line]:
    bands = [band for band in bands if band.effect != "no-effect" and not band.missed]
    # Omit a fault that was probed but never confirmed, or that other faults always masked.
    effective = {band.fault for band in bands if band.effect == "effective" or not band.proof}
    pod_nouns = {band.fault: POD_CRASHES[band.fault] for band in bands if band.removes_pod}
    counts = Counter(
        pod_nouns.get(band.fault, band.fault) for band in bands if band.fault in effective
    )
    text = and_list([_fault_count_text(*item) for item in sorted(counts.items())])
    if event_count := sum(bool(band.event) for band in bands if band.fault in effective):
        text += f", {event_count} of them triggered by an event"
    return [("faults", text), *_event_lines(bands)]


def _leader_lines(events: Sequence[Mapping[str, Any]]) -> list[Line]:
    """State whether the leader changed. Most leaders are polled, so a brief change can be missed."""
    shards = list(leaders_by_shard(events).values())
    if len(shards) != 1:
        return []
    first, *later = shards[0]
    if not later:
        return [("leader", f"no failover from {first.node} was observed")]
    times = "once" if len(later) == 1 else f"{len(later):,} times"
    return [("leader", f"changed at least {times}")]


def _service_lines(result: Result) -> list[Line]:
    """List the faults that reached each service of a stack."""
    stats = result.checkers["earned"].stats if "earned" in result.checkers else {}
    services = stats.get("services", {}) if stats.get("faults") else {}
    protected = stats.get("protected_services", ())
    missed = [name for name, faults in services.items() if not faults and name not in protected]
    texts = [
        f"{name}: {', '.join(faults) or 'protected'}"
        for name, faults in services.items()
        if name not in missed
    ]
    skipped = f"no fault reached {_name_list(missed)}; run longer, or use the option targets"
    return [
        *_labeled("services", texts, len(texts)),
        *_labeled("skipped", [skipped] if missed else []),
    ]


def _played_lines(result: Result) -> list[Line]:
    """List the sequences that counted, and the others with their reasons."""
    stats = result.checkers["earned"].stats if "earned" in result.checkers else {}
    counts = stats.get("sequences", {})
    played = ", ".join(f"{name} ({n} times)" if n > 1 else name for name, n in counts.items())
    omitted = " or ".join(stats.get("sequences_omitted", ()))
    names_by_problem: dict[str, list[str]] = {}
    for name, problem in stats.get("incomplete_sequences", {}).items():
        if not result.summary.startswith(f"the {name} sequence "):
            names_by_problem.setdefault(problem, []).append(name)
    problems = [f"{', '.join(names)}: {why}" for why, names in names_by_problem.items()]
    problems += [f"the sequences sent no {f} operation" for f in stats.get("never_sent", ())]
    wrap = partial(textwrap.wrap, width=HEADLINE_MAX, break_on_hyphens=False)
    return [
        *_labeled("played", wrap(played)),
        *_labeled("skipped", wrap(omitted and f"the steps that need {omitted}")),
        *_labeled("incomplete", (line for text in problems for line in wrap(text)), STEPS_MAX),
    ]


_FAULT_NOUNS: Final = {
    "power": "power loss",
    "oom": "out-of-memory kill",
    "clock": "clock fault",
    "loss": "packet loss",
    "cpu": "CPU shortage",
    "corruption": "message corruption",
    "rate": "slow link",
    "disk-slow": "slow disk",
    "disk-full": "full disk",
    "truncate": "truncated file",
    "change-members": "membership change",
    "transfer": "leader transfer",
    "compact": "compaction",
    "defragment": "defragmentation",
    "rewrite-aof": "AOF rewrite",
    "migrate-slots": "slot migration",
    "migrate-slots-atomically": "atomic slot migration",
}


def _fault_count_text(name: str, number: int) -> str:
    noun = _FAULT_NOUNS.get(name, name.replace("-", " "))
    nouns = f"{noun}es" if noun.endswith("ss") else noun if noun.endswith("s") else None
    return plural(number, noun, "lost replies" if name == "lost-reply" else nouns)


# --- unknown verdicts -----------------------------------------------------------------------------


_BROAD_REASONS: Final = frozenset({"vacuous", "no-effect", "unfinished"})
"""Reasons with many possible causes.  The summary makes a better headline than their meaning."""
_WITHOUT_FAULTS: Final = {
    "no-progress": "some clients stopped succeeding",
    "not-recovered": "the replicas did not become healthy",
}
"""The meanings of the reasons that otherwise refer to a healed fault."""
_NO_ANOMALY: Final = re.compile(r"no anomal\w+ .*\d operations?$")
"""A clause that the runner appends to a summary.  Its count is already in the totals."""
_BUDGET_SPENT: Final = re.compile(r"undecided within the budget(: (allow more \w+$)?|$)")
"""The start of a summary that only repeats the headline."""


def _deciding_result(result: Result) -> Result:
    """Return the innermost result that explains an unknown verdict."""
    return next(
        (
            inner
            for _, inner in leaves(result)
            if inner.verdict == UNKNOWN and result.reason in (None, inner.reason)
        ),
        result,
    )


def meaning_of(result: Result, whole: Result) -> str:
    """Return the meaning of the reason of an unknown ``result``, which is a part of ``whole``."""
    earned = whole.checkers.get("earned", whole)
    if earned.stats.get("faults") == {} and result.reason in _WITHOUT_FAULTS:
        return f"{_WITHOUT_FAULTS[result.reason]}, although no fault was injected"
    if result.reason == "no-effect" and result.stats.get("incomplete_sequences"):
        return "a requested fault sequence was never completed"
    return REASONS.get(result.reason or "", "")


def _unknown_opening(result: Result) -> tuple[str, list[Line]]:
    decider = _deciding_result(result)
    reason = decider.reason or ""
    clauses = [
        "no anomaly was found" if _NO_ANOMALY.match(clause) else _BUDGET_SPENT.sub("", clause)
        for clause in _clauses(result.summary or decider.summary)
    ]
    clauses = list(filter(None, clauses))
    title = meaning_of(decider, result) or "the check was inconclusive"
    if reason == "budget" and decider.kernel != "counter":
        title = f"the checker ran out of {_exhausted_resource(decider)}"
    elif reason in _BROAD_REASONS and clauses:
        head, _, detail = clauses[0].partition(": ")
        if _fits_headline(head) and not re.fullmatch(r"key \S+|key \".*", head):
            title, clauses = head, [*filter(None, [detail]), *clauses[1:]]
    elif reason not in REASONS:
        title, clauses = _take_headline(clauses, title)
    lines = _labeled("details", (clause for clause in clauses if clause != title))
    return title, lines if reason in REASONS else [("reason", reason), *lines]


def _outside_lines(result: Result) -> list[Line]:
    earned = result.checkers.get("earned")
    names = earned.stats.get("written_outside") if earned else None
    is_named = result.verdict == UNKNOWN and outside_files.MISSED_DATA in result.summary
    return [("note", outside_files.written_text(names))] if names and not is_named else []


def _exhausted_resource(result: Result) -> str:
    return "memory" if re.search(r"\b(of|more) memory\b", result.summary) else "time"


_ADVICE_BY_SUMMARY: Final = {
    NO_WRITE: (
        "schedule the fault later, or run longer; if the server opens its port before it is "
        "ready, define is_ready in its plugin"
    ),
    NOT_WRITTEN: (
        "if the server opens its port before it is ready, define is_ready in its plugin; or "
        "wait longer for it with --option recovery-seconds"
    ),
    ALL_REJECTED: "let the PodDisruptionBudget allow a disruption, or use the fault delete instead",
}
"""The advice for the summaries that start with these texts."""


def advice_for(result: Result, spec: TestSpec | None = None) -> str:
    """Return what to change in order to get a verdict instead of unknown, as plain text.

    ``spec`` is None for a history file, which is checked with other flags than a run.  The advice is
    empty unless the verdict is unknown for a reason in ``UNKNOWN_REASONS``.

    >>> advice_for(Result(verdict="unknown", summary="", reason="budget")).partition(",")[0]
    'raise --budget-seconds'
    """
    decider = _deciding_result(result)
    reason = UNKNOWN_REASONS.get(decider.reason or "")
    if result.verdict != UNKNOWN or reason is None:
        return ""
    if (
        decider.reason == "budget" and decider.kernel == "counter"
    ):  # a fixed limit, not the budget
        return "record a history in which the adds use smaller amounts, or in which fewer adds time out"
    if decider.reason == "budget" and _exhausted_resource(decider) == "memory":
        if spec is None:
            return "raise --budget-mb, or split the history by key"
        return "recheck this run with splitbrain check and a larger --budget-mb"
    if decider.summary == decider.stats.get("never_served"):
        return (
            "check these clients' addresses and their nodes' logs; if a node serves requests only "
            "as the leader, make the client find the leader"
        )
    if outside_files.is_cause(decider.summary):
        return outside_files.ADVICE
    if spec is not None and spec.sequences and (advice := _sequence_advice(decider, spec)):
        return advice
    for start, advice in _ADVICE_BY_SUMMARY.items():
        if decider.summary.startswith(start):
            return advice
    if spec is not None and (advice := _read_share_advice(decider, spec)):
        return advice
    advice = reason.advice if spec is not None else reason.file_advice or reason.advice
    if spec is not None and 0 < spec.time_limit_s < math.inf:
        seconds = _longer_time_limit_s(spec, needs_faults=decider.reason == "no-effect")
        advice = advice.replace("with `--time-limit`", f"(try --time-limit {seconds})")
    return advice.replace("`", "")


def _read_share_advice(decider: Result, spec: TestSpec) -> str:
    """Return the advice for a run whose options rule out all reads or all writes, or ""."""
    if decider.reason != "vacuous":
        return ""
    from splitbrain.workloads.keys import ReadShare  # the check of a file needs no workloads

    share = ReadShare.given(spec).read_share
    if share not in (0, 1):
        return ""
    if share == 0 and not decider.summary.startswith("no read"):
        return ""
    return "set --option read-share between 0 and 1, so that the test both reads and writes"


def _sequence_advice(decider: Result, spec: TestSpec) -> str:
    """Return the advice for a run whose sequences did not count, or ""."""
    if decider.summary.startswith(NO_WRITE):
        return "fix the errors that clients report, so that writes succeed before the sequences begin"
    problems = list(decider.stats.get("incomplete_sequences", {}).values())
    if decider.reason != "no-effect" or not problems:
        return ""
    if problems[0] not in (CUT_SHORT, NOT_STARTED):
        return (
            "find the sequence's last step in the report, and check the nodes' logs at that time; "
            "if the sequence does not suit this system, remove it from --sequence"
        )
    started = max(1, len(spec.sequences) - problems.count(NOT_STARTED))
    seconds = spec.time_limit_s * max(2.0, 1.5 * len(spec.sequences) / started)
    example = (
        f" (try --time-limit {10 * math.ceil(seconds / 10)})" if 0 < seconds < math.inf else ""
    )
    if len(spec.sequences) > 1:
        return f"run longer{example}, or play fewer sequences"
    return f"run longer{example}"


_USUAL_INTERVAL_S: Final = 5.0
"""The assumed nemesis interval.  The real default depends on the system, not only on the spec."""


def _longer_time_limit_s(spec: TestSpec, *, needs_faults: bool) -> int:
    """Estimate a sufficient time limit: at least twice the current one, rounded up to 10 s.

    In the first round, a random fault and the quiet period after it take at most two intervals.
    """
    estimates = [2 * spec.time_limit_s]
    if needs_faults and spec.nemesis and not spec.sequences:
        interval_s = spec.nemesis_interval_s or _USUAL_INTERVAL_S
        estimates.append(2 * interval_s * (len(spec.nemesis) + 1))
    if needs_faults:
        estimates += [fault.time_ns / 1e9 + _USUAL_INTERVAL_S for fault in spec.schedule]
    return 10 * math.ceil(max(estimates) / 10)


# --- witnesses ------------------------------------------------------------------------------------


KEYS_MAX: Final = 20
UNSHORTENED_MAX: Final = 16
"""An order with at most this many operations is shown in full."""
END_LENGTH: Final = 3
UNCERTAIN_MAX: Final = 5


def with_witness_text(result: Result) -> Result:
    """Return the result with its witness orders formatted as lines of text."""
    checkers = {name: with_witness_text(inner) for name, inner in result.checkers.items()}
    stats = result.stats
    if "witness" in stats:
        stats = {**stats, "witness": _order_lines(stats["witness"], stats["keys"])}
    return msgspec.structs.replace(result, stats=stats, checkers=checkers)


def witness_lines(result: Result) -> list[str]:
    """Return the witness orders that the checkers of a result found, as lines of text."""
    results = map(with_witness_text, (result, *result.checkers.values()))
    return [line for inner in results for line in inner.stats.get("witness", ())]


def _order_lines(witnesses: Sequence[Mapping[str, Any]], keys: int) -> list[str]:
    """Format the order of each key, starting with the keys that need indeterminate operations."""
    lines: list[str] = []
    for witness in sorted(witnesses, key=lambda witness: not witness["uncertain"])[:KEYS_MAX]:
        order = key_prefix(witness["key"]) + _order_text(witness)
        lines += shorten_times([order, *_uncertain_lines(witness["uncertain"])])
    unlisted, unexplained = len(witnesses) - KEYS_MAX, keys - len(witnesses)
    if unlisted > 0:
        lines.append(
            f"{plural(unlisted, 'more key')} not shown; use check --witness --json to see all orders"
        )
    if unexplained > 0:
        lines.append(f"no order was found within the budget for {plural(unexplained, 'key')}")
    return lines


def _order_text(witness: Mapping[str, Any]) -> str:
    order = witness["order"]
    uncertain = {operation["op"] for operation in witness["uncertain"]}
    shown_positions = set(range(len(order)))
    if len(order) > UNSHORTENED_MAX:
        uncertain_positions = [
            position for position, (op, _) in enumerate(order) if op in uncertain
        ]
        shown_positions = {*range(END_LENGTH), *range(len(order) - END_LENGTH, len(order))}
        for position in uncertain_positions[:UNCERTAIN_MAX]:
            shown_positions |= {
                max(position - 1, 0),
                position,
                min(position + 1, len(order) - 1),
            }
    steps: list[str] = []
    last_position = -1
    for position in sorted(shown_positions):
        if position > last_position + 1:
            steps.append(f"... {position - last_position - 1} more ...")
        op, what = order[position]
        steps.append(f"{what} (outcome unknown)" if op in uncertain else what)
        last_position = position
    return ", ".join(steps)


def _uncertain_lines(operations: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    needed = [operation for operation in operations if operation["needed"]]
    optional = [operation for operation in operations if not operation["needed"]]
    if needed:
        yield f"  valid only if {_operations_text(needed)} took effect"
    if optional:
        yield (
            f"  {_operations_text(optional)} took effect in the order shown, but another valid "
            "order may exist in which that is not required"
        )


def _operations_text(operations: Sequence[Mapping[str, Any]]) -> str:
    names = [_operation_text(operation) for operation in operations[:UNCERTAIN_MAX]]
    unnamed = len(operations) - len(names)
    return and_list([*names, f"{unnamed} more"] if unnamed else names)


def _operation_text(operation: Mapping[str, Any]) -> str:
    begin_ns, error = operation["begin_ns"], operation["error"]
    when = f"event {operation['op']}" if begin_ns < 0 else exact(begin_ns)
    error_text = f" ({error.partition(':')[0]})" if error else ""
    return f"{operation['what']} by process {operation['process']} at {when}{error_text}"
