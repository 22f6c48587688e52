"""Accounts for the fields of a history file that neither its reader nor its model uses.

Each such field is counted in the result's ``unused_fields``, and ``understood`` shows how the
operations were read. A field that could fill an empty role (see ``history.field_roles``) is an
error, either at once or if the verdict depends on it (see ``readings``).

Ignoring such a field would check a different history from the one that was recorded. For example,
an overlooked key would merge all registers into one, and make a correct system appear invalid.
"""

from __future__ import annotations

import os
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import Final

import msgspec

from splitbrain.checkers.file_models.base import FileModel
from splitbrain.checkers.linearizable.objects import locks
from splitbrain.checkers.linearizable.sequential_object import (
    SequentialObject,
    applies_mismatches,
    custom_classes,
)
from splitbrain.checkers.linearizable.version_order import ORDER
from splitbrain.checkers.restating import with_notes
from splitbrain.checkers.result_text import excerpt, name_list
from splitbrain.checkers.runs.undecodable import UNDECODABLE
from splitbrain.checkers.statement import Note
from splitbrain.checkers.verdict import UNKNOWN, VALID, Observation, Result
from splitbrain.errors import MalformedFile, RequestError
from splitbrain.history.conditions import REPLIES, VERSIONED_KV
from splitbrain.history.contradictions import Contradiction
from splitbrain.history.failed_cas import UncheckedFailures
from splitbrain.history.field_map import MISMATCH
from splitbrain.history.field_roles import (
    FEW_VALUES,
    Reading,
    Roles,
    lacks_argument,
    rejection,
)
from splitbrain.history.field_sample import Call, FieldSample, flattened
from splitbrain.history.file_events import Remarks
from splitbrain.history.formats import JEPSEN, OPERATIONS
from splitbrain.history.functions import READS, WITH_ARGUMENT, WITHOUT_VALUE
from splitbrain.history.history import History
from splitbrain.history.missing_keys import MissingKeys
from splitbrain.history.missing_values import find_missing_values
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.text import shorten
from splitbrain.results.verdict_text.lines import KEY_MAX
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.checking.evaluation import applicable_options, make_checker
from splitbrain.runner.checking.options import CheckOptions

UNUSED_FIELDS: Final = "unused_fields"
_READER_FIELDS: Final = ("process", "independent", UNDECODABLE)
"""The entries of ``ext`` that readers create, or that are read for every model."""
_OBSERVED: Final = ("fail", "observed")
_MISMATCH: Final = ("fail", MISMATCH)
_NAMES_MAX: Final = 100
_KINDS_MAX: Final = 24


class _ModelFields(msgspec.Struct, frozen=True, kw_only=True):
    """What a model reads besides the standard fields.

    Attributes:
        has_keys: whether each key is a separate object.
        validates_keys: whether the model's own code decides which operations need a key.
        conditional: the functions that write only if a condition holds, unless custom code reads
            their failures.
        is_custom: whether the model comes from a plugin.
        sees_events: whether custom code receives whole events, and may therefore read any field.
    """

    used: tuple[str | tuple[str, str], ...] = ()
    members: dict[str, tuple[str, ...]] = {}
    has_keys: bool = True
    validates_keys: bool = False
    conditional: tuple[str, ...] = ("cas",)
    is_custom: bool = False
    sees_events: bool = False


def _fields_of(name: str, options: CheckOptions, catalog: Catalog) -> _ModelFields:
    checker: object = None
    with suppress(RequestError):  # the check itself reports it
        given = applicable_options(catalog, name, options.model_options())
        checker = make_checker(catalog, name, given)
    if checker is None or custom_classes(type(checker)):
        return _ModelFields(
            validates_keys=True, conditional=(), is_custom=True, sees_events=True
        )
    if isinstance(checker, FileModel):
        return _ModelFields(
            used=checker.extra_fields,
            members=checker.value_members,
            has_keys=checker.has_keys,
            validates_keys=checker.validates_keys,
        )
    model = getattr(checker, "model", None)
    if not hasattr(model, "step"):  # transactions name their keys in their values
        return _ModelFields(has_keys=False)
    model = getattr(model, "inner", model)
    used: list[str | tuple[str, str]] = [
        ORDER,
        *filter(None, [options.order, getattr(model, "ordered_by", None)]),
    ]
    members: dict[str, tuple[str, ...]] = {}
    if isinstance(model, locks.Mutex):
        members = dict.fromkeys(model.functions, locks.FIELDS)
        used += [*locks.FIELDS, "debug"]
    elif not isinstance(model, SequentialObject):
        used += [_OBSERVED, _MISMATCH]
    elif name == VERSIONED_KV or applies_mismatches(model):
        used.append(_MISMATCH)
    custom = custom_classes(type(model))
    overridden = {method for base in custom for method in vars(base)}
    conditional = ("put", "write") if name == VERSIONED_KV else ("cas",)
    return _ModelFields(
        used=tuple(used),
        members={} if custom else members,
        validates_keys="split" in overridden,
        conditional=() if "action" in overridden else conditional,
        is_custom=bool(custom),
        sees_events=not overridden.isdisjoint(("action", "split")),
    )


class FieldAudit:
    """Collects the fields of a history's events, which may arrive in blocks.

    Args:
        file: the file that the events come from, or None for events in memory.
        remarks: those of the file's reader.
    """

    def __init__(
        self,
        file: str | os.PathLike[str] | None,
        format_: str,
        model: str,
        options: CheckOptions,
        catalog: Catalog,
        remarks: Remarks | None = None,
    ) -> None:
        self._file = file
        self._format = format_
        self._fields = options.fields
        self._model = _fields_of(model, options, catalog)
        self._remarks = remarks = remarks or Remarks()
        used = [*remarks.used, *_READER_FIELDS, *self._model.used, *self._fields.ignored]
        reads_errors = format_ == OPERATIONS or "error" in self._fields.sources
        if reads_errors or format_ in JEPSEN or _OBSERVED not in used:
            used.append(("fail", "error"))
        self._sample = FieldSample(used, self._model.members)
        self._missing_keys = MissingKeys(self._fields)
        self._failures = UncheckedFailures(
            self._model.conditional,
            [field for type_, field in (_OBSERVED, _MISMATCH) if (type_, field) in used],
            self._fields,
            has_types=format_ != OPERATIONS and not self._fields.derives_types,
        )
        self._assumed: tuple[str, ...] = ()
        self._invoked: set[str] = set()
        self._of_nemesis = Counter[str]()
        self._succeeded = {"crash"}  # Maelstrom's way to restart a client, which never succeeds

    def add(self, ops: Iterable[Op]) -> None:
        """Add the next events. ``ops`` is iterated several times.

        Raises:
            Contradiction: an operation has no key, although others have one.
        """
        invocations = [op for op in ops if op.type == "invoke"]
        functions = {op.f for op in invocations}
        if self._model.has_keys and not self._model.validates_keys:
            self._missing_keys.add(invocations, functions)
        self._sample.add(ops, always=bool(self._remarks.wrapper))
        self._invoked |= functions
        self._of_nemesis.update(op.f for op in ops if op.process == NEMESIS)
        if not self._invoked.isdisjoint(self._model.conditional):
            self._failures.add(ops)
        missing = self._invoked - self._succeeded
        for op in ops:
            if not missing:
                break
            if op.type == "ok" and op.f in missing and not _is_declined(op):
                missing.remove(op.f)
                self._succeeded.add(op.f)

    def add_table(self, history: History) -> None:
        """Add a whole history of transactions that is stored in columns."""
        if any(op.type == "ok" for op in reversed(history)):
            self._succeeded.add("txn")
        else:
            self._invoked |= {op.f for op in history if op.type == "invoke"}
        self._sample.add_table(history)

    @cached_property
    def _calls(self) -> list[Call]:
        return self._sample.calls()

    @cached_property
    def _roles(self) -> Roles:
        given = self._fields.sources
        filled = {role: path for role in given for path in given[role] if ":" not in path}
        return Roles(
            () if self._model.sees_events else self._calls,
            {**self._remarks.roles, **filled},
            has_events=self._format != OPERATIONS,
        )

    @cached_property
    def readings(self) -> list[Reading]:
        """The other readings, most of which are errors only if they change the verdict."""
        roles = self._roles
        keys = roles.keys() if self._model.has_keys else ()
        return [*roles.missed_deletes(), *roles.outcomes(), *roles.second_results(), *keys]

    def reject_empty_roles(self) -> None:
        """Raise the errors that do not depend on the verdict, once all events have been added.

        Raises:
            Contradiction, MalformedFile: a write has no value, or a field could fill an empty role.
        """
        if self._model.sees_events:
            return
        roles = self._roles
        readings = [*roles.arguments(self._without_arguments())]
        if not readings:
            self._assumed = self._require_values()
        taken = {option for reading in readings for option in reading.options}
        readings += [r for r in roles.results() if f"value={r.paths[0]}" not in taken]
        readings += [*roles.times(), *roles.processes()]
        readings += [reading for reading in self.readings if not reading.verdicts]
        if readings:
            raise Contradiction(readings[0].op, rejection(readings))

    def _without_arguments(self) -> list[str]:
        """Return the functions that may need an argument, but never have one."""
        functions = {call.f for call in self._calls} - READS - WITHOUT_VALUE
        complete = {call.f for call in self._calls if not lacks_argument(call.invoke)}
        has_other_requests = any(call.f not in functions - complete for call in self._calls)
        if not (self._model.is_custom and has_other_requests):
            functions &= WITH_ARGUMENT
        return sorted(functions - complete)

    def conclude(self, result: Result, history: History) -> Result:
        """Return the result with the unused fields, and with the remarks of the file's reader.

        Raises:
            Contradiction: the result is valid, but a field may be the condition of a write. Or
                the only anomalies are missing values, which may have expired.
        """
        if (self._sample.counts or self._remarks.wrapper) and _finds_nothing(result, history):
            members = flattened(self._remarks.wrapper).items()
            wrapper = {path: value for path, value in members if not self._fields.ignores(path)}
            if reading := next(self._roles.lifetimes(wrapper), None):
                raise Contradiction(reading.op, rejection([reading]))
        if result.verdict == VALID and (reading := next(self._roles.conditions(), None)):
            raise Contradiction(reading.op, rejection([reading]))
        remarks = self._remarks
        counts = self._sample.counts + Counter(remarks.unused) + Counter([*remarks.wrapper])
        unused = {
            name: count
            for name, count in counts.most_common(_NAMES_MAX)
            if name not in self._fields.ignored
        }
        examples = self._examples(unused) if unused else []
        untested = sorted(self._invoked - self._succeeded)
        stats = {UNUSED_FIELDS: unused, "understood": examples, "never_succeeded": untested}
        assumed = (*result.assumed, *remarks.assumed, *self._assumed)
        if unused and self._model.sees_events:
            assumed += ("the custom model reads any of the unused fields that matter",)
        left_out = dict(remarks.skipped)
        for f in sorted(self._invoked & self._of_nemesis.keys()):
            left_out[f"{f} events of process -1 or nemesis were taken for faults"] = (
                self._of_nemesis[f]
            )
        skipped = [
            Observation(
                subject=text, expected=n, observed=0, problem=f"{n:,} {text}", reason=None
            )
            for text, n in left_out.items()
        ]
        if self._failures.count:
            problem, *advice = self._failures.sentences()
            skipped.append(
                Observation(
                    subject="failed conditional writes",
                    expected=self._failures.count,
                    observed=0,
                    problem=problem,
                    reason=None,
                )
            )
            result = with_notes(result, *_failure_notes(problem, advice))
        return msgspec.structs.replace(
            with_notes(result, *_notes(untested, unused, examples)),
            stats={**result.stats, **{name: value for name, value in stats.items() if value}},
            assumed=assumed,
            observations=(*result.observations, *skipped),
        )

    def _examples(self, unused: Mapping[str, int]) -> list[str]:
        """Describe the wrapper, and an operation for each kind and each of a field's few values."""
        kinds: dict[tuple[str, str], list[Call]] = defaultdict(list)
        for call in self._calls:
            kinds[call.f, call.end.type].append(call)
        examples = []
        for calls in islice(kinds.values(), _KINDS_MAX):
            call = max(calls, key=lambda c: (len(c.request | c.response), bool(c.end.value)))
            shown = [call]
            for name in unused:
                by_value = {_text(c, name): c for c in reversed(calls)}
                if len(by_value) <= FEW_VALUES:
                    known = {None, *(_text(c, name) for c in shown)}
                    shown += [c for text, c in by_value.items() if text not in known]
            examples += [(_description(c), c.request | c.response) for c in shown[:FEW_VALUES]]
        if not unused.keys().isdisjoint(self._remarks.wrapper):
            examples.append(("the wrapper", {**self._remarks.wrapper}))
        lines = []
        for text, fields in examples:
            values = [f"{name}={excerpt(fields[name])}" for name in fields if name in unused]
            lines.append(f"{text}, without {', '.join(values)}" if values else text)
        return lines

    def _require_values(self) -> tuple[str, ...]:
        """Reject a write without a value field. Return an assumption if splitbrain omitted some."""
        sample, is_custom = self._sample, self._model.is_custom
        if sample.omitted is not None and not is_custom:
            raise Contradiction(sample.omitted, self._no_value(sample.omitted.f))
        if not sample.valueless or self._file is None or self._format != "jsonl":
            return ()
        nils = 0
        for entry in find_missing_values(self._file, self._fields):
            if is_custom and not entry.others_have_values:  # its add may take no argument
                continue
            if not (entry.is_own_format and entry.others_have_values):
                place = f"operation {entry.position + 1}: " if entry.line is None else ""
                raise MalformedFile(self._file, entry.line, place + self._no_value(entry.f))
            nils += entry.count
        if not nils:
            return ()
        return (
            f"the writes without a value ({nils:,}) wrote nil, which splitbrain's files omit",
        )

    def _no_value(self, f: str) -> str:
        for reading in self._roles.arguments([f]):
            return rejection([msgspec.structs.replace(reading, paths=())])
        return f"this {f} has no value. Add the field value, and set it to null if it is nil"


def _finds_nothing(result: Result, history: History) -> bool:
    """Return whether there are anomalies, and none is a read that returned a value."""
    for anomaly in result.evidence:
        if anomaly.blamed is not None:
            op = history.at(history.completion(anomaly.blamed) or anomaly.blamed)
            if op.f in READS and op.value:
                return False
    return bool(result.evidence)


def _is_declined(op: Op) -> bool:
    return (op.f == "cas" and op.value is False) or (op.f == "put" and op.value in REPLIES)


def _text(call: Call, name: str) -> str | None:
    value = call.response.get(name, call.request.get(name))
    return None if value is None else repr(value)


def _description(call: Call) -> str:
    invoke, end = call.invoke, call.end
    words = [f"process {invoke.process}: {call.f}"]
    if invoke.value is not None:
        words.append(excerpt(invoke.value))
    if invoke.key is not None:
        words.append(f"on key {excerpt(invoke.key)}")
    if end.type == "ok" and (call.f in READS or end.value not in (None, invoke.value)):
        words.append(f"returned {excerpt(end.value)}")
    else:
        words.append(
            {"ok": "succeeded", "fail": "failed"}.get(end.type, "had an unknown outcome")
        )
    return " ".join(words)


def _failure_notes(problem: str, advice: Sequence[str]) -> Iterator[Note]:
    """A valid verdict prints the problem as an observation, and an invalid one needs neither."""
    yield Note(label="skipped", lines=(problem,), verdicts=(UNKNOWN,), is_footnote=True)
    if advice:
        yield Note(
            label="hint", lines=tuple(advice), verdicts=(VALID, UNKNOWN), is_footnote=True
        )


def _notes(
    untested: Sequence[str], unused: Mapping[str, int], examples: Sequence[str]
) -> Iterator[Note]:
    """Name the functions that never succeeded, and the unused fields."""
    if untested:
        text = f"no {' or '.join(untested)} succeeded"
        yield Note(label="untested", lines=(text,), is_footnote=True)
    if unused:
        names = [f"{shorten(str(name), KEY_MAX)} ({times:,})" for name, times in unused.items()]
        text = f"{'field' if len(names) == 1 else 'fields'} {name_list(names)}"
        yield Note(label="unused", lines=(text,), is_footnote=True)
        yield Note(label="read as", lines=tuple(examples), is_footnote=True)
