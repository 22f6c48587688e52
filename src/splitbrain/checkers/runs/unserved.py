"""The workers that had no successful operation in the final phase of a run, and their errors.

A worker that used to succeed shows that the system did not recover. One that never worked shows
nothing about recovery, because its client or its node may simply be misconfigured.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.runs.unhandled import MISTAKE
from splitbrain.history.op import NEMESIS, Op

_VARIABLE_PARTS = re.compile(r"'[^']*'|\"[^\"]*\"|\d+")
"""The parts of a message that can differ between occurrences of the same error."""


class Unserved(msgspec.Struct, frozen=True):
    """The workers without a success in the final phase.

    Attributes:
        stuck: the workers that may have worked earlier, each with its failures in the final phase.
        never: the workers that never worked, each with all of its failures.
        nodes: the nodes of the workers in ``never`` that served no other worker either.
    """

    stuck: Mapping[int, Sequence[Op]] = {}
    never: Mapping[int, Sequence[Op]] = {}
    nodes: Sequence[str] = ()


def unserved_workers(
    ops: Iterable[Op],
    concurrency: int,
    answers: Collection[str],
    workers: Iterable[int] | None = None,
) -> Unserved:
    """Classify the ``workers`` (by default, all) that had no success in the final phase.

    A fault can begin before a worker's first operation. A worker without any response therefore
    counts as never having worked only if it already failed before the first fault, or if no client
    of its node got a response.

    Args:
        answers: the error codes that count as regular responses.
    """
    failures: dict[int, list[Op]] = defaultdict(list)
    recovered = set[int]()
    answered = set[int]()
    failed_early = set[int]()
    answering_nodes: set[str | None] = set()
    final_ns = None
    has_fault = False
    for op in ops:
        worker = op.process % concurrency
        if op.process == NEMESIS:
            has_fault |= op.f.startswith("start-")
            if op.f == "phase" and value_of(op).get("phase") == "final":
                final_ns = op.time_ns
        elif op.type != "invoke":
            if op.type == "ok" or (op.error or "").partition(":")[0] in answers:
                answered.add(worker)
                answering_nodes.add(op.node)
            elif not has_fault:
                failed_early.add(worker)
            if op.type != "ok":
                failures[worker].append(op)
            elif final_ns is not None:
                recovered.add(worker)
    if final_ns is None:
        return Unserved()
    stuck = {}
    never = {}
    candidates = range(concurrency) if workers is None else workers
    for worker in sorted(set(candidates) - recovered):
        own_failures = failures[worker]
        is_node_silent = own_failures and own_failures[0].node not in answering_nodes
        if worker not in answered and (worker in failed_early or is_node_silent):
            never[worker] = own_failures
        else:
            stuck[worker] = [op for op in own_failures if op.time_ns >= final_ns]
    nodes = {own_failures[0].node for own_failures in never.values()} - answering_nodes
    return Unserved(stuck, never, sorted(filter(None, nodes)))


def most_frequent_error(ops: Iterable[Op], noun: str = "errors") -> str:
    """Describe the most frequent error, or return ""."""
    errors = [str((op.ext or {}).get(MISTAKE) or op.error) for op in ops if op.error]
    if not errors:
        return ""
    kinds = [_VARIABLE_PARTS.sub("", error) for error in errors]
    ((kind, count),) = Counter(kinds).most_common(1)
    return f"{count} of {len(errors)} {noun} were {errors[kinds.index(kind)]}"
