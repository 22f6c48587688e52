"""Check that every node of a replicated set has all elements at the end.

An element is *known* once its add is acknowledged or a read that returned it has ended.  Every node
must have it a given time after that, or after the last heal if that is later.  Only the last read
on each node is checked for this:

    add 7, acknowledged      |--|
    last fault healed             x
                                  |<--- settle_s --->|
    last read of n1: [7]                                 |-|     correct
    last read of n2: []                                    |-|   missing-element

If a read misses an element but began before the deadline, the verdict is unknown with the reason
``too-early``.  If a history names no nodes, each process counts as a node.

Elements that no read may ever return are detected as in ``set``: ``duplicate-element``,
``phantom-element``, ``failed-write-visible`` and ``future-read``.

``stats`` contains nodes (the number that were read), elements (the number known), settle_s, missing
(the count for each node), lost_count (elements missing on any node), duplicated_count,
phantom_count and stable_latencies_s.  The last holds quantiles of the time from when an element
became known to the last read that missed it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.examples import Group, examples_of
from splitbrain.checkers.observations import (
    at_least_one,
)
from splitbrain.checkers.result_text import (
    LISTED_MAX,
    anomaly_from_steps,
    counted,
    result,
    show,
    step,
    unknown,
)
from splitbrain.checkers.statement import ran_out_of, summarize
from splitbrain.checkers.verdict import ACKNOWLEDGED, Anomaly, CheckSettings, Result
from splitbrain.checkers.workloads.convergence import FinalReads, healed_ns, nodes_read
from splitbrain.checkers.workloads.set_full import (
    NEVER,
    Read,
    SetFullChecker,
    SetObservations,
    add_outcome,
)
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

_SET_STATS: Final = ("duplicated_count", "phantom_count", "stable_latencies_s")


class ReplicatedSetChecker:
    """At the end, every node has all elements.

    Args:
        settle_s: the number of seconds that an element may take to reach every node.  The option
            ``converge-seconds`` of ``check`` overrides it.
        final: the final reads, if they cannot be derived from nodes and times.
    """

    def __init__(self, *, settle_s: float = 0.0, final: FinalReads | None = None) -> None:
        self.settle_s, self.final = settle_s, final

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        settle_s = float(
            CheckSettings.of(options, converge_seconds=self.settle_s).converge_seconds
        )
        observations = SetObservations(history, budget)
        if not observations.complete:
            return unknown(
                "budget",
                ran_out_of(budget.why()),
                kernel="everywhere",
            )
        reads = observations.reads
        if self.final is None:
            reads = list({r.invoke.node or r.invoke.process: r for r in reads}.values())
        else:
            reads = [read for read in reads if read.invoke.index in self.final.invocations]
        last_reads = {read.invoke.node or read.invoke.process: read for read in reads}
        is_due = self._due_test(history, settle_s)
        # For each known element, its number and the event at which it became known.
        known = {
            freeze(observations.elements[n]): (n, history.at(int(i)))
            for n, i in enumerate(observations.known)
            if i < NEVER
        }
        absent_counts: dict[Any, int] = {}
        nodes_without: dict[int, dict[Any, Read]] = {}
        missing: dict[str, int] = {}
        for read in reads:
            node = read.invoke.node or read.invoke.process
            read_elements = {freeze(element) for element in read.completion.value or ()}
            absent = [entry for element, entry in known.items() if element not in read_elements]
            overdue = [number for number, since in absent if is_due(since, read.invoke)]
            if absent and read is last_reads[node]:
                absent_counts[node] = len(absent)
            if overdue:
                missing[str(node)] = len(overdue)
            for number in overdue:
                nodes_without.setdefault(number, {})[node] = read
        set_result = SetFullChecker().check(history, options, budget)
        # An element that the ``set`` checker considers lost may still arrive before the deadline.
        anomalies = [bad for bad in set_result.anomalies if bad.kind != "lost-element"]
        count = len(nodes_without) + len(anomalies)
        stats = {
            "nodes": len(last_reads),
            "elements": len(known),
            "settle_s": settle_s,
            "missing": missing,
            "lost_count": len(nodes_without),
            **{name: set_result.stats[name] for name in _SET_STATS},
        }
        if not count and absent_counts:
            node, number = next(iter(absent_counts.items()))
            reader = f"on node {node}" if last_reads[node].invoke.node else f"by process {node}"
            text = (
                f"the last read {reader} is missing {number:,} of "
                f"{counted(len(known), 'element')}, but they may still have been in transit"
            )
            return unknown("too-early", text, stats=stats, kernel="everywhere")
        nodes, nodes_text = nodes_read(history, (read.invoke for read in reads))
        observed = [
            at_least_one("elements", len(known), "no element was acknowledged or read"),
            at_least_one("final reads", len(reads), "no node was read"),
            nodes,
        ]
        anomalies += _anomalies(observations, nodes_without)
        more = f"; missing: {', '.join(f'{n} at {node}' for node, n in missing.items())}"
        latencies = set_result.stats["stable_latencies_s"] or {}
        summary = summarize(
            f"{nodes_text} had every element at the end", counted(len(known), "element")
        )
        if known and history[-1].time_ns >= 0:
            summary = summary.with_detail(
                f"elements arrived in {latencies.get('0.5', 0):.3f} s (median) and at "
                f"most {latencies.get('1', 0):.3f} s"
            )
        return result(
            "everywhere",
            anomalies,
            stats,
            replace(summary, has_counts=True),
            more=more if missing else None,
            observations=observed,
        )

    def _due_test(self, history: History, settle_s: float) -> Callable[[Op, Op], bool]:
        """Return a function that decides whether an element is due in a read.

        Its arguments are the event at which the element became known, and the invocation of the
        read.
        """
        if (final := self.final) is not None:
            first_read = min(final.invocations - final.early, default=-1)
            return lambda since, read: (
                final.is_settled(read)
                and since.index < (first_read if since.f == "read" else read.index)
                and (not final.wait_ns or read.time_ns >= since.time_ns + final.wait_ns)
            )
        last_heal_ns, settle_ns = healed_ns(history), round(settle_s * 1e9)
        return lambda since, read: read.time_ns >= max(last_heal_ns, since.time_ns) + settle_ns


def _anomalies(
    observations: SetObservations, nodes_without: Mapping[int, Mapping[Any, Read]]
) -> tuple[Anomaly, ...]:
    """Count the overdue elements, and explain the first ones."""

    def group(number: int) -> Group:
        return "missing-element", add_outcome(observations.attempts[number])

    def explain(number: int) -> Anomaly:
        return _anomaly(observations, number, nodes_without[number])

    return examples_of(sorted(nodes_without), group, explain, LISTED_MAX)


def _anomaly(observations: SetObservations, number: int, nodes: Mapping[Any, Read]) -> Anomaly:
    """Describe an overdue element, naming all nodes that are missing it."""
    reads = list(nodes.values())
    attempt = observations.attempts[number][0]
    ops: list[Op] = [attempt.invoke, *(op for read in reads for op in read)]
    element = show(observations.elements[number])
    added = f"{element} on node {attempt.invoke.node}" if attempt.invoke.node else element
    adder = f"process {attempt.invoke.process}"
    add = step(attempt.invoke, f"{adder} started to add {added}, and a read later returned it")
    if attempt.completion is not None and attempt.acknowledged:
        add = step(
            attempt.completion,
            f"{adder} added {added}, and the add was acknowledged",
            stated_outcome=ACKNOWLEDGED,
        )
        ops.append(attempt.completion)
    singular, plural = ("node", "nodes") if reads[0].invoke.node else ("process", "processes")
    names = f"{plural if len(nodes) > 1 else singular} {', '.join(map(str, nodes))}"
    steps = [
        add,
        step(reads[0].completion, f"{element} was still missing from the last read of {names}"),
    ]
    return anomaly_from_steps(
        "missing-element",
        steps,
        *ops,
        culprit=reads[0].completion.index,
        write_outcome=add_outcome(observations.attempts[number]),
    )


CHECKERS = {"everywhere": ReplicatedSetChecker}
