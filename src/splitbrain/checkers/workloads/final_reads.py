"""Counts the keys that were read after their last write, because only such a read reveals a loss.

The workload's own checkers decide whether those reads returned the right values.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, Literal

from msgspec.structs import replace

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import all_nodes, all_of, at_least_one, require_observed
from splitbrain.checkers.result_text import counted, show
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import ROUTINE, Statement
from splitbrain.checkers.verdict import VALID, Observation, Result
from splitbrain.history.excerpt import Operation
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

FINAL_READS: Final = "final-reads"
"""The name of the checker in a run's result, and of its counts in the history's end marker."""
OTHER_PARTS: Final = "other-parts"
"""The option that a part of a long history is checked with. See ``durability.OtherParts``."""

FinalReadScope = Literal["", "any-node", "every-node"]

_READS: Final = frozenset({"read", "get", "drain", "list"})
_NO_WRITES: Final = frozenset(
    {"read-at", "poll", "timestamp", "dump", "replicas", "restart", "scan", "lock", "compare"}
    | {"head", "grant-short", "renew-short"}
)


class LastAccesses:
    """The last acknowledged write of each key, and its last successful read on each node.

    Attributes:
        written: the index of that write's completion, by key.
        read: the index of that read's invocation, by key and node.
    """

    def __init__(
        self, history: History | list[Operation], *, transactions: bool = False
    ) -> None:
        self.written: dict[Any, int] = {}
        self.read: dict[Any, dict[str | None, int]] = {}
        self.reads = 0
        operations = history if isinstance(history, list) else history.invocations()
        for invoke, end in operations:
            if end is None or end.type != "ok" or invoke.f in _NO_WRITES:
                continue
            if transactions or invoke.f == "txn":
                self._add_steps(invoke, end)
            else:
                self._add(invoke.key, invoke.f in _READS, invoke, end)

    def _add_steps(self, invoke: Op, end: Op) -> None:
        for kind, key, _ in _steps(end.value or invoke.value):
            if kind in _NO_WRITES:
                continue
            if kind in ("select", "insert", "update", "delete") and isinstance(key, list):
                if kind == "select" and key[1:] != ["all"]:
                    self.reads += 1
                    continue  # its condition may exclude a lost row
                key = key[0]  # rows are read by group
            if invoke.key is not None:
                key = [invoke.key, key]
            self._add(key, kind in ("r", "select"), invoke, end)

    def _add(self, key: Any, is_read: bool, invoke: Op, end: Op) -> None:
        if type(key) is not int:
            key = freeze(key)
        if is_read:
            self.reads += 1
            reads = self.read.get(key)
            if reads is None:
                reads = self.read[key] = {}
            if reads.get(invoke.node, -1) < invoke.index:
                reads[invoke.node] = invoke.index
        elif self.written.get(key, -1) < end.index:
            self.written[key] = end.index

    def final_readers(self, after: int = -1) -> dict[Any, set[str | None]]:
        """Return the nodes that read each written key after its last write and event ``after``."""
        return {
            key: {
                node
                for node, index in self.read.get(key, {}).items()
                if index > max(written, after)
            }
            for key, written in self.written.items()
        }


def _steps(value: Any) -> Iterable[Any]:
    if not isinstance(value, list | tuple):
        return ()
    return (step for step in value if isinstance(step, list | tuple) and len(step) == 3)


def keys_read(is_read: Mapping[Any, object], reason: str | None = None) -> Observation:
    """Return the observation of the written keys, given whether each had a final read."""
    unread = [key for key, read in is_read.items() if not read]
    return unread_keys(len(is_read), len(unread), next(iter(unread), None), reason)


def unread_keys(written: int, unread: int, first: Any, reason: str | None) -> Observation:
    example = "" if first is None else f" (such as key {show(first)})"
    problem = f"had no final read{example}, so a lost write could go unnoticed"
    return all_of("written keys", written, unread, problem, reason)


def with_keys_read(result: Result, history: History) -> Result:
    """Make the verdict on a file state the writes that no read followed, or that none succeeded."""
    readers = LastAccesses(history).final_readers()
    written = at_least_one("acknowledged writes", len(readers), "no write was acknowledged")
    return require_observed(result, keys_read(readers), replace(written, reason=None))


def keys_read_by(parts: Mapping[Any, History], reads: Collection[str]) -> Observation:
    """Return ``keys_read`` for a history that is split by key. Only each part's end is visited."""
    is_read = {}
    for key, part in parts.items():
        readers = set()
        has_read = False
        # Going backward, a read counts if its invocation is reached before a write's completion.
        for op in reversed(part):
            if op.type == "invoke":
                has_read |= op.process in readers
            elif op.type == "ok" and (op.f in reads or op.f in _READS or _only_reads(op)):
                readers.add(op.process)
            elif op.type == "ok" and op.f not in _NO_WRITES:
                is_read[key] = has_read
                break
    return keys_read(is_read)


def _only_reads(op: Op) -> bool:
    return op.f == "txn" and all(kind in ("r", "read") for kind, _, _ in _steps(op.value))


@declare_scope("key")
class FinalReadsChecker:
    """A run read every written key after the last fault and the key's last write.

    Args:
        scope: the workload's ``final_reads``. If it is empty, only the harness's own counts of the
            final operations are used.
        nodes: the nodes of the run.
    """

    def __init__(self, scope: FinalReadScope, nodes: Collection[str]) -> None:
        self._scope = scope
        self._nodes = nodes

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        phases = {
            value_of(op).get("phase"): op for op in history.nemesis_ops() if op.f == "phase"
        }
        if not self._scope:
            counts = value_of(phases["end"]).get(FINAL_READS) if "end" in phases else None
            result = Result(
                verdict=VALID, summary="the final operations ran", statement=ROUTINE
            )
            if not counts:
                return result
            return require_observed(result, *_operations(**counts))
        after = phases["final"].index if "final" in phases else -1
        readers = LastAccesses(history).final_readers(after)
        observations = [keys_read(readers, "unread")]
        nodes = None
        if self._scope == "every-node":
            used = {invoke.node for invoke, _ in history.invocations()}
            if OTHER_PARTS in options:
                used.update(options[OTHER_PARTS].nodes)
            unread = used - used.intersection(*readers.values())
            names = ", ".join(sorted(map(str, unread)))
            problem = f"did not serve a final read of every key ({names})"
            unused = max(0, len(self._nodes) - len(used))
            observations += [
                all_nodes("nodes with clients", len(used), len(unread), problem, "unread"),
                all_nodes(
                    "nodes", len(self._nodes), unused, "had no client, and were never read"
                ),
            ]
            nodes = len(used)
        return require_observed(coverage_result(len(readers), nodes), *observations)


def coverage_result(keys: int, nodes: int | None = None) -> Result:
    """Return the result of final reads that covered every key, on ``nodes`` nodes if specified."""
    headline = f"the final reads covered {counted(keys, 'written key')}"
    if nodes is not None:
        headline += f" on {counted(nodes, 'node')}"
    return Result.of(VALID, Statement(headline=headline, is_routine=True, has_counts=True))


def _operations(attempted: int, failed: int, stopped: bool) -> list[Observation]:
    # A generator may repeat its reads forever, so being stopped is not a failure in itself.
    problem = "was stopped before its end, because it made no progress"
    return [
        all_of("final operations", attempted, failed, "never succeeded", "unread"),
        Observation(
            subject="finished final generators",
            expected=1,
            observed=int(not stopped),
            problem=f"the final generator {problem}" if stopped else "",
            reason=None if attempted else "unread",
            statement=Statement() if stopped else None,  # keeps the reason's advice
        ),
    ]


@declare_scope("excerpt", prefixes=True)
class Skipped:
    """Takes the place of a check that cannot run, so that the verdict states it.

    The arguments are those of ``Observation``.
    """

    def __init__(self, problem: str, reason: str | None = None) -> None:
        self._problem = problem
        self._reason = reason

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        skipped = Observation(
            subject="written keys",
            expected=len(LastAccesses(history).written),
            observed=0,
            problem=self._problem,
            reason=self._reason,
        )
        return Result(verdict=VALID, summary="", observations=(skipped,))
