"""Accounts for the fields of a history file that neither its reader nor its model uses.

Each such field is counted in the result's ``unused_fields``. It is an error if it might stand for a
standard field that is missing (see ``history.stand_ins``), and so is a write without a value.

Ignoring such a field would check a different history from the one that was recorded. For example,
an overlooked key would merge all registers into one, and make a correct system appear invalid.
"""

from __future__ import annotations

import os
import shlex
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from splitbrain.checkers.file_models.base import FileModel
from splitbrain.checkers.linearizable.objects import locks
from splitbrain.checkers.linearizable.sequential_object import SequentialObject, custom_classes
from splitbrain.checkers.linearizable.version_order import ORDER
from splitbrain.checkers.undecodable import UNDECODABLE
from splitbrain.checkers.verdict import VALID, Observation, Result
from splitbrain.errors import MalformedFile, RequestError
from splitbrain.history.contradictions import Contradiction
from splitbrain.history.field_tally import FieldTally
from splitbrain.history.file_events import Remarks
from splitbrain.history.formats import JEPSEN, OPERATIONS
from splitbrain.history.missing_values import find_missing_values
from splitbrain.history.op import Op
from splitbrain.history.stand_ins import (
    StandIn,
    absences,
    argument_field,
    describes_earlier_attempts,
    possible_keys,
    stand_ins,
)
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.checking.evaluation import applicable_options, make_checker
from splitbrain.runner.checking.options import CheckOptions
from splitbrain.runner.checking.readings import AlternativeReading, with_options

UNUSED_FIELDS: Final = "unused_fields"
_READER_FIELDS: Final = ("process", "independent", UNDECODABLE)
"""The entries of ``ext`` that readers create, or that are read for every model."""
_NAMES_MAX: Final = 100
_STAND_INS_MAX: Final = 4


class _ModelFields(msgspec.Struct, frozen=True, kw_only=True):
    """What a model reads besides the standard fields.

    Attributes:
        has_keys: whether each key is a separate object.
        is_custom: whether the model comes from a plugin.
        sees_events: whether custom code receives whole events, and may therefore read any field.
    """

    used: tuple[str, ...] = ()
    members: dict[str, tuple[str, ...]] = {}
    has_keys: bool = True
    is_custom: bool = False
    sees_events: bool = False


def _fields_of(name: str, options: CheckOptions, catalog: Catalog) -> _ModelFields:
    checker: object = None
    with suppress(RequestError):  # the check itself reports it
        given = applicable_options(catalog, name, options.model_options())
        checker = make_checker(catalog, name, given)
    if checker is None or custom_classes(type(checker)):
        return _ModelFields(is_custom=True, sees_events=True)
    if isinstance(checker, FileModel):
        return _ModelFields(
            used=checker.extra_fields, members=checker.value_members, has_keys=checker.has_keys
        )
    model = getattr(checker, "model", None)
    if not hasattr(model, "step"):  # transactions name their keys in their values
        return _ModelFields(has_keys=False)
    model = getattr(model, "inner", model)
    used = [ORDER, *filter(None, [options.order, getattr(model, "ordered_by", None)])]
    members: dict[str, tuple[str, ...]] = {}
    if isinstance(model, locks.Mutex):
        members = dict.fromkeys(model.functions, locks.FIELDS)
        used += [*locks.FIELDS, "debug"]
    elif not isinstance(model, SequentialObject):
        used += ["observed", "mismatch"]
    custom = custom_classes(type(model))
    return _ModelFields(
        used=tuple(used),
        members={} if custom else members,
        is_custom=bool(custom),
        sees_events=any(vars(base).keys() & {"action", "split"} for base in custom),
    )


class FieldAudit:
    """Collects the fields of a history's events, which may arrive in blocks.

    Args:
        file: the file that the events come from, or None for events in memory.
        used: the fields that the file's reader created.
    """

    def __init__(
        self,
        file: str | os.PathLike[str] | None,
        format_: str,
        model: str,
        options: CheckOptions,
        catalog: Catalog,
        used: Sequence[str] = (),
    ) -> None:
        self._file = file
        self._format = format_
        self._fields = options.fields
        self._model = _fields_of(model, options, catalog)
        used = (*used, *_READER_FIELDS, *self._model.used, *self._fields.ignored)
        self._tally = FieldTally(used, self._model.members)
        self._assumed: tuple[str, ...] | None = None
        self._outcomes: list[StandIn] = []

    @property
    def has_keys(self) -> bool:
        return self._model.has_keys

    @property
    def unused(self) -> list[str]:
        """The fields that the model certainly does not read."""
        counts = self._tally.counts.most_common(_NAMES_MAX)
        return [] if self._model.sees_events else [name for name, _ in counts]

    def add(self, ops: Iterable[Op]) -> None:
        """Count the fields of the next events. ``ops`` is iterated several times."""
        self._tally.add(ops)

    def reject_stand_ins(self) -> None:
        """Raise the errors that do not depend on the verdict, once all events have been added.

        Raises:
            Contradiction, MalformedFile: a write has no value, or a field might be a stand-in.
        """
        if self._assumed is not None:
            return
        model = self._model
        if model.sees_events:
            self._assumed = ()
            return
        candidates = stand_ins(self._tally, has_keys=model.has_keys, is_custom=model.is_custom)
        if not any(stand_in.option.startswith("value=") for stand_in in candidates):
            self._assumed = self._require_values()
        if self._format == OPERATIONS:
            _reject(candidates)
            return
        candidates = [
            stand_in
            for stand_in in candidates
            if not (stand_in.is_outcome and describes_earlier_attempts(stand_in.path))
        ]
        if not all(stand_in.is_outcome for stand_in in candidates):
            _reject(candidates)
        if "observed" in model.used and self._format not in JEPSEN:
            candidates += absences(self._tally, self._fields.words.get("error", {}))
        self._outcomes = candidates

    def outcome_readings(self) -> Iterator[AlternativeReading]:
        """Yield the readings in which unused fields override the types of completions."""
        if not self._outcomes:
            return
        op = self._outcomes[0].op
        problem = _refusal(self._outcomes)
        options = _options(self._outcomes)
        yield with_options(op, problem, options)
        as_errors = [option.replace("output=cas:", "outcome=cas:") for option in options]
        if as_errors != options:
            yield with_options(op, problem, as_errors)

    def reject_outcomes(self) -> None:
        """Raise the error of ``outcome_readings``, for a history that cannot be checked again."""
        _reject(self._outcomes)

    def conclude(self, result: Result, remarks: Remarks | None = None) -> Result:
        """Return the result with the unused fields, and with the remarks of the file's reader.

        Raises:
            Contradiction, MalformedFile: a write has no value, or a field might be a stand-in.
        """
        self.reject_stand_ins()
        if self._model.has_keys and not self._model.sees_events:
            is_valid = result.verdict == VALID
            has_events = self._format != OPERATIONS
            _reject(list(possible_keys(self._tally, is_valid=is_valid, has_events=has_events)))
        remarks = remarks or Remarks()
        counts = self._tally.counts + Counter(remarks.unused)
        unused = {
            name: count
            for name, count in counts.most_common(_NAMES_MAX)
            if name not in self._fields.ignored and name not in remarks.used
        }
        assumed = (*result.assumed, *remarks.assumed, *(self._assumed or ()))
        if unused and self._model.sees_events:
            assumed += ("the custom model reads any of the unused fields that matter",)
        skipped = [
            Observation(
                subject=text, expected=n, observed=0, problem=f"{n:,} {text}", reason=None
            )
            for text, n in remarks.skipped.items()
        ]
        return msgspec.structs.replace(
            result,
            stats={**result.stats, UNUSED_FIELDS: unused} if unused else result.stats,
            assumed=assumed,
            observations=(*result.observations, *skipped),
        )

    def _require_values(self) -> tuple[str, ...]:
        """Reject a write without a value field. Return an assumption if splitbrain omitted some."""
        tally, is_custom = self._tally, self._model.is_custom
        if tally.omitted is not None and not is_custom:
            raise Contradiction(tally.omitted, _no_value(tally, tally.omitted.f))
        if not tally.valueless or self._file is None or self._format != "jsonl":
            return ()
        nils = 0
        for entry in find_missing_values(self._file, self._fields):
            if is_custom and not entry.others_have_values:  # its add may take no argument
                continue
            if not (entry.is_own_format and entry.others_have_values):
                place = f"operation {entry.position + 1}: " if entry.line is None else ""
                raise MalformedFile(self._file, entry.line, place + _no_value(tally, entry.f))
            nils += entry.count
        if not nils:
            return ()
        return (
            f"the writes without a value ({nils:,}) wrote nil, which splitbrain's files omit",
        )


def _no_value(tally: FieldTally, f: str) -> str:
    path = argument_field(tally, f)
    if path is None:
        return f"this {f} has no value. Add the field value, and set it to null if it is nil"
    option = shlex.quote(f"value={path}")
    return f'this {f} has no value. If it is in the field "{path}", add --field {option}'


def _reject(candidates: Sequence[StandIn]) -> None:
    if candidates:
        raise Contradiction(candidates[0].op, _refusal(candidates))


def _options(candidates: Sequence[StandIn]) -> list[str]:
    return [
        *dict.fromkeys(
            text
            for stand_in in candidates
            for text in (stand_in.option, *stand_in.other_options)
        )
    ]


def _refusal(candidates: Sequence[StandIn]) -> str:
    candidates = candidates[:_STAND_INS_MAX]
    problems = candidates[0].problem
    mapped = " ".join(f"--field {shlex.quote(option)}" for option in _options(candidates))
    if candidates[0].option.startswith("output=cas:"):
        failure = shlex.quote(f"outcome={candidates[0].path}")
        mapped += (
            f". If false means an error and not another value, add --field {failure} instead"
        )
    paths = ",".join(stand_in.path for stand_in in candidates)
    if len(candidates) == 1:
        subject, pronoun = "this field", "it is"
    else:
        subject, pronoun = "these fields", "they are"
        others = ", ".join(f'"{stand_in.path}"' for stand_in in candidates[1:])
        problems += f". A standard field may also be in {others}"
    return (
        f"{problems}. To use {subject}, add {mapped}. If {pronoun} harmless, add --field "
        f"{shlex.quote(f'ignore={paths}')}"
    )
