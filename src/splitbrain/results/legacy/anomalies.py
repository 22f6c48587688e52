"""Recover the typed fields of an old anomaly from its sentences."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from splitbrain.checkers.result_text import show
from splitbrain.checkers.time_text import TimeFormat
from splitbrain.checkers.verdict import Anomaly, Result, Step, WriteOutcome
from splitbrain.results.anomalies import leaves
from splitbrain.results.legacy.clauses import clauses_of
from splitbrain.results.text import key_text, value_text

_OBJECT: Final = re.compile(r"(key|lock|queue|counter|group|pair|account|row) ")
"""The start of an explanation that names the affected object, such as ``lock 3: ...``."""
_CYCLE_NAME: Final = re.compile(
    r"(?:key [^:]+: )?"
    r"((?:predicate )?write skew|read skew|lost update|long fork|stale read|phantom): "
)
_PROCESS_PHRASE: Final = re.compile(r"process \d+\b('s [\w-]+)?")
_NAMED_NODE: Final = re.compile(r"\b(on|from) node \S|\(via ")
_STATED_OUTCOMES: Final[Mapping[WriteOutcome, re.Pattern[str]]] = {
    "acknowledged": re.compile(r"\bwas acknowledged"),
    "failed": re.compile(r"\b(but|;) the \w+ failed"),
    "unknown": re.compile(r"\boutcome is unknown"),
}
_EXACT_TIME: Final = re.compile(r"\b(\d+)\.(\d{9}) s\b")


def upgrade_anomaly(anomaly: Anomaly, result: Result) -> Anomaly:
    """Return an anomaly of ``result`` with the fields that its text and its checker imply."""
    explanation = anomaly.explanation
    noun, details = _split_object(anomaly)
    cycle = _CYCLE_NAME.match(explanation)
    sources = [
        part
        for _, part in leaves(result)
        if part.kernel in ("isolation", "convergence") and anomaly in part.anomalies
    ]
    return replace(
        anomaly,
        steps=tuple(map(_upgrade_step, anomaly.steps)),
        key_noun=noun,
        cycle_name=cycle[1] if cycle else "",
        forbidden_by=_level(sources),
        detail_lines=() if anomaly.steps else tuple(clauses_of(details)),
        hint_lines=_hints(anomaly, sources),
        crash_signature=explanation.partition(": ")[2] if anomaly.kind == "node-crash" else "",
    )


def _split_object(anomaly: Anomaly) -> tuple[str, str]:
    """Return the noun for what the key identifies, and the explanation without its key prefix."""
    explanation = anomaly.explanation
    if match := _OBJECT.match(explanation):
        for name in (key_text(anomaly.key), value_text(anomaly.key)):
            if explanation.startswith(f"{name}: ", match.end()):
                return match[1], explanation[match.end() + len(name) + 2 :]
    return "key", explanation.removeprefix(f"key {show(anomaly.key)}: ")


def _level(sources: Sequence[Result]) -> str:
    for part in sources:
        if part.kernel == "isolation" and "level" in part.stats:
            return str(part.stats["level"])
    return ""


def _hints(anomaly: Anomaly, sources: Sequence[Result]) -> tuple[str, ...]:
    if anomaly.kind == "node-crash" and " logged a failure at " in anomaly.explanation:
        return ("if this line is harmless, exempt it with the option expected-log",)
    if anomaly.kind == "lost-witness":
        return (
            "if the system may lose or reuse keys, run with --option check-durability=false",
        )
    for part in sources:
        if part.kernel == "convergence" and "settle_s" in part.stats:
            lag = f"{part.stats['settle_s']:g} s"
            return (f"if replicas may lag by more than {lag}, raise --option converge-seconds",)
    return ()


def _upgrade_step(step: Step) -> Step:
    text = _with_short_times(step.text)
    phrase = _PROCESS_PHRASE.match(text)
    outcomes = (name for name, pattern in _STATED_OUTCOMES.items() if pattern.search(text))
    return replace(
        step,
        text=text,
        process_phrase=phrase[0] if phrase and not _NAMED_NODE.search(text) else "",
        has_via="(via " in text,
        stated_outcome=next(outcomes, None),
    )


def _with_short_times(text: str) -> str:
    """Round the times in a step, which were stored with nine decimals."""
    times = TimeFormat(int(whole + fraction) for whole, fraction in _EXACT_TIME.findall(text))
    return _EXACT_TIME.sub(lambda time: times.seconds(int(time[1] + time[2])), text)
