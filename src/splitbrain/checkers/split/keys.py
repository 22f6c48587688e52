"""Checks registers key by key. A key is retired once a whole block of events has not used it.

A history is linearizable if and only if each key's history is. A key is checked early only if it has
no open operation, because a read may have returned the value of a write that is still open.

A retired key keeps some values in which a linearization can end. Later reads that all return one of
them extend that linearization. Reads of two such values do not, because each needs another order of
the writes. The key is then checked again, as it is after a later write.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Any

from splitbrain.checkers.linearizable.checker import prepared
from splitbrain.checkers.linearizable.longest_order import LinearizableResult
from splitbrain.checkers.linearizable.model import NIL, as_state
from splitbrain.checkers.linearizable.version_order import declared_order
from splitbrain.checkers.observations import at_least_one
from splitbrain.checkers.result_text import counted
from splitbrain.checkers.split.archive import PartState, Retired
from splitbrain.checkers.split.parts import STATES, SplitCheck
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import UNKNOWN, VALID, Result
from splitbrain.history.excerpt import Operation
from splitbrain.history.op import Op

WAITING_MAX = 100_000
"""With more operations on keys that are still in use, all are retired without a check."""
BATCH_OPERATIONS = 10_000


class ByKey(SplitCheck):
    noun = "key"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._waiting: dict[Any, list[Operation]] = {}

    @property
    def oldest_waiting(self) -> Op | None:
        return next((operations[0][0] for operations in self._waiting.values()), None)

    def _advance(self, operations: list[Operation], *, is_last: bool) -> None:
        keys = self._keys(operations)
        key_of_each_type = dict(zip(map(type, keys), keys, strict=True))
        for key in key_of_each_type.values():
            self._archive.require_plain(key)
        waiting = self._waiting
        for key, operation in zip(keys, operations, strict=False):
            if key in waiting:
                waiting[key].append(operation)
            else:
                waiting[key] = [operation]
        in_use = set() if is_last else set(keys)
        self._retire([key for key in waiting if key not in in_use], is_quiet=True)
        if sum(map(len, waiting.values())) > WAITING_MAX:
            self._retire(list(waiting), is_quiet=False)

    def _keys(self, operations: list[Operation]) -> list[Any]:
        """Return the key of each operation, followed by the keys of the open ones."""
        open_keys = (op.key for op in self.sampler.open.values() if op.key is not None)
        return [*[invoke.key for invoke, _ in operations], *open_keys]

    def _retire(self, keys: Sequence[Any], *, is_quiet: bool) -> None:
        raise NotImplementedError

    def _batches(self, parts: Iterator[int]) -> Iterator[tuple[list[int], list[Operation]]]:
        """Load several parts at a time.

        A short remainder joins the last batch. Some models infer the meaning of a file's values,
        such as the owners of locks, and need enough operations to infer the same in every batch.
        """
        numbers: list[int] = []
        batch: list[Operation] = []
        full_parts = full_length = 0  # the size of the full batch that is being held back
        for part, operations in self._unsettled(parts):
            numbers.append(part)
            batch += operations
            if len(batch) - full_length < BATCH_OPERATIONS:
                continue
            if full_parts:
                yield numbers[:full_parts], batch[:full_length]
                del numbers[:full_parts], batch[:full_length]
            full_parts = len(numbers)
            full_length = len(batch)
        if batch:
            yield numbers, batch


class KeyCheck(ByKey):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._model = self._checkers[self._name].model
        self._engines: set[str] = set()
        self._is_observed = not self._options.get("file")

    def _retire(self, keys: Sequence[Any], *, is_quiet: bool) -> None:
        """Move keys to the archive. Only those without an open operation can be checked."""
        archive = self._archive
        groups = {key: self._waiting.pop(key) for key in keys}
        earlier: dict[Any, Retired] = {}
        for key in keys:
            if retired := archive.retired(key):
                earlier[key] = retired
        self._extend(earlier, groups, is_quiet=is_quiet)
        new = {key: group for key, group in groups.items() if key not in earlier}
        endings: Mapping[Any, tuple[str, Sequence[Any]]] = {}
        if new and is_quiet and not self._has_enough:
            endings = self._check(list(chain(*new.values())), final_states=True).endings
        for key, group in new.items():
            verdict, states = endings.get(key, (UNKNOWN, ()))
            part = archive.add_part(STATES[verdict])
            archive.add_operations(part, group)
            values = (None if state is NIL else state for state in states)
            # The archive stores JSON, from which other types may not return unchanged.
            may_hold = [value for value in values if value is None or type(value) in (int, str)]
            archive.retire(key, part, may_hold)
        self._note_accesses(list(chain(*groups.values())))

    def _extend(
        self,
        earlier: Mapping[Any, Retired],
        groups: Mapping[Any, list[Operation]],
        *,
        is_quiet: bool,
    ) -> None:
        """Add operations to retired keys. They stay valid if all read one value that they may hold."""
        candidates: list[Operation] = []
        for key, retired in earlier.items():
            if retired.may_hold:
                candidates += groups[key]
        history = self._history(candidates)
        # This validates the operations, which may never reach the checker.
        prepared(history, self._model, None, is_file=bool(self._options.get("file")))
        may_accept = is_quiet and declared_order(history) is None
        for key, (part, may_hold) in earlier.items():
            self._archive.add_operations(part, groups[key])
            if may_hold:
                actions = {self._model.action(*operation) for operation in groups[key]} - {None}
                if may_accept:
                    may_hold = [
                        value for value in may_hold if actions <= {("read", as_state(value))}
                    ]
                else:
                    may_hold = []
                if may_hold and actions:
                    self._is_observed = True
                self._archive.retire(key, part, may_hold)
            if not may_hold:
                self._archive.reopen(part)

    def _check(self, operations: list[Operation], **options: Any) -> LinearizableResult:
        result = super()._check(operations, **options)
        assert isinstance(result, LinearizableResult)
        self._engines.update(result.stats["engines"])
        if result.stats.get("operations"):
            self._is_observed = True
        return result

    def _check_again(self) -> None:
        parts = map(self._archive.parts_in, (PartState.INVALID, PartState.UNCHECKED))
        for _, batch in self._batches(chain(*parts)):
            self._report(self._name, self._check(batch), batch)

    def _valid(self) -> Mapping[str, Result]:
        keys = self._archive.parts
        unobserved = f"no successful operation observed the state of the {self._model.name}"
        result = Result.of(
            VALID,
            summarize(
                "the history is linearizable",
                f"{counted(keys, 'key')}, each checked separately",
            ),
            stats={"keys": keys},
            kernel="+".join(sorted(self._engines)) or None,
            assumed=self._assumed,
            observations=(
                at_least_one("observations", int(self._is_observed), unobserved),
                self._archive.keys_read(),
            ),
        )
        return {self._name: result}
