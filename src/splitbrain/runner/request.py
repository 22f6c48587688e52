"""Runs and judges a test that is described in Python; the pytest plug-in calls this.

    result = run_trial({"workload": "register", "nemesis": "kill"}, store=Path("store"), seed=7)
    result.valid, result.sentence, result.history

The arguments are the settings of ``splitbrain run``.  A workload, a system and faults may also be
objects, or functions that make them, instead of names:

    run_trial({"workload": my_workload, "system": MyStore}, ...)
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.checkers.verdict import Anomaly, Result, Verdict
from splitbrain.contracts.settings import SETTINGS, NonEmptyStr, StrTuple
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError, UnknownName
from splitbrain.history.history import History
from splitbrain.results.runs import read_run
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.plugins import NAME
from splitbrain.runner.run import Finished, run_spec
from splitbrain.runner.specify import make_spec

ARGUMENTS: Final[Mapping[str, Any]] = {
    **{name: setting.default for name, setting in SETTINGS.items() if setting.scope != "run"},
    "on": "sim",
    "time_limit": 20.0,
}
"""Each argument of a trial, with its default: that of ``splitbrain run``, but on ``sim``, for 20 s."""


class TrialResult:
    """A finished run: its verdict, its evidence, and its files.

    Attributes:
        finished: the result, as for ``splitbrain run``.
        looked: whether the test has read the verdict or its evidence.
        command: ``splitbrain run ...`` that repeats it; None if objects were given instead of names.
    """

    def __init__(self, finished: Finished, *, command: str | None) -> None:
        self.finished = finished
        self.looked = False
        self.command = command
        self._history: History | None = None

    @property
    def verdict(self) -> Verdict:
        """valid, invalid or unknown."""
        return self.result.verdict

    @property
    def valid(self) -> bool:
        """Whether the system kept its guarantees, in a run that tested them."""
        return self.verdict == "valid"

    @property
    def invalid(self) -> bool:
        """Whether a guarantee was violated."""
        return self.verdict == "invalid"

    @property
    def unknown(self) -> bool:
        """Whether the run is undecided; ``reason`` says why."""
        return self.verdict == "unknown"

    @property
    def reason(self) -> str | None:
        """Why the verdict is unknown, in a fixed word such as ``vacuous``."""
        return self.result.reason

    @property
    def result(self) -> Result:
        """The whole result, including those of the single checkers."""
        self.looked = True
        return self.finished.result

    @property
    def anomalies(self) -> tuple[Anomaly, ...]:
        """The anomalies that were found."""
        return self.result.evidence

    @property
    def kinds(self) -> frozenset[str]:
        """The kinds of the anomalies, such as ``stale-read``."""
        return frozenset(anomaly.kind for anomaly in self.anomalies)

    @property
    def history(self) -> History:
        """The history, read from disk on first use."""
        if self._history is None:
            self._history = read_run(self.directory).history
        return self._history

    @property
    def sentence(self) -> str:
        return self.finished.sentence

    @property
    def seed(self) -> int:
        """The seed, which repeats the run."""
        return self.finished.spec.seed

    @property
    def spec(self) -> TestSpec:
        return self.finished.spec

    @property
    def directory(self) -> Path:
        return self.finished.directory

    @property
    def report(self) -> Path:
        return self.finished.report

    def __repr__(self) -> str:
        return f"<{self.sentence} (seed {self.seed}, {self.report})>"


def run_trial(
    given: Mapping[str, Any], *, store: Path, seed: int, beside: Path | None = None
) -> TrialResult:
    """Run a test and judge it.

    Args:
        given: some of ARGUMENTS, or objects in their place.
        store: where run directories are made.
        seed: of the run; a ``seed`` in ``given`` is ignored.
        beside: a directory; files of ``load``, ``faults`` and ``operations`` are looked up there first.

    Raises:
        RequestError: the arguments make no test; nothing was started.
        CannotError: it cannot be done here.
        HarnessError: the harness or a plug-in broke; the history so far is kept and named.
    """
    _refuse_running_loop()
    arguments = _check_arguments(given)
    load = tuple(str(_resolve_path(path, beside)) for path in _as_tuple(arguments["load"]))
    catalog = catalogs.load(load, catalogs.builtin())
    catalog, has_objects = _with_objects(arguments, catalog)
    for name in ("faults", "operations"):  # a file, or rows in Python
        if isinstance(arguments[name], str | Path):
            arguments[name] = str(_resolve_path(arguments[name], beside))
    spec = make_spec(
        {
            **arguments,
            "nemesis": ",".join(_as_tuple(arguments["nemesis"])) or "none",
            "bugs": _as_tuple(arguments["bugs"]),
            "load": load,
            "seed": seed,
        },
        catalog,
    )
    # No repetitions with objects of the caller: they may have state from the first run.
    finished = run_spec(spec, catalog, store, find_triggers=not has_objects)
    return TrialResult(finished, command=None if has_objects else finished.again)


def _refuse_running_loop() -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise RequestError(
        "a test runs its own event loop; call it from a plain function, not async"
    )


def _check_arguments(given: Mapping[str, Any]) -> dict[str, Any]:
    for name in given:
        if name not in ARGUMENTS:
            raise UnknownName("argument", name, ARGUMENTS)
    arguments = {**ARGUMENTS, **given}
    if arguments["workload"] is None:
        raise RequestError('no workload is named; say workload="register", for instance')
    if isinstance(arguments["options"], Mapping):
        arguments["options"] = {
            name: str(value) for name, value in arguments["options"].items()
        }
    for name, value in arguments.items():
        setting = SETTINGS[name]
        if setting.type in (NonEmptyStr, StrTuple) or value is setting.default:
            continue  # an object or a path is accepted instead of a name
        try:
            setting.convert(value)
        except ValueError as error:
            raise RequestError(f"{name}={value!r}: {error}") from error
    return arguments


def _as_tuple(value: Any) -> tuple[Any, ...]:
    """A single value or several, as a tuple.

    >>> _as_tuple("a.py"), _as_tuple(["a", "b"]), _as_tuple("")
    (('a.py',), ('a', 'b'), ())
    """
    if isinstance(value, list | tuple | set | frozenset):
        return tuple(value)
    return () if value in (None, "") else (value,)


def _resolve_path(path: Any, beside: Path | None) -> Path | str:
    """The file in the directory ``beside`` if it exists, else the path as it was given."""
    path_beside = None if beside is None else beside / str(path)
    return path_beside if path_beside is not None and path_beside.is_file() else str(path)


# --- objects instead of names -------------------------------------------------------------------


def _with_objects(arguments: dict[str, Any], catalog: Catalog) -> tuple[Catalog, bool]:
    tables: dict[str, dict[str, Any]] = {"workloads": {}, "systems": {}, "families": {}}
    for kind, table in (("workload", "workloads"), ("system", "systems")):
        if not isinstance(arguments[kind], str):
            name = _object_name(arguments[kind], kind)
            tables[table][name] = _factory(arguments[kind], kind)
            arguments[kind] = name
    faults = []
    for fault in _as_tuple(arguments["nemesis"]):
        if not isinstance(fault, str):
            name = _object_name(fault, "fault")
            if not isinstance(getattr(fault, "faults", None), frozenset):
                raise RequestError(f"nemesis={fault!r}: it has no frozenset ``faults``")
            tables["families"][name] = fault
            fault = name
        faults.append(fault)
    arguments["nemesis"] = faults
    changes = {table: {**getattr(catalog, table), **own} for table, own in tables.items()}
    changes["nemeses"] = {**catalog.nemeses, **dict.fromkeys(tables["families"], frozenset())}
    return msgspec.structs.replace(catalog, **changes), any(tables.values())


def _object_name(value: Any, kind: str) -> str:
    """``own-`` and its name in Python, so that it never hides a name of splitbrain.

    >>> _object_name(_object_name, "workload"), _object_name(lambda spec: None, "workload")
    ('own-object-name', 'own-workload')
    """
    python_name = getattr(value, "__name__", None) or getattr(value, "name", None) or kind
    name = re.sub(r"[^A-Za-z0-9]+", "-", str(python_name)).strip("-").lower()
    name = f"own-{kind if name in ('', 'lambda') else name}"
    assert NAME.fullmatch(name)
    return name


def _factory(value: Any, kind: str) -> Callable[..., Any]:
    """A function that makes the workload or system; for an instance, one that returns it."""
    is_instance = hasattr(value, "checkers") if kind == "workload" else hasattr(value, "start")
    if is_instance and not isinstance(value, type):
        return lambda *_spec: value
    if not callable(value):
        raise RequestError(f"{kind}={value!r}: a name, an object, or what makes one is needed")
    factory: Callable[..., Any] = value
    return factory
