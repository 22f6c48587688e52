"""``log``: every message in a log has a unique offset, and no poll skips a message.

A successful ``send`` returns [offset, message].  A successful ``poll`` returns [from, [[offset,
message], ...]], and so does a ``read``, which polls from the beginning.  Offsets may have gaps.
The anomalies are:

- ``lost-element``: a poll skipped a message that another response shows, so a consumer that
  continues
  from there never receives it.
- ``offset-conflict``: two messages have the same offset.
- ``duplicate-element``: one message has two offsets.
- ``out-of-order``: the offsets of a poll are not ascending or are below its start, or the offsets
  of
  one client's sends are not ascending.
- ``phantom-element``: a polled message was never sent.
- ``failed-write-visible``: the send of a polled message had failed.
- ``future-read``: the send of a polled message began after the poll.
- ``precommitted-read``: a transaction polled its own message, or transactions polled each other's.
- ``wrong-offset``: a consumer resumed beyond the last offset that any consumer had read.

An operation with an unknown outcome counts as acknowledged if one of its messages was polled.

Delivery may be delayed indefinitely.  If some acknowledged messages were never polled, they may or
may not be lost, so the verdict is unknown with the reason ``unobserved``.  The same applies if the last
``read`` of a log on some node ends before an acknowledged message, since that node may have lost it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import all_of, at_least_one, explained, require_observed
from splitbrain.checkers.result_text import (
    anomaly_from_steps,
    because,
    counted,
    process_step,
    result,
    show,
)
from splitbrain.checkers.scope import ObservesTotals, declare_scope
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import FAILED, Anomaly, Observation, Result, WriteOutcome
from splitbrain.checkers.write_outcomes import outcome_of
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op


class Send(NamedTuple):
    """An attempt to send a message.  ``offset`` is None unless the completion reported it."""

    invoke: Op
    end: Op | None
    message: Any
    offset: int | None

    @property
    def failed(self) -> bool:
        """Whether the send certainly had no effect."""
        return self.end is not None and self.end.type == "fail"


class Poll(NamedTuple):
    """The (offset, message) pairs that a poll returned.  ``start`` is None if it is unknown."""

    invoke: Op
    end: Op
    start: int | None
    messages: Sequence[tuple[int, Any]]


class Log(msgspec.Struct):
    """The operations on one log, in invocation order.  Messages must be hashable.

    Attributes:
        has_all_starts: whether the start and the result are known for every poll that may have
            moved a committed offset.  Only then can ``wrong-offset`` be detected.
    """

    sends: list[Send] = []
    polls: list[Poll] = []
    has_all_starts: bool = False


@declare_scope("key", prefixes=True)
class LogChecker(ObservesTotals):
    """The messages of a log keep their offsets, and no poll skips one.

    Args:
        stores_offsets: whether the system stores the offsets that consumers commit.  A stale offset
            only repeats messages, but if no consumer ever gets one, the verdict is unknown.
    """

    def __init__(self, *, stores_offsets: bool = False) -> None:
        self._stores_offsets = stores_offsets

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        logs = logs_of_run(history)
        checked = check_logs(logs)
        stats = {
            **checked.stats,
            "late_consumers": sum(map(_late_consumers, logs.values())),
            "resumed_consumers": sum(
                bool(poll.start) for log in logs.values() for poll in _first_polls(log)
            ),
        }
        observed = list(self.observe_totals(stats))
        if unchecked := sum(not log.has_all_starts for log in logs.values()):
            problem = "had a poll with an unknown outcome, so their committed offsets were not checked"
            observed.append(all_of("logs", len(logs), unchecked, problem))
        return require_observed(msgspec.structs.replace(checked, stats=stats), *observed)

    def observe_totals(self, stats: Mapping[str, Any]) -> Sequence[Observation]:
        if not self._stores_offsets:
            return ()
        resumed = stats.get("resumed_consumers", 0)
        if late := stats.get("late_consumers", 0):
            problem = summarize(
                f"no committed offset was ever returned, although {counted(late, 'consumer')} "
                "started after a commit",
                "if the system does not store offsets, pass --option stores-offsets=false",
            )
            return (
                explained(at_least_one("committed offsets", resumed, str(problem)), problem),
            )
        return ()


def _first_polls(log: Log) -> Iterable[Poll]:
    """Return each consumer's first poll, which starts after the committed offset."""
    polls = (poll for poll in reversed(log.polls) if poll.invoke.f == "poll")
    return {poll.invoke.process: poll for poll in polls}.values()


def _late_consumers(log: Log) -> int:
    """Count the consumers that started after a commit.

    A consumer has committed the messages of one poll by the end of its next one.
    """
    receivers = set()
    for poll in sorted(log.polls, key=lambda poll: poll.end.index):
        if poll.invoke.f != "poll":
            continue
        if poll.invoke.process in receivers:
            return sum(first.invoke.index > poll.end.index for first in _first_polls(log))
        if poll.messages:
            receivers.add(poll.invoke.process)
    return 0


def logs_of_run(history: History) -> dict[Any, Log]:
    """Extract the logs, by key, from a history in the format that a run records."""
    logs = {}
    for key, part in history.by_key().items():
        log = logs[key] = Log(has_all_starts=True)
        for invoke, end in part.invocations():
            ok = end if end is not None and end.type == "ok" else None
            if invoke.f == "send":
                offset = None if ok is None else ok.value[0]
                log.sends.append(Send(invoke, end, freeze(invoke.value), offset))
            elif ok is not None:
                messages = [(offset, freeze(message)) for offset, message in ok.value[1]]
                log.polls.append(Poll(invoke, ok, ok.value[0], messages))
            else:
                log.has_all_starts &= end is not None and end.type == "fail"
    return logs


def _final_reads(log: Log) -> Iterable[Poll]:
    """Return the polls that found the end of the log. Of a node's repeated reads, the last counts."""
    reads = {}
    for poll in sorted(log.polls, key=lambda poll: poll.end.index):
        if poll.invoke.f == "read" and poll.start is not None:
            reads[poll.invoke.node or poll.invoke.process] = poll
    last = log.polls[-1] if log.polls else None
    if last and last.invoke.f != "read" and last.start is not None and not last.messages:
        return [*reads.values(), last]
    return reads.values()


def _is_short(poll: Poll, log: Log) -> bool:
    """Whether a send that was acknowledged before the poll lies beyond its last message."""
    assert poll.start is not None
    last = max((offset for offset, _ in poll.messages), default=poll.start - 1)
    return any(
        send.end.type == "ok" and send.end.index < poll.invoke.index and send.offset > last
        for send in log.sends
        if send.end is not None and send.offset is not None
    )


def _final_reads_observation(logs: Collection[Log]) -> Observation:
    reads = [(poll, log) for log in logs for poll in _final_reads(log)]
    short = [poll.invoke for poll, log in reads if _is_short(poll, log)]
    problem = "stopped before the log's last message"
    # A run repeats its reads on each node. A consumer in another history may simply have stopped.
    nodes = sorted({str(op.node) for op in short if op.f == "read" and op.node})
    if nodes:
        problem += f", so {', '.join(nodes)} may have lost it"
    reason = "unobserved" if nodes else None
    return all_of("final reads", len(reads), len(short), problem, reason)


def check_logs(logs: Mapping[Any, Log]) -> Result:
    """Check the given logs and return one verdict for all of them."""
    deliveries = [each for key, log in logs.items() for each in _deliveries(key, log)]
    committed = {delivery.send.invoke.index for delivery in deliveries}
    analyses = [_Analysis(key, log, committed) for key, log in logs.items()]
    anomalies = [problem for analysis in analyses for problem in analysis.anomalies()]
    anomalies += _precommitted_reads(deliveries)
    stats = {
        "sent": sum(len(log.sent) for log in analyses),
        "polled": sum(len(log.polled) for log in analyses),
        "unobserved": sum(len(log.sent.keys() - log.polled) for log in analyses),
    }
    observed = [
        all_of(
            "acknowledged messages",
            stats["sent"],
            stats["unobserved"],
            "were never polled",
            "unobserved",
        ),
        _final_reads_observation(logs.values()),
    ]
    summary = summarize(
        "every message had a unique offset, and no poll skipped one",
        counted(stats["sent"], "acknowledged message"),
    )
    return result("log", anomalies, stats, summary, observations=observed)


class _Delivery(NamedTuple):
    """A poll that returned the message of a send."""

    key: Any
    send: Send
    poll: Poll


def _deliveries(key: Any, log: Log) -> Iterator[_Delivery]:
    """Yield the deliveries of the sends that are in transactions or have an unknown outcome."""
    sends = {
        send.message: send
        for send in log.sends
        if not send.failed and (send.invoke.f == "txn" or not send.end or send.end.type != "ok")
    }
    if not sends:
        return
    for poll in log.polls:
        for _, message in poll.messages:
            if message in sends:
                yield _Delivery(key, sends[message], poll)


def _precommitted_reads(deliveries: Sequence[_Delivery]) -> Iterator[Anomaly]:
    """Report cycles of transactions in which each polled a message of the previous one."""
    edges = {
        (each.send.invoke.index, each.poll.invoke.index): each
        for each in deliveries
        if each.poll.invoke.f == "txn"
    }
    if not edges:
        return
    import networkx as nx

    graph = nx.from_edgelist(edges, nx.DiGraph)
    for component in nx.strongly_connected_components(graph):
        first = min(component)
        if len(component) == 1 and (first, first) not in edges:
            continue
        cycle = [edges[edge] for edge in nx.find_cycle(graph.subgraph(component), first)]
        steps = []
        for _, send, poll in cycle:
            sender = f"the transaction of process {send.invoke.process}"
            sender = "the same transaction" if len(cycle) == 1 else sender
            text = f"polled {show(send.message)}, which {sender} sent"
            steps.append(process_step(poll.end, text))
        steps.append(because("a message must not be visible before its transaction commits"))
        ends = (delivery.poll.end for delivery in cycle)
        yield anomaly_from_steps("precommitted-read", steps, *ends, key=cycle[0].key)


class _Analysis:
    """Finds the anomalies of one log.

    Args:
        committed: the indexes of invocations that took effect, even without an acknowledgment.

    Attributes:
        sent: maps each acknowledged message to the last event of its send.
        polled: maps each polled message to the offset and the completion of the first poll that
            returned it.
    """

    def __init__(self, key: Any, log: Log, committed: Collection[int]) -> None:
        self._key, self._log = key, log
        self._polls = sorted(log.polls, key=lambda poll: poll.end.index)
        self._messages: dict[int, tuple[Any, Op]] = {}
        self._offsets: dict[Any, int] = {}
        self._conflicts: list[Anomaly] = []
        self.sent: dict[Any, Op] = {}
        self.polled: dict[Any, tuple[int, Op]] = {}
        self._send_ends: dict[Any, list[Op | None]] = {}
        for send in log.sends:
            self._send_ends.setdefault(send.message, []).append(send.end)
        for invoke, end, message, offset in log.sends:
            last = end or invoke
            if last.type == "ok" or invoke.index in committed:
                self.sent[message] = last
                if offset is not None:
                    self._record(offset, message, last)
        for poll in self._polls:
            for offset, message in poll.messages:
                self._record(offset, message, poll.end)
                self.polled.setdefault(message, (offset, poll.end))

    def _send_outcome(self, message: Any) -> WriteOutcome | None:
        ends = self._send_ends.get(message)
        return outcome_of(ends) if ends else None

    def _anomaly(
        self, kind: str, *lines: tuple[Op, str], write: WriteOutcome | None = None
    ) -> Anomaly:
        """Create an anomaly from events, each with a description of what its process did."""
        steps = [process_step(op, text) for op, text in lines]
        return anomaly_from_steps(
            kind, steps, *(op for op, _ in lines), key=self._key, write_outcome=write
        )

    def _record(self, offset: int, message: Any, end: Op) -> None:
        first_message, first_event = self._messages.setdefault(offset, (message, end))
        if first_message != message:
            first = first_event, _observed(first_event, first_message, offset)
            second = end, _observed(end, message, offset)
            write = self._send_outcome(first_message)
            self._conflicts.append(self._anomaly("offset-conflict", first, second, write=write))
        first_offset = self._offsets.setdefault(message, offset)
        if first_offset != offset:
            text = f"{_observed(end, message, offset)}, but it is also at offset {first_offset}"
            write = self._send_outcome(message)
            self._conflicts.append(self._anomaly("duplicate-element", (end, text), write=write))

    def anomalies(self) -> Iterator[Anomaly]:
        yield from self._conflicts
        yield from self._unexpected_messages()
        yield from self._unordered_sends()
        gaps = list(self._unordered_polls_and_gaps())
        yield from gaps
        if self._log.has_all_starts:
            yield from self._wrong_starts()
        elif not gaps and any(poll.start is None for poll in self._polls):
            yield from self._passed_messages()

    def _unexpected_messages(self) -> Iterator[Anomaly]:
        # If a message was sent again after a failure, the second send counts.
        sends = {s.message: s for s in sorted(self._log.sends, key=lambda s: not s.failed)}
        for message, (_, end) in self.polled.items():
            send, text = sends.get(message), f"received {show(message)}"
            if send is None:
                yield self._anomaly("phantom-element", (end, f"{text}, which was never sent"))
            elif send.end is not None and send.failed:
                attempt = f"tried to send {show(message)}, but the send failed"
                steps = [
                    process_step(send.end, attempt, stated_outcome=FAILED),
                    process_step(end, text),
                ]
                yield anomaly_from_steps(
                    "failed-write-visible", steps, send.end, end, key=self._key
                )
            elif send.invoke.index > end.index:
                start = send.invoke, f"started to send {show(message)}"
                yield self._anomaly("future-read", (end, text), start)

    def _unordered_sends(self) -> Iterator[Anomaly]:
        previous: dict[int, tuple[int, Op]] = {}
        for send in self._log.sends:
            invoke, end, message = send.invoke, send.end or send.invoke, send.message
            if send.failed or message not in self._offsets:
                continue
            offset = self._offsets[message] if send.offset is None else send.offset
            last_offset, last_end = previous.get(invoke.process, (offset, end))
            # An operation with an unknown outcome may take effect after later ones.
            if offset < last_offset and (last_end.type == "ok" or last_end is end):
                earlier = last_end, f"sent a message to offset {last_offset}"
                later = end, f"sent {show(message)} to the lower offset {offset}"
                yield self._anomaly("out-of-order", earlier, later)
            previous[invoke.process] = offset, end

    def _unordered_polls_and_gaps(self) -> Iterator[Anomaly]:
        all_offsets = sorted(self._messages)
        for _, end, known_start, messages in self._polls:
            offsets = [offset for offset, _ in messages]
            if not offsets:
                continue
            start = offsets[0] if known_start is None else known_start
            if offsets != sorted(set(offsets)):
                text = f"polled the offsets {offsets}, which are not in ascending order"
                yield self._anomaly("out-of-order", (end, text))
            elif offsets[0] < start:
                text = f"polled from offset {start}, but received offset {offsets[0]}"
                yield self._anomaly("out-of-order", (end, text))
            else:
                first = bisect_left(all_offsets, start)
                pairs = zip(all_offsets[first : first + len(offsets)], offsets, strict=True)
                skipped = next((due for due, polled in pairs if due != polled), None)
                if skipped is not None:
                    yield self._lost(skipped, offsets[-1], end, "but skipped")

    def _passed_messages(self) -> Iterator[Anomaly]:
        """Report messages that no poll returned, although some poll returned a later one."""
        newest, end = max(self.polled.values(), key=lambda first: first[0], default=(-1, None))
        for offset, (message, _) in self._messages.items():
            if end is not None and offset < newest and message not in self.polled:
                yield self._lost(offset, newest, end, "but no poll ever returned")

    def _lost(self, offset: int, reached: int, end: Op, detail: str) -> Anomaly:
        message, evidence = self._messages[offset]
        text = f"read up to offset {reached}, {detail} {show(message)} at offset {offset}"
        return self._anomaly(
            "lost-element",
            (evidence, _observed(evidence, message, offset)),
            (end, text),
            write=self._send_outcome(message),
        )

    def _wrong_starts(self) -> Iterator[Anomaly]:
        """Any other poll that had begun by a poll's end may have moved the consumer's offset."""
        waiting = sorted(self._polls, key=lambda poll: -poll.invoke.index)
        highest = [
            (-1, -1)
        ]  # the last offsets and the ends of the two polls that read furthest
        for invoke, end, start, _ in self._polls:
            while waiting and waiting[-1].invoke.index < end.index:
                poll = waiting.pop()
                last = max((offset for offset, _ in poll.messages), default=-1)
                highest = sorted([*highest, (last, poll.end.index)])[-2:]
            newest = max((last for last, index in highest if index != end.index), default=-1)
            if start is not None and start > newest + 1:
                text = f"resumed at offset {start}, although no consumer had read offset {start - 1}"
                yield self._anomaly("wrong-offset", (invoke, "started a poll"), (end, text))


def _observed(end: Op, message: Any, offset: int) -> str:
    """Describe a completion that shows a message at an offset."""
    if end.f == "send":
        return f"sent {show(message)} to offset {offset}"
    return f"saw {show(message)} at offset {offset}"


CHECKERS = {"log": LogChecker}
