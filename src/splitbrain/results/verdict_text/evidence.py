"""The headline and the evidence of one anomaly."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.kind_descriptions import description_of, title_of
from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.checkers.result_text import key_prefix
from splitbrain.checkers.runs.invariants import BROKEN
from splitbrain.checkers.time_text import exact, shorten_times
from splitbrain.checkers.verdict import Anomaly, Result, Step
from splitbrain.contracts.endpoint_hosts import shares_endpoints
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomalies import leaves, pick
from splitbrain.results.text import (
    key_text,
    value_text,
)
from splitbrain.results.tracebacks import crash_traceback
from splitbrain.results.verdict_text.lines import (
    LINES_MAX,
    Line,
    clauses_of,
    elided,
    fits_headline,
    labeled,
    one_line,
    short_key,
)

TRACEBACK_MAX: Final = 12
"""The maximum number of lines for the traceback of a crash."""
CONCLUSIONS_MAX: Final = 5
"""The maximum number of ``because`` lines."""


def option_lines(result: Result, anomaly: Anomaly, spec: TestSpec | None) -> list[Line]:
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


def shared_endpoint_lines(spec: TestSpec | None, lines: Sequence[Line]) -> list[Line]:
    if spec is not None and shares_endpoints(spec) and any("via " in text for _, text in lines):
        return [("note", "with a shared endpoint, 'via' names a group of clients, not a pod")]
    return []


_OBJECT: Final = re.compile(r"(key|lock|queue|counter|group|pair|account|row) ")
"""The start of an explanation that names the affected object, such as ``lock 3: ...``."""
_CYCLE_NAME: Final = re.compile(
    r"(?:key [^:]+: )?"
    r"((?:predicate )?write skew|read skew|lost update|long fork|stale read|phantom): "
)
"""The common name of a dependency cycle, which starts its explanation if the cycle has that pattern."""


def split_object(anomaly: Anomaly) -> tuple[str, str]:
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
        return f"node {short_key(picture['node'])} {event}"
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


def anomaly_headline(anomaly: Anomaly, history: Sequence[Op]) -> tuple[str, list[Line]]:
    title = one_line(_title(anomaly, history)).rstrip(".")
    lines: list[Line] = []
    if not fits_headline(title):
        title, lines = "anomaly", [("kind", anomaly.kind)]
    if anomaly.key is None:
        return title, lines
    noun, key = split_object(anomaly)[0], one_line(short_key(anomaly.key))
    preposition = "in" if noun in ("queue", "group", "pair", "account") else "on"
    with_key = f"{title} {preposition} {noun} {key}"
    return (with_key, lines) if fits_headline(with_key) else (title, [*lines, (noun, key)])


def anomaly_lines(
    anomaly: Anomaly, history: Sequence[Op], hints: Sequence[str] = ()
) -> list[Line]:
    """Return the steps in time order, or the explanation if the anomaly has no steps."""
    if not anomaly.steps:
        explanation = split_object(anomaly)[1]
        for hint in hints:
            explanation = explanation.removesuffix(f"; {hint}")
        return labeled("details", clauses_of(explanation))
    steps = list(dict.fromkeys(anomaly.steps))
    events = sorted((step for step in steps if step.op >= 0), key=lambda step: step.op)
    conclusions = [("because", shorten_times([s.text])[0]) for s in steps if s.op < 0]
    conclusions = elided(conclusions, CONCLUSIONS_MAX)
    texts = (shorten_times([text])[0] for text in _texts_with_nodes(events, history))
    lines = list(zip(_event_labels(events, history), texts, strict=True))
    return [*elided(lines, min(LINES_MAX, LINES_MAX + 2 - len(conclusions))), *conclusions]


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
    before, after, via = text[: match.end()], text[match.end() :], f"via {short_key(op.node)}"
    return f"{before}, {via}{after}" if after.startswith(")") else f"{before} ({via}){after}"


def _event_labels(steps: Sequence[Step], history: Sequence[Op]) -> list[str]:
    """Label all steps with times, or all with event numbers if the times do not show their order."""
    times = [step.time_ns for step in steps]
    clock_stands_still = len(history) > 1 and history[0].time_ns == history[-1].time_ns
    if clock_stands_still or times != sorted(times) or any(time < 0 for time in times):
        return [f"event {step.op}" for step in steps]
    return shorten_times([exact(time) for time in times])


def level_lines(result: Result, anomaly: Anomaly) -> list[Line]:
    """Name the isolation level that forbids the anomaly, because weaker levels may allow it."""
    return [
        ("level", f"the {inner.stats['level']} level forbids this anomaly")
        for _, inner in leaves(result)
        if inner.kernel == "isolation" and "level" in inner.stats and anomaly in inner.anomalies
    ][:1]


def crash_lines(anomalies: Sequence[Anomaly]) -> list[Line]:
    """Describe a node crash that accompanies the first anomaly.  It is sorted second."""
    others = anomalies[1:2] if anomalies[0].kind != NODE_CRASH else []
    return [("crash", other.explanation) for other in others if other.kind == NODE_CRASH]


def traceback_lines(anomalies: Sequence[Anomaly], history: Sequence[Op]) -> list[Line]:
    """Show the Python traceback of the first node crash among the anomalies, if it has one."""
    crash = next((anomaly for anomaly in anomalies if anomaly.kind == NODE_CRASH), None)
    if crash is None:
        return []
    for op in pick(history, crash.ops[:1]).values():
        value = value_of(op)
        log = [str(line) for line in value.get("log") or ()]
        return labeled(
            "traceback", crash_traceback(log, str(value.get("reason"))), TRACEBACK_MAX
        )
    return []
