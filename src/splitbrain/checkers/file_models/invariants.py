"""The ``write-skew``, ``snapshot-reads``, ``versioned`` and ``monotonic`` models for history files.

The files must be in the format that a run records, which each checker documents. Each model checks
a single invariant, and adds a note about the operations that it ignores. A run checks those
operations with timestamps and stored records.
"""

from __future__ import annotations

from splitbrain.checkers.file_models.base import (
    Context,
    FileModel,
    bad_value,
    is_integer,
    is_name,
    is_pair,
    require_no_argument,
    require_no_result,
)
from splitbrain.checkers.isolation.levels import allows
from splitbrain.checkers.verdict import Checker, Result
from splitbrain.checkers.workloads.final_reads import with_keys_read
from splitbrain.checkers.workloads.monotonic import MonotonicChecker
from splitbrain.checkers.workloads.snapshots import SnapshotChecker, VersionedChecker
from splitbrain.checkers.workloads.write_skew import WriteSkewChecker
from splitbrain.history.history import History
from splitbrain.history.op import Op


def _require_plain_key(invoke: Op) -> None:
    if invoke.key is not None and not is_name(invoke.key):
        raise bad_value(invoke, "an integer or a string", "key")


class _ReadInvariant(FileModel):
    """An invariant that is checked for each read in isolation."""

    handles_keys = True
    _checker: Checker

    def _check(self, history: History, context: Context) -> Result:
        context.notes.append(
            "reads are checked only against the invariant, not against the writes"
        )
        return with_keys_read(self._checker.check(history, {}, context.budget), history)


class WriteSkew(_ReadInvariant):
    """Each key holds two boolean flags, and no read finds both of them false.

    Args:
        level: the isolation level, which may allow write skew.
    """

    noun = "write-skew"
    functions = ("leave", "return", "read")

    def __init__(self, level: str | None = None) -> None:
        self._checker = WriteSkewChecker(lawful=allows(level, "write-skew"))

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if invoke.f != "read":
            if not is_integer(invoke.value) or invoke.value not in (0, 1):
                raise bad_value(
                    invoke,
                    "0 or 1, which selects the first or second of the key's two boolean flags",
                )
            require_no_result(invoke, ok)
            return
        require_no_argument(invoke, ok)
        if ok and not (is_pair(ok.value) and all(isinstance(on, bool) for on in ok.value)):
            raise bad_value(ok, "a list of two booleans, such as [true, false]")


class SnapshotReads(_ReadInvariant):
    """Keys that are written together have equal values in every read.

    Args:
        level: the isolation level, which may allow a read to mix snapshots.
    """

    noun = "snapshot-reads"
    functions = ("write", "read")
    has_structured_values = True

    def __init__(self, level: str | None = None) -> None:
        self._checker = SnapshotChecker(level=level)

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if invoke.f == "write":
            require_no_result(invoke, ok)
            return
        require_no_argument(invoke, ok)
        passes = ok.value if ok is not None and isinstance(ok.value, list) else []
        if ok and not (
            passes and all(isinstance(values, list) and values for values in passes)
        ):
            raise bad_value(
                ok,
                "a list of lists, such as [[1, 1], [1, 1]], where each inner list holds the "
                "values from one scan of all keys",
            )


class Versioned(FileModel):
    """Reads of a key at the same timestamp return the same value."""

    noun = "versioned"
    functions = ("write", "read", "read-at")
    has_structured_values = True
    handles_keys = True

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        _require_plain_key(invoke)
        if invoke.f == "write":
            require_no_result(invoke, ok)
        elif invoke.f == "read":
            require_no_argument(invoke, ok)
        elif not (is_pair(invoke.value) and is_integer(invoke.value[0])):
            raise bad_value(invoke, "[timestamp nil]")
        elif ok and not (is_pair(ok.value) and ok.value[0] == invoke.value[0]):
            raise bad_value(ok, f"[{invoke.value[0]} value]")

    def _check(self, history: History, context: Context) -> Result:
        context.notes.append("only read-at operations are checked, and only against each other")
        return VersionedChecker().check(history, {}, context.budget)


class Monotonic(FileModel):
    """A later increment returns a larger value, whether ordered by real time or commit timestamp.

    Args:
        level: the isolation level. A level that allows lost updates also allows other orders.
    """

    noun = "monotonic"
    functions = ("inc", "read", "timestamp")
    extra_fields = ("commit_ts",)
    handles_keys = True

    def __init__(self, level: str | None = None) -> None:
        self._checker = MonotonicChecker(lawful=allows(level, "lost-update"))

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        _require_plain_key(invoke)
        require_no_argument(invoke, ok)
        if ok is None:
            return
        if not (is_integer(ok.value) or (ok.value is None and ok.f == "read")):
            raise bad_value(ok, "an integer")
        if not is_integer((ok.ext or {}).get("commit_ts", 0)):
            raise bad_value(ok, "an integer", "commit_ts")

    def _check(self, history: History, context: Context) -> Result:
        if any(op.type == "invoke" and op.f != "inc" for op in history):
            context.notes.append(
                "only inc operations are checked; read and timestamp operations are ignored"
            )
        return self._checker.check(history, {}, context.budget)


FILE_MODELS = {
    "write-skew": WriteSkew,
    "snapshot-reads": SnapshotReads,
    "versioned": Versioned,
    "monotonic": Monotonic,
}
