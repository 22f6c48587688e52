"""The headline and the evidence of one anomaly."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Final

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.kind_descriptions import description_of
from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.checkers.runs.invariants import BROKEN
from splitbrain.checkers.time_text import TimeFormat
from splitbrain.checkers.verdict import Anomaly, Step
from splitbrain.contracts.endpoint_hosts import shares_endpoints
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomalies import pick
from splitbrain.results.anomaly_kinds import title_of_kind
from splitbrain.results.tracebacks import crash_traceback
from splitbrain.results.verdict_layout import Entry, Label, elided
from splitbrain.results.verdict_text.lines import (
    BRIEF_STEPS_MAX,
    LINES_MAX,
    abridged,
    fits_headline,
    labeled,
    one_line,
    short_key,
    wrapped,
)

TRACEBACK_MAX: Final = 12
"""The maximum number of lines for the traceback of a crash."""
CONCLUSIONS_MAX: Final = 5
"""The maximum number of lines for the steps of the argument."""


_CONTAINERS: Final = frozenset({"queue", "group", "pair", "account"})
"""An anomaly is "in" these objects, and "on" any other."""


def _title(anomaly: Anomaly, history: Sequence[Op]) -> str:
    picture = anomaly.picture if isinstance(anomaly.picture, Mapping) else {}
    if anomaly.kind == NODE_CRASH and isinstance(picture.get("node"), str):
        event = "logged a failure" if picture.get("logged") else "crashed"
        return f"node {short_key(picture['node'])} {event}"
    # A non-monotonic view has the pattern of a read skew, but its own title is more precise.
    is_named_by_pattern = anomaly.kind.startswith("G") and anomaly.kind != "G-monotonic"
    if is_named_by_pattern and anomaly.cycle_name:
        return f"{anomaly.cycle_name} ({anomaly.kind})"
    title = title_of_kind(anomaly)
    if description_of(anomaly.kind) is None:
        events = pick(history, anomaly.ops[:1]).values()
        if any(op.process == NEMESIS and op.f == BROKEN for op in events):
            return f"invariant violated: {title}"
    return title


def anomaly_headline(anomaly: Anomaly, history: Sequence[Op]) -> tuple[str, list[Entry]]:
    title = one_line(_title(anomaly, history))
    lines: list[Entry] = []
    if not fits_headline(title):
        title, lines = "anomaly", [Entry(Label.DETAIL, anomaly.kind_title or anomaly.kind)]
    if anomaly.key is None:
        return title, lines
    noun, key = one_line(anomaly.key_noun), one_line(short_key(anomaly.key))
    preposition = "in" if noun in _CONTAINERS else "on"
    with_key = f"{title} {preposition} {noun} {key}"
    if fits_headline(with_key):
        return with_key, lines
    return title, [*lines, Entry(Label.DETAIL, f"{preposition} {noun} {key}")]


def anomaly_lines(anomaly: Anomaly, history: Sequence[Op]) -> list[Entry]:
    """Return the steps in time order, or the details if the anomaly has no steps."""
    if not anomaly.steps:
        return wrapped(Label.DETAIL, anomaly.detail_lines or [anomaly.explanation])
    steps = list(dict.fromkeys(anomaly.steps))
    events = sorted((step for step in steps if step.op >= 0), key=lambda step: step.op)
    conclusions = labeled(Label.DETAIL, (s.text for s in steps if s.op < 0), CONCLUSIONS_MAX)
    nodes = _nodes_to_show(events, history)
    texts = (_step_text(step, nodes.get(step.op)) for step in events)
    lines = list(map(Entry, _event_labels(events, history), texts))
    return [*elided(lines, min(LINES_MAX, LINES_MAX + 2 - len(conclusions))), *conclusions]


def _nodes_to_show(steps: Sequence[Step], history: Sequence[Op]) -> dict[int, str]:
    """Map the events of the steps to their nodes, if several nodes are involved."""
    ops = pick(history, (step.op for step in steps if step.op >= 0))
    nodes = {index: op.node for index, op in ops.items() if op.node}
    return nodes if len(set(nodes.values())) > 1 else {}


def _step_text(step: Step, node: str | None) -> str:
    """Return the text of a step, with the node after its process.

    >>> _step_text(Step(4, -1, "process 9's cas failed", process_phrase="process 9's cas"), "n2")
    "process 9's cas (via n2) failed"
    """
    phrase = step.process_phrase
    # A plugin may have replaced the text of a bundled checker's step.
    if not node or not phrase or not step.text.startswith(phrase):
        return step.text
    return f"{phrase} (via {short_key(node)}){step.text.removeprefix(phrase)}"


def shared_endpoint_lines(
    spec: TestSpec | None, anomaly: Anomaly, history: Sequence[Op]
) -> list[Entry]:
    """Explain the nodes in the evidence, if all clients connect to the same address."""
    if spec is None or not shares_endpoints(spec):
        return []
    nodes = _nodes_to_show(anomaly.steps, history)
    if any(
        step.has_via or (step.process_phrase and step.op in nodes) for step in anomaly.steps
    ):
        text = "with a shared endpoint, 'via' names a group of clients, not a pod"
        return [Entry(Label.DETAIL, text)]
    return []


def _event_labels(steps: Sequence[Step], history: Sequence[Op]) -> list[str]:
    """Label all steps with times, or all with event numbers if the times do not show their order."""
    times = [step.time_ns for step in steps]
    clock_stands_still = len(history) > 1 and history[0].time_ns == history[-1].time_ns
    if clock_stands_still or times != sorted(times) or any(time < 0 for time in times):
        return [f"event {step.op}" for step in steps]
    return list(map(TimeFormat(times).seconds, times))


def hidden_server_lines(
    spec: TestSpec | None, anomaly: Anomaly, history: Sequence[Op]
) -> list[Entry]:
    """Point out that the substrate may have caused a crash, since it can be chosen automatically."""
    if spec is None or anomaly.kind != NODE_CRASH or not spec.traits.hides_local_servers:
        return []
    earlier = islice(history, min(anomaly.ops, default=0))
    if any(op.process == NEMESIS and op.f.startswith("start-") for op in earlier):
        return []  # the fault is the more likely cause
    text = (
        f"on {spec.substrate}, nodes cannot reach other servers, including those on 127.0.0.1; "
        "if yours need one, make it a service of a stack, or use --on local"
    )
    return [Entry(Label.NEXT, text)]


def level_lines(anomaly: Anomaly) -> list[Entry]:
    """Name the isolation level that forbids the anomaly, because weaker levels may allow it."""
    level = anomaly.forbidden_by
    return [Entry(Label.DETAIL, f"the {level} level forbids this anomaly")] if level else []


def crash_lines(anomalies: Sequence[Anomaly]) -> list[Entry]:
    """Describe a node crash that accompanies the first anomaly.  It is sorted second."""
    others = anomalies[1:2] if anomalies[0].kind != NODE_CRASH else []
    return [
        Entry(Label.DETAIL, other.explanation) for other in others if other.kind == NODE_CRASH
    ]


def traceback_lines(anomalies: Sequence[Anomaly], history: Sequence[Op]) -> list[Entry]:
    """Show the Python traceback of the first node crash among the anomalies, if it has one."""
    crash = next((anomaly for anomaly in anomalies if anomaly.kind == NODE_CRASH), None)
    if crash is None:
        return []
    for op in pick(history, crash.ops[:1]).values():
        value = value_of(op)
        log = [str(line) for line in value.get("log") or ()]
        if frames := crash_traceback(log, str(value.get("reason"))):
            lines = labeled(Label.DETAIL, [f"traceback: {frames[0]}", *frames[1:]], len(frames))
            return abridged(lines, BRIEF_STEPS_MAX, TRACEBACK_MAX)
    return []
