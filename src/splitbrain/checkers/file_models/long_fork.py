"""The ``long-fork`` model for history files.

Jepsen records transactions. The keys that one transaction reads form a group:

    {:type :ok, :f :write, :value [[:w 5 1]]}
    {:type :ok, :f :read, :value [[:r 5 1] [:r 4 nil]]}

A run records the group as the operation's key. The value of a write is the number of the member,
and the value of a read is [[member, value] ...].
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from splitbrain.checkers.file_models.base import (
    Context,
    FileModel,
    bad_value,
    is_name,
    is_pair,
    require_no_argument,
    require_no_result,
)
from splitbrain.checkers.isolation.levels import allows
from splitbrain.checkers.result_text import excerpt
from splitbrain.checkers.verdict import Result
from splitbrain.checkers.workloads.final_reads import with_keys_read
from splitbrain.checkers.workloads.long_fork import LongForkChecker, written
from splitbrain.errors import BadOperation
from splitbrain.history.contradictions import with_replaced
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op


class LongFork(FileModel):
    """No two reads observe two writes in opposite orders.

    Args:
        group_size: the number of keys in each read; inferred if None.
        level: the isolation level, which may allow long forks.
    """

    noun = "long-fork"
    functions = ("read", "write", "txn")
    has_keys = False
    has_structured_values = True
    handles_keys = True

    def __init__(self, group_size: int | None = None, level: str | None = None) -> None:
        self._group_size = group_size
        self._allows_forks = allows(level, "long-fork")

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if _is_transaction(invoke, ok):
            _validate_transaction(invoke, ok)
        elif invoke.f == "write" and is_name(invoke.value):
            require_no_result(invoke, ok)
        elif invoke.f == "read":
            require_no_argument(invoke, ok)
            if ok is not None and not _are_distinct_pairs(ok.value):
                raise bad_value(
                    ok, "[[:r key value] ...] or [[key value] ...] with distinct keys"
                )
        else:
            raise bad_value(
                invoke, "either one write, [[:w key value]], or only reads, [[:r key nil] ...]"
            )

    def _check(self, history: History, context: Context) -> Result:
        operations = [
            (*_in_run_form(invoke, end), invoke, end) for invoke, end in history.invocations()
        ]
        reads = [
            (op.key, value, end) for f, value, op, end in operations if f == "read" and end
        ]
        groups = self._groups(reads, context)
        changed: dict[int, Op] = {}
        values: dict[Any, Any] = {}
        for f, value, invoke, end in operations:
            if f == "write":
                member, new_value = written(value)
                name = (freeze(invoke.key), member)
                if values.setdefault(name, freeze(new_value)) != freeze(new_value):
                    raise BadOperation(
                        invoke,
                        f"key {excerpt(member)} is written with two different values, but "
                        "long-fork requires one value per key. Use --txn rw-register instead",
                    )
            elif value is not None:
                name = (freeze(invoke.key), value[0][0])
            else:
                name = (freeze(invoke.key), None)
            key = groups.get(name, name[0])
            for op in (invoke, end) if end else (invoke,):
                changed[op.index] = msgspec.structs.replace(op, f=f, key=key, value=value)
        checker = LongForkChecker(lawful=self._allows_forks)
        history = with_replaced(history, changed)
        return with_keys_read(checker.check(history, {}, context.budget), history)

    def _groups(self, reads: Sequence[tuple[Any, Any, Op]], context: Context) -> dict[Any, Any]:
        """Return the group name of each key that was read."""
        members_of: dict[Any, frozenset[Any]] = {}
        groups: dict[Any, Any] = {}
        for key, pairs, end in reads:
            if pairs is None:
                continue
            members = frozenset(member for member, _ in pairs)
            if self._group_size is not None and len(members) != self._group_size:
                raise bad_value(end, f"{self._group_size} keys, as specified by --group-size")
            for member in members:
                if members_of.setdefault((freeze(key), member), members) != members:
                    raise bad_value(
                        end,
                        f"the same keys as the earlier reads of key {excerpt(member)}, because "
                        "a key must always be read with the same group of keys",
                    )
        keys_with_groups = {(key, members) for (key, _), members in members_of.items()}
        is_key_per_group = len({key for key, _ in keys_with_groups}) == len(keys_with_groups)
        for (key, member), members in members_of.items():
            first = min(members, key=lambda name: (isinstance(name, str), name))
            groups[key, member] = (
                first if key is None else key if is_key_per_group else (key, first)
            )
        if self._group_size is None and keys_with_groups:
            sizes = " or ".join(map(str, sorted({len(keys) for _, keys in keys_with_groups})))
            context.notes.append(
                f"inferred groups of {sizes} keys from the reads; use --group-size to "
                "require a size"
            )
        return groups


def _are_distinct_pairs(value: Any) -> bool:
    return (
        isinstance(value, list)
        and all(is_pair(pair) and is_name(pair[0]) for pair in value)
        and 0 < len(value) == len({pair[0] for pair in value})
    )


def _micros(value: Any, kind: str) -> list[list[Any]] | None:
    """Return the [key, value] pair of each micro-operation.

    Return None unless all micro-operations are of the given kind and have distinct keys.
    """
    if not isinstance(value, list) or not all(
        isinstance(m, list) and m[:1] == [kind] for m in value
    ):
        return None
    pairs = [micro[1:] for micro in value]
    return pairs if _are_distinct_pairs(pairs) else None


def _is_transaction(invoke: Op, ok: Op | None) -> bool:
    value = ok.value if invoke.value is None and ok is not None else invoke.value
    return isinstance(value, list) and any(isinstance(m, list) and len(m) == 3 for m in value)


def _validate_transaction(invoke: Op, ok: Op | None) -> None:
    writes = _micros(invoke.value, "w")
    if writes is not None and invoke.f != "read":
        if len(writes) > 1 or writes[0][1] is None:
            raise bad_value(invoke, "exactly one write, whose value must not be nil")
        require_no_result(invoke, ok)
        return
    requests = _micros(invoke.value, "r")
    if invoke.f == "write" or (requests is None and invoke.value is not None):
        raise bad_value(
            invoke, "either one write, [[:w key value]], or only reads of distinct keys"
        )
    if ok is not None:
        results = _micros(ok.value, "r")
        if results is None or (requests and dict(requests).keys() != dict(results).keys()):
            raise bad_value(
                ok,
                "one result of the form [:r key value] for each key that the invocation reads",
            )


def _in_run_form(invoke: Op, end: Op | None) -> tuple[str, Any]:
    """Return the function name, and a write's argument or a read's result (None if unknown)."""
    ok = end if end is not None and end.type == "ok" else None
    if not _is_transaction(invoke, ok):
        return invoke.f, invoke.value if invoke.f == "write" else ok and ok.value
    writes = _micros(invoke.value, "w")
    return ("write", writes[0]) if writes else ("read", ok and _micros(ok.value, "r"))


FILE_MODELS = {"long-fork": LongFork}
