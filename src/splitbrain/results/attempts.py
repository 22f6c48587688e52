"""The text of the verdict of one attempt of a sweep.

Besides its history, an attempt has an event of the kind ``call`` for each call between services.
``sweeps.attempts.storage`` writes them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from splitbrain.checkers.restating import statement_of
from splitbrain.checkers.runs.attempts import (
    ACT,
    BEFORE_ACTION,
    CHECK,
    DURING_STARTUP,
    FAILED_CHECK,
    STALLED,
    TOO_EARLY,
    UNHEALTHY,
)
from splitbrain.checkers.verdict import INVALID, VALID, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.results.call_effects import CallEffect
from splitbrain.results.text import and_list, plural, shorten, span, visible, with_verdict
from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out

WORKLOAD: Final = "sweep attempt"
"""The workload in the spec of an attempt. No plugin can use a name with a space."""
CALL: Final = "call"
FILE_PROTOCOLS: Final = ("file", "sqlite")
"""The protocols of changes to files, which have neither a request nor a reply."""

Event = Mapping[str, Any]

FAULT_NOUNS: Final[Mapping[str, tuple[str, str]]] = {
    "lost-reply": ("lost reply", "lost replies"),
    "kill": ("kill", "kills"),
    "callee-kill": ("callee kill", "callee kills"),
    "graceful-stop": ("graceful stop", "graceful stops"),
    "error-reply": ("error reply", "error replies"),
    "dropped-request": ("dropped request", "dropped requests"),
    "rejected-request": ("rejected request", "rejected requests"),
    "late-request": ("late request", "late requests"),
    "pause": ("pause", "pauses"),
    "partition": ("partition", "partitions"),
    "silent-partition": ("silent partition", "silent partitions"),
    "outage": ("outage", "outages"),
    "long-outage": ("long outage", "long outages"),
    "overtake": ("race with a worker", "races with workers"),
    "cut-reply": ("cut reply", "cut replies"),
    "rate-limit": ("rate limit", "rate limits"),
    "error-500": ("reply with 500", "replies with 500"),
    "rejected-500": ("rejection with 500", "rejections with 500"),
    "error-504": ("reply with 504", "replies with 504"),
    "rejected-504": ("rejection with 504", "rejections with 504"),
    "deadlock": ("deadlock", "deadlocks"),
    "serialization-failure": ("serialization failure", "serialization failures"),
    "read-only": ("read-only error", "read-only errors"),
    "server-restart": ("server restart", "server restarts"),
    "replica-lag": ("lagging replica", "lagging replicas"),
    "sqlite-busy": ("busy SQLite database", "busy SQLite databases"),
    "redelivery": ("redelivery", "redeliveries"),
    "webhook-redelivery": ("repeated webhook", "repeated webhooks"),
    "data-loss": ("data loss", "data losses"),
    "power": ("power loss", "power losses"),
    "disk-full": ("full disk", "full disks"),
    "disk-error": ("disk error", "disk errors"),
}
_FAULT_TEXTS: Final = {
    "lost-reply": "the reply was lost",
    "kill": "{node} was killed before it got the reply",
    "callee-kill": "{callee} was killed just after it had replied",
    "graceful-stop": "{node} got its stop signal during this call",
    "dropped-request": "the request was dropped",
    "error-reply": "it was executed, but answered with an error",
    "rejected-request": "it was answered with an error, and not executed",
    "late-request": "the request arrived late",
    "pause": "{node} was paused before the request arrived",
    "partition": "{caller} was partitioned from {callee}",
    "silent-partition": "the connections from {caller} to {callee} stalled",
    "outage": "{callee} became unreachable",
    "long-outage": "{callee} became unreachable",
    "overtake": "it was held while the workers ran",
    "cut-reply": "the connection was closed in the middle of the reply",
    "rate-limit": "it was rejected by a rate limit (429), and not executed",
    "error-500": "it was executed, but answered with an internal error (500)",
    "rejected-500": "it was answered with an internal error (500), and not executed",
    "error-504": "it was executed, but answered with a timeout (504)",
    "rejected-504": "it was answered with a timeout (504), and not executed",
    "deadlock": "it failed with a deadlock",
    "serialization-failure": "it failed with a serialization failure",
    "read-only": "{callee} was read-only",
    "server-restart": "{callee} had executed it, but was restarted before its reply arrived",
    "replica-lag": "the replicas of {callee} lagged behind this write",
    "sqlite-busy": "another connection held the lock that its transaction needs",
    "redelivery": "it was lost, although the later ones arrived",
    "webhook-redelivery": "it was delivered, and later repeated",
    "disk-full": "it failed with ENOSPC",
    "disk-error": "it failed with EIO",
}
_WITH_EVIDENCE: Final = (
    *("power", "disk-error", "graceful-stop"),
    *("replica-lag", "sqlite-busy", "redelivery", "webhook-redelivery"),
)
"""The faults whose proof of effect explains what has happened."""
_DELAYS: Final = ("late-request", "pause", "silent-partition", "sqlite-busy", "overtake")
_CALLS_MAX: Final = 12
_LINES_MAX: Final = 6
_WIDTH: Final = 200
_SIGNATURE_WIDTH_MAX: Final = 50


def call_result(call: Event) -> str:
    """Describe how a call ended, as in ``200`` or ``the reply was lost``."""
    if call["fault"] == "power":
        return f"the power failed just {'after' if call['outcome'] else 'before'} it"
    if call["fault"] == "kill" and call.get("protocol") in FILE_PROTOCOLS:
        return f"{call['node']} was killed just {'after' if call['outcome'] else 'before'} it"
    if call["fault"] == "kill" and not call["outcome"]:
        return f"{call['node']} was killed before the request arrived"
    if call["fault"] == "graceful-stop" and call.get("effect") == CallEffect.NOT_EXECUTED:
        return f"{call['node']} got its stop signal, and exited before the request arrived"
    if call["fault"] == "server-restart" and call.get("effect") == CallEffect.NOT_EXECUTED:
        return f"{call['callee']} was restarted before the request arrived"
    if call["fault"]:
        return _FAULT_TEXTS[call["fault"]].format_map(call)
    return reply_text(call.get("protocol", ""), call["outcome"], call["status"])


def reply_text(protocol: str, outcome: str, status: str) -> str:
    """Describe a reply, or the result of a change to a file."""
    if protocol in FILE_PROTOCOLS:
        return status or {"": "unfinished", "error": "failed"}.get(outcome, "done")
    return status or outcome or "no reply"


def attempt_text(
    result: Result, history: History, events: Sequence[Event]
) -> tuple[str, tuple[Entry, ...]]:
    """Return the headline of an attempt's verdict, and its evidence."""
    calls = [event for event in events if event.get("kind") == CALL]
    headline = with_verdict(statement_of(result).headline, result.verdict)
    headline = visible(shorten(headline, _WIDTH))
    between = _faults_between_actions(history)
    if result.verdict in (VALID, INVALID):
        headline += f" {_circumstances(calls, between, is_invalid=result.verdict == INVALID)}"
    if result.verdict == VALID:
        return headline, ()
    details = [
        Entry("" if number else Label.DETAIL, shorten(line, _WIDTH))
        for number, line in enumerate(_detail_lines(result, history))
    ]
    faults = [Entry(Label.FAULT, restart.text) for restart in between]
    shown = _errors_after(calls, between[0]) if between else _notable(calls)
    return headline, (*faults, *_call_entries(shown), *details)


def _detail_lines(result: Result, history: History) -> list[str]:
    lines = []
    for op in history:
        if op.f == ACT and op.type == "info":
            name = op.value.get("actor") or op.value["name"]
            lines.append(f"{name} raised {(op.error or '').splitlines()[0]}")
        elif op.f.removeprefix("start-") in _WITH_EVIDENCE:
            lines += [proof["observed"] for proof in op.value.get("proof", ())]
        elif op.f == STALLED:
            lines.append(op.value["text"])
        elif op.f == CHECK and op.type != "invoke":
            lines += _timing_lines(result, op)
        elif op.f == UNHEALTHY:
            node = op.value["node"]
            if op.value.get("down"):
                lines.append(
                    failed_start_text(node, op.value["exit_code"], op.value["waited_s"])
                )
            elif result.verdict == INVALID:
                lines.append(f"{node} did not become ready again")
            if op.error:
                lines.append(f"{node} logged: {op.error}")
    for anomaly in result.anomalies:
        if anomaly.kind == FAILED_CHECK:
            failure = history[anomaly.ops[0]]
            lines += (failure.error or "").splitlines()[:_LINES_MAX]
    return lines


def _timing_lines(result: Result, check: Op) -> list[str]:
    """A failure that came too early is no anomaly, so nothing else quotes it."""
    if result.reason == TOO_EARLY:
        return (check.error or "").splitlines()[:_LINES_MAX]
    if late_s := check.value.get("late_s"):
        return [
            f"the check passed until the application worked again, after {span(late_s * 1e9)}"
        ]
    return []


class _Restart(NamedTuple):
    """A fault that has struck a server, and no call."""

    fault: str
    text: str
    ended_ns: int


def _faults_between_actions(history: History) -> list[_Restart]:
    restarts = []
    for op in history:
        if not op.f.startswith("start-") or "proof" not in op.value:
            continue
        at = op.value.get("parameters", {}).get("at", "")
        if at.startswith(BEFORE_ACTION):
            when = when_text(int(at.rpartition("#")[2]))
            text = f"{when}, {op.value['proof'][0]['observed']}"
            restarts.append(_Restart(op.value["fault"], text, op.time_ns))
    return restarts


def when_text(action: int) -> str:
    """Describe the time before an action. The number 0 also precedes the test's preparations."""
    return f"before action {action}" if action else "before the test"


def _errors_after(calls: Sequence[Event], restart: _Restart) -> list[Event]:
    """Return the first call of each kind that has failed or written since a restart."""
    firsts: dict[tuple[str, ...], Event] = {}
    for call in sorted(calls, key=lambda call: call["time_ns"]):
        if call["time_ns"] > restart.ended_ns and (
            call["outcome"] == "error" or call["writes"]
        ):
            firsts.setdefault((call["caller"], call["shape"], call["outcome"]), call)
    return list(firsts.values())[:_LINES_MAX]


def attempt_details(
    evidence: Sequence[Entry], history: History, events: Sequence[Event]
) -> tuple[str, ...]:
    """Return the lines below the headline, for an attempt that is shown without its sweep."""
    calls = [event for event in events if event.get("kind") == CALL]
    names = [restart.fault for restart in _faults_between_actions(history)]
    names += [call["fault"] for call in calls if call["fault"]]
    faults = faults_text(names) or "no fault"
    tested = f"one attempt of a sweep, with {plural(len(calls), 'call')} and {faults}"
    return tuple(lay_out([*evidence, Entry(Label.TESTED, tested)], Form.FULL))


def failed_start_text(node: str, exit_code: int | None, waited_s: float) -> str:
    """Describe a program that is down. One without an exit code is still alive.

    >>> failed_start_text("web-1", -11, 20.2)
    'web-1 kept exiting for 20 s, last with signal 11'
    """
    if exit_code is None:
        return f"{node} was running, but did not become ready in {waited_s:.0f} s"
    status = f"exit code {exit_code}" if exit_code >= 0 else f"signal {-exit_code}"
    return f"{node} kept exiting for {waited_s:.0f} s, last with {status}"


def faults_text(faults: Sequence[str]) -> str:
    """Name the faults of an attempt.

    >>> faults_text(["kill", "lost-reply", "kill"])
    '2 kills and a lost reply'
    """
    texts = []
    for name, count in Counter(faults).items():
        singular_noun, plural_noun = FAULT_NOUNS[name]
        texts.append(with_article(singular_noun) if count == 1 else f"{count} {plural_noun}")
    return and_list(texts)


def with_article(noun: str) -> str:
    """Put the indefinite article before the noun of a fault.

    >>> [with_article(noun) for noun in ("eviction", "AOF rewrite", "one-way delay")]
    ['an eviction', 'an AOF rewrite', 'a one-way delay']
    """
    is_vowel = noun.lower().startswith(tuple("aeiou")) and not noun.startswith("one-")
    return f"an {noun}" if is_vowel else f"a {noun}"


def _circumstances(
    calls: Sequence[Event], between: Sequence[_Restart], *, is_invalid: bool
) -> str:
    if between:
        return f"after {faults_text([restart.fault for restart in between])}"
    if faults := [call["fault"] for call in calls if call["fault"]]:
        is_startup = all(call.get("startup") for call in calls if call["fault"])
        return f"after {faults_text(faults)}{DURING_STARTUP if is_startup else ''}"
    if is_invalid and any(call["actor"] for call in calls):
        return "in a race"
    return "without any fault"


def _notable(calls: Sequence[Event]) -> list[Event]:
    """Return a race's calls, or else the first fault's call and the writes that follow it.

    If there are many writes, the repetitions of the call are the likeliest cause. Changes to
    other files are the least likely one, because a restart can make many.
    """
    calls = sorted(calls, key=lambda call: call["time_ns"])
    struck = [call for call in calls if call["fault"]]
    if not struck:
        raced = [call for call in calls if call["actor"]]
        return raced or [call for call in calls if call["writes"] and not call.get("startup")]
    calls.sort(key=_effective_ns)
    first = next(n for n, call in enumerate(calls) if call["fault"])
    later = [call for call in calls[first:] if call["fault"] or not call["idle"]]
    signatures = {call["shape"] for call in struck if call["writes"] or not call["outcome"]}
    related = [call for call in later if call["fault"] or call["shape"] in signatures]
    writes = [call for call in later if call in related or call["writes"]]
    if len(writes) > _CALLS_MAX:
        writes = [
            call
            for call in writes
            if call in related or call.get("protocol") not in FILE_PROTOCOLS
        ]
    has_repetitions = len(related) > len(struck)
    notable = related if has_repetitions and len(writes) > _LINES_MAX else writes
    return [*_previous_change(calls[:first], calls[first]), *notable]


def _previous_change(earlier: Sequence[Event], struck: Event) -> list[Event]:
    """A fault at a file separates two writes of its program. Return the first, if there is one."""
    if struck.get("protocol") not in FILE_PROTOCOLS:
        return []
    writes = [call for call in earlier if call["node"] == struck["node"] and call["writes"]]
    return writes[-1:]


def _effective_ns(call: Event) -> int:
    """A blocking pop belongs at its reply, and a delayed request before its retries."""
    if call["fault"] in _DELAYS or not call["replied_ns"]:
        return int(call["time_ns"])
    return int(call["replied_ns"])


def call_evidence(calls: Sequence[Event]) -> tuple[str, ...]:
    """Return the lines of an attempt's evidence that list its calls."""
    return tuple(lay_out(_call_entries(_notable(calls)), Form.FULL))


def _call_entries(calls: Sequence[Event]) -> list[Entry]:
    shown = [call for n, call in enumerate(calls) if n < _CALLS_MAX or call["fault"]]
    links = [f"{call['caller']} -> {call['callee']}" for call in shown]
    link_width = max(map(len, links), default=0)
    longest_signature = max((len(call["shape"]) for call in shown), default=0)
    signature_width = min(_SIGNATURE_WIDTH_MAX, longest_signature)
    entries = []
    previous_label = None
    for link, call in zip(links, shown, strict=True):
        prefix = f"{call['actor']}: " if call["actor"] else ""
        text = f"{prefix}{link:{link_width}}  {call['shape']:{signature_width}}   {call_result(call)}"
        label = Label.FAULT if call["fault"] else Label.DETAIL
        entries.append(Entry("" if label == previous_label else label, shorten(text, _WIDTH)))
        previous_label = label
    if omitted := len(calls) - len(shown):
        entries.append(Entry("", f"and {plural(omitted, 'more call')}"))
    return entries
