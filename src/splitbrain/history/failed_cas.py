"""Decides which failures of a cas are evidence, and counts the others for the verdict.

A cas that failed because it found another value has observed its key. One that failed for another
reason has not, and error texts do not reliably distinguish the two. A failure is therefore evidence
only if the file or the option ``--field error:mismatch=TEXT`` says that it is a mismatch.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from functools import cache
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.history.error_texts import meaning_of, stated_meaning, typed_part
from splitbrain.history.field_map import MISMATCH, FieldMap
from splitbrain.history.file_events import FileEvents
from splitbrain.history.op import NEMESIS, Op
from splitbrain.history.renaming import flags

_NO_ERROR: Final = "none"
"""In the option, this text stands for the failures that have no error."""
_CONDITIONAL: Final = ("cas", "put", "write")
"""A put or a write is conditional in the model ``versioned-kv``."""
_OWN_MISMATCH: Final = "cas-mismatch"
"""The error code of a mismatch in the history of a run."""
_KNOWN_FIELDS: Final = ("process", "independent", "edn", "observed")
_TEXTS_MAX: Final = 3


def is_mismatch(completion: Op) -> bool:
    """Return whether an operation failed because its condition did not hold."""
    return completion.type == "fail" and (completion.ext or {}).get(MISMATCH) is True


def with_mismatches(source: FileEvents, fields: FieldMap) -> FileEvents:
    """Mark the failures that are mismatches, and drop the null ``observed`` of other errors."""
    if fields.mismatches:
        source = _with_declared_mismatches(source, fields)
    unfilled = [
        position
        for position, op in enumerate(source.ops)
        if op.ext and op.error and _has_unfilled_observation(op, fields)
    ]
    if not unfilled:
        return source
    ops = [*source.ops]
    for position in unfilled:
        ext = dict(ops[position].ext or {})
        del ext["observed"]
        ops[position] = replace(ops[position], ext=ext or None)
    return replace(source, ops=ops)


def _has_unfilled_observation(op: Op, fields: FieldMap) -> bool:
    """Many programs write ``observed`` in every failure, so null need not mean an absent key."""
    if op.type != "fail" or op.f == "delete" or (op.ext or {}).get("observed", 0) is not None:
        return False
    error = op.error or ""
    if is_mismatch(op) or error.partition(":")[0] == _OWN_MISMATCH:
        return False
    return meaning_of(error, fields.error_meanings) not in ("absent", "ok")


def _with_declared_mismatches(source: FileEvents, fields: FieldMap) -> FileEvents:
    stated = fields.error_meanings
    stated.pop(_NO_ERROR, None)

    @cache
    def is_declared(error: str) -> bool:
        if stated_meaning(error, stated) != MISMATCH:
            return False
        # The option "cas failed" does not cover the error "cas failed: timeout".
        part = max((text for text in fields.mismatches if text in error), key=len)
        return meaning_of(error.replace(part, " ")) != "info"

    ops = [*source.ops]
    for position, op in enumerate(ops):
        if op.type == "invoke" or op.f not in _CONDITIONAL or op.process == NEMESIS:
            continue
        if (op.ext or {}).get(MISMATCH) is False:
            continue
        if op.error:
            is_marked = is_declared(op.error)
        else:
            is_covered = op.type == "fail" and _NO_ERROR in fields.mismatches
            is_marked = is_covered and not _possible_reason(op, fields)
        if is_marked:
            ops[position] = replace(op, type="fail", ext={**(op.ext or {}), MISMATCH: True})
    return replace(source, ops=ops)


def _possible_reason(op: Op, fields: FieldMap) -> str:
    """Return the name of an unknown field that may hold the error of a failure, or ""."""
    for name, value in (op.ext or {}).items():
        is_known = name in _KNOWN_FIELDS or fields.ignores(name)
        if value and isinstance(value, str | list | dict) and not is_known:
            return name
    return ""


class UncheckedFailures:
    """Counts the conditional writes that failed, and whose conditions a model does not check.

    Args:
        functions: the conditional writes.
        evidence: the fields of a failure that the model reads, of ``mismatch`` and ``observed``.
        has_types: whether the file distinguishes failures from unknown outcomes. If not, every
            error without a known meaning may be a failure.
    """

    def __init__(
        self,
        functions: Collection[str],
        evidence: Collection[str],
        fields: FieldMap,
        *,
        has_types: bool,
    ) -> None:
        self._functions = functions
        self._evidence = evidence
        self._stated = fields.words.get("error", {})
        self._fields = fields
        self._reason_field = ""
        self._has_types = has_types
        self._arguments: dict[int, Any] = {}
        self._errors = Counter[str]()

    @property
    def count(self) -> int:
        return self._errors.total()

    def add(self, ops: Iterable[Op]) -> None:
        functions = self._functions
        for op in [op for op in ops if op.f in functions and op.type != "ok"]:
            if op.type == "invoke":
                self._arguments[op.process] = op.value
            elif (
                op.process != NEMESIS
                and self._is_failure(op)
                and not (op.ext and self._is_checked(op))
            ):
                self._errors[op.error or ""] += 1
                if not op.error and not self._reason_field:
                    self._reason_field = _possible_reason(op, self._fields)

    def _is_failure(self, op: Op) -> bool:
        if op.type == "fail":
            return True
        if self._has_types or not op.error:
            return False
        return meaning_of(op.error, self._stated) is None

    def _is_checked(self, op: Op) -> bool:
        if MISMATCH in self._evidence and isinstance((op.ext or {}).get(MISMATCH), bool):
            return True
        ext, argument = op.ext or {}, self._arguments.get(op.process)
        if op.type != "fail" or "observed" not in self._evidence or "observed" not in ext:
            return False
        # Observing the expected value does not explain the failure.
        return not isinstance(argument, list) or argument[:1] != [ext["observed"]]

    def sentences(self) -> list[str]:
        """Describe the failures, and the option that checks them."""
        noun = "cas operation" if "put" not in self._functions else "conditional write"
        subject = f"{noun} was" if self.count == 1 else f"{noun}s were"
        errors = self._errors.most_common()
        listed = ", ".join(
            f'"{text:.60}" ({n:,})' if text else f"no error ({n:,})"
            for text, n in errors[:_TEXTS_MAX]
        )
        if len(errors) > _TEXTS_MAX:
            listed += f" and {len(errors) - _TEXTS_MAX:,} more"
        sentences = [f"{self.count:,} failed {subject} not checked: {listed}"]
        candidates = [text for text, _ in errors if meaning_of(text, self._stated) != "info"]
        if name := self._reason_field:
            sentences.append(
                f"if the field {name} holds the reason for a failure, add {flags(f'error={name}')}"
                f", and otherwise {flags(f'ignore={name}')}"
            )
        elif candidates and MISMATCH in self._evidence:
            text = candidates[0]
            failure = "this error" if len(errors) == 1 else f'"{text:.60}"'
            option = flags(f"error:{MISMATCH}={typed_part(text) or _NO_ERROR}")
            sentences.append(
                f"if {failure if text else 'a failure without an error'} means that the key "
                f"did not have the expected value, add {option}"
            )
            if len(candidates) > 1:
                sentences.append("the option can be repeated, and matches any part of an error")
        return sentences
