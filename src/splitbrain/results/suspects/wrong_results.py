"""Decides whether the wrong results of one kind came from a single node.

A node may forward a request to the leader, so one wrong result does not identify a node. If the
whole cluster is wrong, however, the wrong results are spread over the nodes as the traffic is.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import islice
from math import prod
from typing import Final

from splitbrain.checkers.verdict import Anomaly
from splitbrain.checkers.watch.feed import WATCH_FUNCTIONS
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.bands import Application
from splitbrain.results.suspects.symptoms import step_events, wrong_result

_CHANCE_MAX: Final = 0.02
"""The probability up to which it is not a coincidence that all results came through one node."""
_NEIGHBORS: Final = 10
"""The number of results before and after a wrong one that show how the traffic was spread."""


def results_of_one_node(
    anomalies: Sequence[Anomaly], history: Sequence[Op], nodes: Sequence[str]
) -> list[Op]:
    """Return the distinct wrong results in order, if one node alone returned them, or else []."""
    results = [wrong_result(anomaly, history) for anomaly in anomalies]
    wrong = sorted({op.index: op for op in results if op}.values(), key=lambda op: op.index)
    if len({op.node for op in wrong}) != 1 or wrong[0].node not in nodes or len(wrong) < 2:
        return []
    # If the results always contradict those of one other node, that node may be the wrong one.
    involved = ({op.node for op in step_events(anomaly, history)} for anomaly in anomalies)
    if set(nodes).intersection(*involved) - {wrong[0].node}:
        return []
    # The first wrong result only selects the node.
    shares = (max(_share(op, history), 1 / len(nodes)) for op in wrong[1:])
    return wrong if prod(shares) <= _CHANCE_MAX else []


def _share(wrong: Op, history: Sequence[Op]) -> float:
    """Return the share of its node in the similar results just before or after a wrong one."""
    position = bisect_left(history, wrong.index, key=lambda op: op.index)
    nodes: list[str | None] = []
    for positions in (range(position - 1, -1, -1), range(position + 1, len(history))):
        ops = (history[each] for each in positions)
        similar = (op.node for op in ops if (op.type, op.f) == (wrong.type, wrong.f))
        nodes += islice(similar, _NEIGHBORS)
    return nodes.count(wrong.node) / len(nodes) if nodes else 1.0


def clients_fail_over(history: Sequence[Op], bands: Sequence[Application]) -> bool:
    """Whether a node's clients succeeded while it was down, so that they use other nodes."""
    outages = {b.ops[-1]: b for b in bands if b.is_crash or b.fault == "pause"}
    down: Sequence[str] = ()
    callers: set[int] = set()
    for op in history:
        if op.index in outages:
            down, callers = outages[op.index].targets, set()
        elif op.process == NEMESIS and op.f.startswith(("stop-", "heal-")):
            down, callers = (), set()
        elif op.type == "invoke" and op.node in down and op.f not in WATCH_FUNCTIONS:
            callers.add(op.process)
        elif op.process in callers:
            if op.type == "ok":
                return True
            callers.remove(op.process)
    return False
