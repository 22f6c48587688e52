"""The options of ``splitbrain check``, and what they mean for a run directory and a Jepsen test."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.checkers.isolation.levels import level_of, strongest
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError, UnknownName
from splitbrain.runner.catalog import Catalog, Parts, parts_of

_MODEL_OPTIONS: Final = (
    "initial", "nil_reads", "engine", "linearizable", "level", "versions", "witness", "order",
    "accounts", "total", "negative_balances", "group_size", "converge_seconds", "promise",
)  # fmt: skip
_RUN_CHECKERS: Final = {
    "linearizable": {"set"},
    "converge_seconds": {"counter", "everywhere", "convergence"},
}
"""Options that override a setting of a run, each with the checkers that use it."""


class CheckOptions(msgspec.Struct, frozen=True, kw_only=True):
    """How to check.

    Attributes:
        model: name of a model; None: that of the format or the run.
        initial: the object's initial value, as JSON; None for absent.
        initial_is_nil: None was given explicitly as the initial value.
        nil_reads: ``value`` or ``wildcard``; None: as is usual for the format (EDN: wildcard).
        format: of history files.
        linearizable: for the model ``set``: a stale element is an anomaly.
        level: for transactions: the isolation level that they must have.
        versions: for transactions over registers: what may be assumed about the order of versions.
        independent: a file's values are ``[key value]``; None: deduced from its reads.
        budget_seconds: wall time for each path, including reading; None: a run's own
            ``check-seconds``, else 60.
        budget_mb: memory of this process.
        report: where to write a report, or None.
        witness: if the history is linearizable, show an order that fits.
        order: the field of completions that contains the server's order of operations.
        accounts: for ``bank``: their number, or their names separated by commas.
        total: for ``bank``: the sum of all balances.
        negative_balances: for ``bank``: balances may be negative.
        group_size: for ``long-fork``: the number of keys in each read.
        converge_seconds: for replicated sets and counters: the time that replicas have to catch up.
        promise: for ``total-queue``: what the queue guarantees.
    """

    model: str | None = None
    initial: Any = None
    initial_is_nil: bool = False
    nil_reads: str | None = None
    format: str = "auto"
    engine: str = "auto"
    linearizable: bool = False
    level: str | None = None
    versions: str | None = None
    independent: bool | None = None
    budget_seconds: float | None = None
    budget_mb: float = 2048.0
    report: Path | None = None
    witness: bool = False
    order: str | None = None
    accounts: str | None = None
    total: int | None = None
    negative_balances: bool = False
    group_size: int | None = None
    converge_seconds: float | None = None
    promise: str | None = None

    def model_options(self) -> dict[str, Any]:
        """The options for the model that the user has given."""
        defaults = CheckOptions()
        return {
            name: getattr(self, name)
            for name in _MODEL_OPTIONS
            if getattr(self, name) != getattr(defaults, name)
            or (name == "initial" and self.initial_is_nil)
        }


def flag(option: str) -> str:
    """The flag of an option, such as ``--nil-reads``."""
    return f"--{option.replace('_', '-')}"


def reject_file_options(path: Path, options: CheckOptions) -> None:
    """Reject options for reading a file that contradict the format of a run directory."""
    if options.independent or options.format not in ("auto", "jsonl"):
        given = "--independent" if options.independent else f"--format {options.format}"
        raise RequestError(
            f"{path}: {given} is for history files, and this is a run directory; remove the option"
        )


def run_checkers(
    path: Path, spec: TestSpec, options: CheckOptions, catalog: Catalog
) -> tuple[Parts, dict[str, Any]]:
    """The parts that check a run at the requested level, and the options for its checkers.

    Raises:
        RequestError: no checker of the run uses one of the options.
    """
    parts = parts_of(spec, catalog)
    given = options.model_options()
    if "level" in given:
        if parts.workload.vocabulary != "txn":
            raise RequestError(
                f"{path}: --level is for transactions, and the workload {spec.workload} has none"
            )
        level = level_of(given.pop("level"))
        spec = msgspec.structs.replace(
            spec, level=level, options={**spec.options, "level": level}
        )
        parts = parts_of(spec, catalog)
    checkers = parts.workload.checkers
    for name in given:
        if name in ("order", "engine"):
            if not checks_linearizability(parts):
                raise RequestError(
                    f"{path}: {flag(name)} is for operations that must be linearizable, and those "
                    f"of {spec.workload} need not be"
                )
        elif name != "witness" and _RUN_CHECKERS.get(name, set()).isdisjoint(checkers):
            raise RequestError(
                f"{path}: {flag(name)} does not apply to a run of {spec.workload}, which is checked "
                "with its own settings; remove the option, or add --model or --txn to check only "
                "the run's history"
            )
    return parts, {name.replace("_", "-"): value for name, value in given.items()}


def checks_linearizability(parts: Parts) -> bool:
    """Whether a run has a linearizability checker."""
    return any(map(_is_linearizable, parts.workload.checkers.values()))


def _is_linearizable(checker: object) -> bool:
    """Whether it is the linearizability checker, or a wrapper of it."""
    while checker is not None and not isinstance(checker, LinearizableChecker):
        checker = getattr(checker, "inner", None)
    return checker is not None


def changes_claim(options: CheckOptions) -> bool:
    """Whether the options ask another question than the run did, so that its result must stay."""
    return not options.model_options().keys().isdisjoint(("level", *_RUN_CHECKERS))


def with_one_level(path: Path, stated: Mapping[str, Any]) -> dict[str, Any]:
    """The options of a Jepsen test, with the strongest of its consistency models as the level.

    Raises:
        RequestError: a consistency model is unknown, or none implies all the others.
    """
    if "level" not in stated:
        return dict(stated)
    names = stated["level"] if isinstance(stated["level"], list) else [stated["level"]]
    try:
        levels = strongest([level_of(str(name)) for name in names])
    except UnknownName:
        levels = ()
    if len(levels) != 1:
        raise RequestError(
            f"{path}: the test's consistency models ({', '.join(map(str, names))}) do not name one "
            "known isolation level; give --level"
        )
    return {**stated, "level": levels[0]}
