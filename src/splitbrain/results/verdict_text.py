"""The verdict in one sentence: for the banner, the last line in a terminal, and ``--json``.

    INVALID: a stale read of key 17: process 7 read 3 at 12.41 s although 9 had been written by
    12.02 s; trigger: n2 was cut off from the others.

A fault is a trigger only if the same run without it had no anomaly.  If that was not tried, or if the
anomaly came all the same, the fault is listed as *in force*, which claims no causality.

The sentence is a pure function of result, history and faults.  It repeats the verdict that it was
given, and cannot change it.

A valid verdict can also list its witness: the order of operations that explains each key's results.

    key "x": write 1, write 4 (outcome unknown), read 4, ... 312 more ..., read 9
      valid only if write 4 by process 3 at 1.204 s (timeout) took effect

A long order is shortened to both ends and the neighbours of operations with an unknown outcome.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.checkers.result_text import key_prefix
from splitbrain.checkers.time_text import exact, shorten_times
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomalies import count_found, failing_operation, findings, leaves, pick
from splitbrain.results.bands import Application, bands_of, describe
from splitbrain.results.stored_result import tried_faults_of
from splitbrain.results.text import (
    and_list,
    clock,
    count,
    first_sentence,
    key_text,
    kind_text,
    plural,
    shorten,
    shorten_clauses,
    span,
    value_text,
    visible,
    with_article,
)

EXPLANATION_MAX: Final = 400
"""How many characters of an anomaly's explanation follow its name."""
CRASH_MAX: Final = 200
"""How many characters describe a node's crash that accompanies the anomaly."""
NAMES_MAX: Final = 10
"""How many other keys are named."""
FAULTS_MAX: Final = 3
"""How many triggers are named, and how many faults in force."""
AFTERMATH_NS = 5_000_000_000
"""If no fault was in force, a card names one that ended at most this long before the anomaly."""

REASONS = {
    "vacuous": "some kind of operation never succeeded",
    "no-effect": "a requested fault had no confirmed effect",
    "no-progress": "not all clients succeeded again after the last heal",
    "no-answer": "a client neither answered nor gave up",
    "not-recovered": "the replicas did not recover after the last heal",
    "unread": "the final reads did not cover all acknowledged writes",
    "order": "indexes and times disagree on the order of events",
    "refused": "too few operations were answered while no fault was active",
    "budget": "the checker's budget ran out before it could decide",
    "unfinished": "the run was cut short",
    "checker-crashed": "a checker crashed",
    "broken-contract": "a checker returned an invalid result",
}
"""What each reason for the verdict unknown means."""


class VerdictText(msgspec.Struct, frozen=True, kw_only=True):
    """A verdict as it is shown to a reader.  ``str()`` gives all of its lines.

    Attributes:
        verdict: valid, invalid or unknown.
        headline: what was found, in at most 15 words.
        evidence: pairs of a label, such as a time or ``fault``, and a short line of text.
        totals: the closing line, with the numbers of anomalies and operations; may be empty.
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
    """Labels and texts as indented lines with two aligned columns."""
    width = max((len(label) for label, _ in evidence), default=0)
    return [f"  {label:{width}}  {text}" for label, text in evidence]


def verdict_text(
    result: Result,
    history: Sequence[Op] = (),
    spec: TestSpec | None = None,
    faults: Sequence[ScheduledFault] = (),
) -> VerdictText:
    """The verdict as a headline, evidence and totals."""
    return VerdictText(verdict=result.verdict, headline=headline(result, history, spec, faults))


def anomaly_text(
    anomaly: Anomaly,
    history: Sequence[Op] = (),
    bands: Sequence[Application] = (),
    nodes: Sequence[str] = (),
    *,
    aftermath_ns: int = -1,
) -> VerdictText:
    """One anomaly as a headline and evidence, including the faults around it."""
    faults = circumstances(anomaly, history, bands, nodes, aftermath_ns=aftermath_ns)
    evidence = (("", anomaly.explanation), *([("fault", faults)] if faults else []))
    return VerdictText(
        verdict="invalid", headline=_noun_phrase(anomaly, "key"), evidence=evidence
    )


def verdict_sentence(
    result: Result,
    history: Sequence[Op] = (),
    spec: TestSpec | None = None,
    faults: Sequence[ScheduledFault] = (),
) -> str:
    """``VERDICT: what was found``, in one line that ends with a full stop.

    Args:
        result: the verdict.
        history: for the faults that were in force at an anomaly; may be empty.
        spec: for the names of the nodes; may be None.
        faults: the schedule, for a history without nemesis operations.
    """
    return f"{result.verdict.upper()}: {headline(result, history, spec, faults)}"


def headline(
    result: Result,
    history: Sequence[Op] = (),
    spec: TestSpec | None = None,
    faults: Sequence[ScheduledFault] = (),
) -> str:
    """The sentence without the verdict, for a banner that shows the verdict separately."""
    nodes = spec.nodes if spec else ()
    anomalies = [f.anomaly for f in findings(result)] if result.verdict == "invalid" else []
    if result.verdict == "valid":
        text = _valid_text(result, history, nodes, bands_of(history, faults))
    elif anomalies:
        bands = bands_of(history, faults, tried_faults_of(result))
        additions = [_crash_text(anomalies), circumstances(anomalies[0], history, bands, nodes)]
        text = "; ".join(filter(None, [_invalid_text(anomalies[0]), *additions]))
        text += _other_anomalies_text(result, anomalies)
    else:
        text = _undecided_text(result)
    text = visible(" ".join(text.split()))
    return text if text.endswith((".", "!", "?")) else text + "."


_NOUNS: Final[Mapping[str, tuple[str, str]]] = {
    "commit-below-read": ("commit", "below an earlier read"),
    "commit-order": ("commits", "out of order"),
    "commit-ts-mistold": ("wrongly reported commit timestamp", ""),
    "commit-ts-too-early": ("commit timestamp", "that is too early"),
    "committed-and-rolled-back": ("transaction", "both committed and rolled back"),
    "duplicate-commit-ts": ("duplicate commit timestamp", ""),
    "failed-write-visible": ("failed write", "that became visible"),
    "half-transaction": ("half a transaction", ""),
    "insert-over-value": ("insert", "over an existing value"),
    "internal": ("internal contradiction", ""),
    "lock-left": ("lock", "left behind"),
    "non-repeatable-read": ("non-repeatable read", ""),
    "not-linearizable": ("history", "that is not linearizable"),
    "out-of-order": ("element", "out of order"),
    "replicas-differ": ("replicas", "that differ"),
    "snapshot-changed": ("snapshot", "that changed"),
    "stale-beyond-bound": ("read", "older than the staleness bound"),
    "timestamp-order": ("timestamps", "out of order"),
    "value-missing": ("missing value", ""),
    "value-order": ("values", "out of order"),
    "value-went-back": ("value", "that went back"),
    "version-changed": ("version", "that changed"),
    "version-order": ("versions", "out of order"),
    "write-applied-twice": ("write", "that was applied twice"),
    "write-overlap": ("overlapping writes", ""),
}
"""Kinds whose names are no nouns: the words before the key, and those after it."""
_OBJECT: Final = re.compile(r"(key|lock|queue|counter|group|pair|account) (.+?): ")
"""The beginning of an explanation that names the object concerned."""
_UNDECIDED_OBJECT: Final = re.compile(r'(key ".*?"|[^":]+): ')
"""The beginning of an entry of ``undecided`` that is followed by the reason."""


def _noun(kind: str) -> tuple[str, str]:
    if kind in _NOUNS:
        return _NOUNS[kind]
    base_kind, _, order = kind.rpartition("-")
    if order in ("process", "realtime") and not kind.startswith("G"):
        noun, clause = _noun(base_kind)
        return (
            noun,
            f"{clause} in {'session' if order == 'process' else 'real-time'} order".lstrip(),
        )
    return kind_text(kind) or "anomaly", ""


def _noun_phrase(anomaly: Anomaly, object_kind: str) -> str:
    """The anomaly as a noun phrase; ``object_kind``: what its key identifies, such as a lock."""
    noun, clause = _noun(anomaly.kind)
    object_text = "" if anomaly.key is None else f" of {object_kind} {_short_key(anomaly.key)}"
    return f"{with_article(noun)}{object_text} {clause}".rstrip()


def _short_key(key: Any) -> str:
    return shorten(key_text(key), 40)


def _invalid_text(anomaly: Anomaly) -> str:
    explanation, object_kind = first_sentence(anomaly.explanation), "key"
    match = _OBJECT.match(explanation)
    if match and match[2] in (key_text(anomaly.key), value_text(anomaly.key)):
        explanation, object_kind = explanation[match.end() :].lstrip(), match[1]
    noun_phrase = _noun_phrase(anomaly, object_kind)
    explanation = shorten_clauses(explanation, EXPLANATION_MAX)
    if explanation.lower().startswith((noun_phrase, noun_phrase.partition(" ")[2])):
        return explanation
    return f"{noun_phrase}: {explanation}" if explanation else noun_phrase


def _crash_text(anomalies: Sequence[Anomaly]) -> str:
    """The crash of a node, if it is the second anomaly."""
    next_anomalies = anomalies[1:2] if anomalies[0].kind != NODE_CRASH else []
    crashes = (anomaly for anomaly in next_anomalies if anomaly.kind == NODE_CRASH)
    return "".join(shorten(first_sentence(crash.explanation), CRASH_MAX) for crash in crashes)


def _other_anomalies_text(result: Result, anomalies: Sequence[Anomaly]) -> str:
    """In brackets: how many anomalies there are, which other keys are broken, and what is undecided."""
    anomaly_count, notes = count_found(result), []
    if anomaly_count > 1:
        notes.append(f"one of {count(anomaly_count)} anomalies")
    first_key = anomalies[0].key
    keys = dict.fromkeys(_short_key(a.key) for a in anomalies if a.key is not None)
    keys.pop(_short_key(first_key), None)
    if keys and first_key is not None:
        notes.append(
            f"{_names_with_verb('key', list(keys), anomaly_count > len(anomalies))} broken, too"
        )
    undecided = [
        match[1] if (match := _UNDECIDED_OBJECT.match(entry)) else entry
        for _, inner in leaves(result)
        for entry in inner.undecided
    ]
    if undecided:
        notes.append(f"{_names_with_verb('', undecided)} undecided")
    return f" ({'; '.join(notes)})" if notes else ""


def _names_with_verb(noun: str, names: Sequence[str], has_more: bool = False) -> str:
    """The first names as the subject of a sentence, followed by *is* or *are*."""
    shown_names, unlisted = list(names[:NAMES_MAX]), len(names) - NAMES_MAX
    if unlisted > 0 or has_more:
        shown_names.append("others" if has_more else f"{count(unlisted)} more")
    verb = "is" if len(shown_names) == 1 else "are"
    subject = f"{noun if len(shown_names) == 1 else noun + 's'} " if noun else ""
    return f"{subject}{and_list(shown_names)} {verb}"


def circumstances(
    anomaly: Anomaly,
    history: Sequence[Op],
    bands: Sequence[Application],
    nodes: Sequence[str] = (),
    *,
    aftermath_ns: int = -1,
) -> str:
    """The faults that triggered the anomaly, and others that were in force when it showed, in words.

    If there were none, the last fault that ended at most ``aftermath_ns`` before.
    """
    operation = failing_operation(anomaly, pick(history, anomaly.ops))
    if operation is None or not bands:
        return ""
    first_ns, last_ns = (op.time_ns for op in operation)

    def band_text(band: Application) -> str:
        # The targets of a start that never completed are roles, such as ``leader``, and no nodes.
        targets = tuple(target for target in band.targets if target in nodes or not nodes)
        words = describe(msgspec.structs.replace(band, targets=targets), nodes)
        gap_ns = first_ns - band.until_ns(last_ns)
        return f"{words} until {span(gap_ns)} before" if gap_ns > 0 else words

    bands = [band for band in bands if band.effect != "no-effect"]
    triggers = [band for band in bands if band.triggered(last_ns)]
    in_force = [
        band
        for band in bands
        if band.start_ns <= last_ns
        and band.until_ns(last_ns) >= first_ns
        and band not in triggers
    ]
    if not triggers and not in_force:
        recent_bands = [b for b in bands if 0 <= first_ns - b.until_ns(last_ns) <= aftermath_ns]
        latest_band = max(recent_bands, key=lambda band: band.until_ns(last_ns), default=None)
        return "" if latest_band is None else f"earlier fault: {band_text(latest_band)}"
    groups = (("trigger", triggers), ("in force", in_force))
    return "; ".join(
        f"{title}: {and_list(list(dict.fromkeys(map(band_text, group)))[:FAULTS_MAX])}"
        for title, group in groups
        if group
    )


def _valid_text(
    result: Result, history: Sequence[Op], nodes: Sequence[str], bands: Sequence[Application]
) -> str:
    success_count = sum(1 for op in history if op.process != NEMESIS and op.type == "ok")
    parts = []
    if success_count:
        nodes_text = f" on {plural(len(nodes), 'node')}" if nodes else ""
        length_text = f" in {clock(history[-1].time_ns)}" if history[-1].time_ns >= 0 else ""
        parts.append(f"{count(success_count)} successful operations{nodes_text}{length_text}")
    bands = [band for band in bands if band.effect != "no-effect"]
    # Skip faults whose effect was looked for but never observed, or was always masked by other faults.
    effective_faults = {
        band.fault for band in bands if band.effect == "effective" or not band.proof
    }
    fault_counts = Counter(band.fault for band in bands if band.fault in effective_faults)
    if fault_counts:
        parts.append(
            "under "
            f"{and_list([_fault_count_text(name, n) for name, n in sorted(fault_counts.items())])}"
        )
    # A composed summary joins those of its checkers by semicolons, the main checker's first.
    summary = first_sentence(result.summary.split("; ", 1)[0])
    if not parts:
        return summary or "no anomaly was found"
    run_text = " ".join(parts)
    return f"{run_text}: {summary}" if summary else run_text


_FAULT_NOUNS = {
    "power": "power failure",
    "oom": "out-of-memory kill",
    "cpu": "CPU shortage",
    "corruption": "message corruption",
    "rate": "slow link",
    "disk-slow": "slow disk",
    "disk-full": "full disk",
    "truncate": "truncated file",
    "change-members": "membership change",
}


def _fault_count_text(name: str, number: int) -> str:
    noun = _FAULT_NOUNS.get(name, name.replace("-", " "))
    nouns = f"{noun}es" if noun.endswith("ss") else noun if noun.endswith("s") else None
    return plural(number, noun, nouns)


def _undecided_text(result: Result) -> str:
    reason, summary = result.reason, result.summary
    if result.verdict == "unknown":
        for _name, inner in leaves(result):
            if inner.verdict == "unknown":
                reason, summary = reason or inner.reason, summary or inner.summary
    reason_text = (reason or "").replace("-", " ")
    sentence = first_sentence(summary)
    if reason_text and sentence and reason_text.lower() not in sentence.lower():
        return f"{reason_text}: {sentence}"
    return sentence or REASONS.get(reason or "", reason_text) or "no reason was given"


# --- witnesses ------------------------------------------------------------------------------------


KEYS_MAX: Final = 20
UNSHORTENED_MAX: Final = 16
"""An order of at most so many operations is shown completely."""
END_LENGTH: Final = 3
UNCERTAIN_MAX: Final = 5


def with_witness_text(result: Result) -> Result:
    """The result with its orders as lines of text."""
    checkers = {name: with_witness_text(inner) for name, inner in result.checkers.items()}
    stats = result.stats
    if "witness" in stats:
        stats = {**stats, "witness": _order_lines(stats["witness"], stats["keys"])}
    return msgspec.structs.replace(result, stats=stats, checkers=checkers)


def witness_lines(result: Result) -> list[str]:
    """The orders that the checkers of a result found."""
    results = map(with_witness_text, (result, *result.checkers.values()))
    return [line for inner in results for line in inner.stats.get("witness", ())]


def _order_lines(witnesses: Sequence[Mapping[str, Any]], keys: int) -> list[str]:
    """An order for each key; first the keys that need operations of unknown outcome."""
    lines: list[str] = []
    for witness in sorted(witnesses, key=lambda witness: not witness["uncertain"])[:KEYS_MAX]:
        order = key_prefix(witness["key"]) + _order_text(witness)
        lines += shorten_times([order, *_uncertain_lines(witness["uncertain"])])
    unlisted, unexplained = len(witnesses) - KEYS_MAX, keys - len(witnesses)
    if unlisted > 0:
        lines.append(
            f"{plural(unlisted, 'more key')}: check --witness --json has the order of each"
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
        yield f"  {_operations_text(optional)} took effect in this order; another may do without"


def _operations_text(operations: Sequence[Mapping[str, Any]]) -> str:
    names = [_operation_text(operation) for operation in operations[:UNCERTAIN_MAX]]
    unnamed = len(operations) - len(names)
    return and_list([*names, f"{unnamed} more"] if unnamed else names)


def _operation_text(operation: Mapping[str, Any]) -> str:
    begin_ns, error = operation["begin_ns"], operation["error"]
    when = f"event {operation['op']}" if begin_ns < 0 else exact(begin_ns)
    error_text = f" ({error.partition(':')[0]})" if error else ""
    return f"{operation['what']} by process {operation['process']} at {when}{error_text}"
