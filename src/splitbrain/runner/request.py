"""Runs a test that is described by the settings of ``splitbrain run``.

The command, ``splitbrain.run`` and the pytest plugin each make a ``Request`` from their settings.  In
Python, a workload, a system and faults may be objects, or functions that create them, instead of names.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections import ChainMap
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.contracts.settings import DEFAULTS, SETTINGS, NonEmptyStr, StrTuple
from splitbrain.contracts.test import Test
from splitbrain.env.signals import Signals
from splitbrain.errors import RequestError, UnknownName
from splitbrain.harness.driver import Progress
from splitbrain.runner import catalog as catalogs
from splitbrain.runner import run as runs
from splitbrain.runner.catalog import Catalog, with_faults
from splitbrain.runner.draws import with_draws
from splitbrain.runner.plugins import NAME
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult, WatchedResult
from splitbrain.runner.specify import faults_of, make_spec

ARGUMENTS: Final[Mapping[str, Any]] = {
    **{name: setting.default for name, setting in SETTINGS.items() if setting.scope != "run"},
    "on": "sim",
    "time_limit": 20.0,
}
"""The arguments of the pytest marker, with their defaults."""

_NOT_ONLY_TEXT: Final = frozenset({"workload", "system", "nemesis", "faults", "operations"})
"""Settings that accept objects or rows in Python."""


def run(
    workload: Any,
    *,
    store: str | os.PathLike[str] | None = "store",
    progress: Callable[[Progress], None] | None = None,
    **settings: Any,
) -> RunResult:
    """Run a test as ``splitbrain run`` does, and return its result, whatever the verdict is.

    >>> result = run("register", on="sim", nemesis="kill", time_limit=10, seed=1, store=None)
    >>> result.verdict
    'valid'

    It prints nothing, and can be called from any thread that has no running event loop.  In the main
    thread, SIGINT or SIGTERM ends a stored run early: faults are healed, the history is checked, and
    the result is ``interrupted``.

    Args:
        workload: the name of a workload, or a function that creates one from a ``TestSpec``.
        store: the results directory.  None keeps the history of a simulation in memory, and writes
            no files.
        progress: called with the state of the test about five times a second.
        **settings: the options of ``splitbrain run`` with the same defaults, such as ``system``,
            ``on``, ``nemesis``, ``time_limit``, ``seed``, ``bugs``, ``options`` and ``load``.  A system
            and faults may be objects, and ``faults`` and ``operations`` may be lists of rows.

    Raises:
        RequestError: a setting is unknown or malformed; nothing was started.
        CannotError: the test cannot run on this machine.
        HarnessError: the harness or a plugin failed, or a second signal ended the run.
    """
    if not isinstance(store, str | os.PathLike | None):
        raise RequestError(f"store={store!r}: expected the path of a directory, or None")
    request = Request.from_python({**settings, "workload": workload}, DEFAULTS)
    directory = None if store is None else Path(store)
    return request.run(request.test(request.spec.seed), store=directory, progress=progress)


def run_trial(
    given: Mapping[str, Any], *, store: Path, seed: int, beside: Path | None = None
) -> WatchedResult:
    """Run a test for the pytest plugin.  Unlike ``run``, it draws no options for ``nemesis="all"``.

    Args:
        given: some of ``ARGUMENTS``.
        seed: replaces the seed in ``given``.
        beside: the directory in which the files of ``load``, ``faults`` and ``operations`` are looked
            up first.
    """
    request = Request.from_python({**given, "seed": seed}, ARGUMENTS, beside=beside)
    result = request.run(resolve(request.spec, request.catalog), store=store)
    return WatchedResult(**msgspec.structs.asdict(result))


class Request:
    """A test as the user has described it; it can be run with several seeds.

    Args:
        settings: by name, as in ``SETTINGS``; missing ones have their defaults.
        dry_run: the tests are only printed, so their substrate need not be available.
        catalog: has the caller's objects under the names in ``settings``.  By default the catalog
            has the built-in names and those of the plugin files.

    Attributes:
        spec: with the given seed, or a random one.

    Raises:
        RequestError: a value is invalid, or a name is unknown.
    """

    def __init__(
        self,
        settings: Mapping[str, Any],
        *,
        dry_run: bool = False,
        catalog: Catalog | None = None,
    ) -> None:
        self._settings = {**DEFAULTS, **settings}
        self._has_objects = False
        catalog = catalog or catalogs.load(self._settings["load"], catalogs.builtin())
        self.catalog = catalogs.for_dry_run(catalog) if dry_run else catalog
        self.spec = make_spec(self._settings, self.catalog)

    @classmethod
    def from_python(
        cls,
        given: Mapping[str, Any],
        defaults: Mapping[str, Any],
        *,
        beside: Path | None = None,
    ) -> Request:
        """Validate keyword arguments; ``defaults`` has all those that are accepted."""
        _reject_running_loop()
        settings = _validated(given, defaults)
        settings["load"] = tuple(_resolve_path(path, beside) for path in settings["load"])
        for name in ("faults", "operations"):
            if isinstance(settings[name], str | Path):
                settings[name] = _resolve_path(settings[name], beside)
            elif not isinstance(settings[name], Iterable | None):
                raise RequestError(
                    f"{name}={settings[name]!r}: expected a file or a list of rows"
                )
        catalog = catalogs.load(settings["load"], catalogs.builtin())
        catalog, has_objects = _with_objects(settings, catalog)
        request = cls(settings, catalog=catalog)
        request._has_objects = has_objects
        return request

    def test(self, seed: int) -> Test:
        """The test for a seed, including the options that ``--nemesis all`` draws from it."""
        spec = msgspec.structs.replace(self.spec, seed=seed)
        if "all" in faults_of(self._settings["nemesis"]):
            spec = with_draws(spec, self.catalog)
        return resolve(spec, self.catalog)

    def run(
        self,
        test: Test,
        *,
        store: Path | None,
        progress: Callable[[Progress], None] | None = None,
        signals: Signals | None = None,
    ) -> RunResult:
        """Run one of its tests; see ``runner.run.run``."""
        result = runs.run(
            test,
            self.catalog,
            store=store,
            progress=progress,
            signals=signals,
            find_triggers=not self._has_objects,  # objects may keep state from the first run
            stop_on_anomaly=self._settings["stop_on_anomaly"],
        )
        return msgspec.structs.replace(result, again="") if self._has_objects else result


# --- keyword arguments --------------------------------------------------------------------------


def _reject_running_loop() -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise RequestError(
        "a test runs its own event loop; call it from a plain function, not async, or use "
        "await asyncio.to_thread(...)"
    )


def _validated(given: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """All settings, in the types in which the command line passes them."""
    for name in given:
        if name not in defaults:
            raise UnknownName("argument", name, defaults)
    settings = {**defaults, **given}
    if settings["workload"] is None:
        raise RequestError('no workload is named; say workload="register", for instance')
    if isinstance(settings["options"], Mapping):
        settings["options"] = {
            name: ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
            for name, value in settings["options"].items()
        }
    for name, value in settings.items():
        setting = SETTINGS[name]
        if name in _NOT_ONLY_TEXT or value is setting.default:
            continue
        if setting.type == StrTuple:
            settings[name] = tuple(map(str, _as_tuple(value)))
        elif setting.type == NonEmptyStr:
            settings[name] = str(value)
        else:
            try:
                settings[name] = setting.convert(value)
            except ValueError as error:
                raise RequestError(f"{name}={value!r}: {error}") from error
    return settings


def _as_tuple(value: Any) -> tuple[Any, ...]:
    """A single value or several, as a tuple.

    >>> _as_tuple("a.py"), _as_tuple(["a", "b"]), _as_tuple("")
    (('a.py',), ('a', 'b'), ())
    """
    if isinstance(value, list | tuple | set | frozenset):
        return tuple(value)
    return () if value in (None, "") else (value,)


def _resolve_path(path: str | Path, beside: Path | None) -> str:
    """The file in the directory ``beside`` if it exists, else the path as it was given."""
    return str(beside / path if beside is not None and (beside / path).is_file() else path)


# --- objects instead of names -------------------------------------------------------------------


def _with_objects(arguments: dict[str, Any], catalog: Catalog) -> tuple[Catalog, bool]:
    """Replace objects in ``arguments`` by names; returns their catalog, and whether there were any."""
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
    arguments["nemesis"] = ",".join(faults) or "none"
    has_objects = any(tables.values())
    catalog = with_faults(catalog, tables.pop("families"))
    changes: dict[str, Any] = {
        table: ChainMap(own, getattr(catalog, table)) for table, own in tables.items() if own
    }
    return msgspec.structs.replace(catalog, **changes), has_objects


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
