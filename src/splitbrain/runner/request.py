"""Runs a test that is described by the settings of ``splitbrain run``.

The command, ``splitbrain.run`` and the pytest plugin each create a ``Request`` from their settings.
In Python, the workload, the system and faults can be objects or factory functions instead of names.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.contracts.settings import DEFAULTS, SETTINGS, NonEmptyStr, StrTuple
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_traits import traits_of
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.test import Test
from splitbrain.env.platforms import is_linux
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, RequestError, UnknownName
from splitbrain.harness.driver import Progress
from splitbrain.nemesis.sequences.definition import FaultSequence
from splitbrain.runner import catalog as catalogs
from splitbrain.runner import run as runs
from splitbrain.runner.catalog import Catalog, with_faults, with_system_options
from splitbrain.runner.draws import with_draws
from splitbrain.runner.plugins import NAME
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult, WatchedResult
from splitbrain.runner.specify import faults_of, make_spec
from splitbrain.runner.substrate_choice import choose_for_run
from splitbrain.runner.system_choice import with_implied_settings

ARGUMENTS: Final[Mapping[str, Any]] = {
    **{name: setting.default for name, setting in SETTINGS.items() if setting.scope != "run"},
    "on": "sim",
    "time_limit": 20.0,
}
"""The arguments of the pytest marker, with their defaults."""

_NOT_ONLY_TEXT: Final = frozenset(
    {"workload", "system", "nemesis", "sequences", "faults", "operations"}
)
"""Settings that accept objects or rows in Python."""

_DEFAULT_DIRECTORY: Final = Path("store")


def run(
    workload: Any,
    *,
    results_dir: str | os.PathLike[str] | None = _DEFAULT_DIRECTORY,
    progress: Callable[[Progress], None] | None = None,
    **settings: Any,
) -> RunResult:
    """Run a test as ``splitbrain run`` does, and return its result, regardless of the verdict.

    >>> result = run("register", on="sim", nemesis="kill", time_limit=10, seed=1, results_dir=None)
    >>> result.verdict
    'valid'

    This function prints nothing, and can be called from any thread that has no running event loop.
    If it is called from the main thread and ``results_dir`` is not None, SIGINT or SIGTERM ends the
    test early. splitbrain then heals the faults, checks the history recorded so far, and returns a
    result whose ``interrupted`` attribute is True.

    Args:
        workload: the name of a workload, or a function that creates one from a ``TestSpec``.
        results_dir: the directory in which the run is stored, ``store`` by default. With None, a
            simulation keeps its history in memory and writes no files.
        progress: called with the state of the test about five times a second.
        **settings: the options of ``splitbrain run``, with the same defaults. Examples are
            ``system``, ``on``, ``nemesis``, ``time_limit``, ``seed``, ``bugs``, ``options`` and
            ``load``. ``system``, ``nemesis`` and ``sequences`` also accept objects, and ``faults``
            and ``operations`` also accept lists of rows.

    Raises:
        RequestError: a setting is unknown or invalid. Nothing was started.
        CannotError: the test cannot run on this machine.
        HarnessError: the harness or a plugin failed, or a second signal aborted the run.
    """
    if not isinstance(results_dir, str | os.PathLike | None):
        raise RequestError(
            f"invalid value {results_dir!r} for 'results_dir': expected the path of a "
            "directory, or None"
        )
    request = Request.from_python(
        {**settings, "workload": workload}, DEFAULTS, choose_substrate="on" not in settings
    )
    directory = None if results_dir is None else Path(results_dir)
    return request.run(request.test(request.spec.seed), store=directory, progress=progress)


def run_trial(
    given: Mapping[str, Any],
    *,
    store: Path,
    seed: int,
    beside: Path | None = None,
    on_note: Callable[[str], None] | None = None,
) -> WatchedResult:
    """Run a test for the pytest plugin. Unlike in ``run``, ``nemesis="all"`` randomizes no options.

    Args:
        given: a subset of ``ARGUMENTS``.
        seed: overrides the seed in ``given``.
        beside: the directory that is searched first for the files in ``load``, ``faults`` and
            ``operations``.
        on_note: called with a note if a plugin defines systems, but ``given`` selects no system.
    """
    if given.get("endpoints"):  # the default, a simulation, cannot reach them
        given = {"on": "local", **given}
    with _exclusive_nodes(given, store):
        request = Request.from_python({**given, "seed": seed}, ARGUMENTS, beside=beside)
        note = request.catalog.default_system_note(request.spec.system, 'system="{}"')
        if note and on_note and "system" not in given:
            on_note(note)
        result = request.run(resolve(request.spec, request.catalog), store=store)
    return WatchedResult(**msgspec.structs.asdict(result))


@contextmanager
def _exclusive_nodes(given: Mapping[str, Any], store: Path) -> Iterator[None]:
    """Keep the workers of pytest-xdist from injecting faults into the same nodes at once."""
    substrate = str(given.get("on"))
    if not (traits_of(substrate).nodes_outlive_runs and is_linux()):
        yield
        return
    import fcntl  # Windows does not have it

    path = store / f".{substrate}.lock"
    with ExitStack() as stack:
        try:
            store.mkdir(parents=True, exist_ok=True)
            fcntl.lockf(stack.enter_context(path.open("w")), fcntl.LOCK_EX)
        except OSError as error:
            raise HostError(f"cannot lock {path}: {error.strerror}") from error
        yield


class Request:
    """A test as the user described it, which can be run with different seeds.

    Args:
        settings: values keyed as in ``SETTINGS``. Missing settings get their defaults.
        dry_run: whether the test will only be printed, so that its substrate need not be available.
        catalog: the catalog in which to look up names. Defaults to the built-in catalog plus the
            plugin files.
        spec: the spec of a stored run, to use instead of the one that ``settings`` describes.
        choose_substrate: ignore the setting ``on``, and choose a substrate that supports the test.

    Attributes:
        spec: the test's spec, with the given seed or a random one.

    Raises:
        RequestError: a value is invalid, or a name is unknown.
    """

    def __init__(
        self,
        settings: Mapping[str, Any],
        *,
        dry_run: bool = False,
        catalog: Catalog | None = None,
        spec: TestSpec | None = None,
        choose_substrate: bool = False,
    ) -> None:
        self._settings = {**DEFAULTS, **settings}
        self._is_from_python = self._has_objects = False
        load = spec.load if spec else self._settings["load"]
        catalog = catalog or catalogs.load(load, catalogs.builtin())
        self.catalog = catalogs.for_dry_run(catalog) if dry_run else catalog
        self._prepared: dict[int, Test] = {}
        """The test that the choice of a substrate has resolved, by its seed, until it is used."""
        settings = with_implied_settings(settings, self.catalog)
        if spec is None and choose_substrate:
            spec, test = choose_for_run(
                settings, self.catalog, partial(self._prepare, settings)
            )
            self._prepared[spec.seed] = test
        self.spec = spec or make_spec(settings, self.catalog)

    def _prepare(self, settings: Mapping[str, Any], substrate: str) -> tuple[TestSpec, Test]:
        spec = make_spec({**settings, "on": substrate}, self.catalog)
        return spec, self._resolve(spec)

    @classmethod
    def from_python(
        cls,
        given: Mapping[str, Any],
        defaults: Mapping[str, Any],
        *,
        beside: Path | None = None,
        choose_substrate: bool = False,
    ) -> Request:
        """Create a request from keyword arguments. Only the names in ``defaults`` are accepted."""
        _reject_running_loop()
        settings = _validated(given, defaults)
        settings["load"] = tuple(_resolve_path(path, beside) for path in settings["load"])
        for name in ("faults", "operations"):
            if isinstance(settings[name], str | Path):
                settings[name] = _resolve_path(settings[name], beside)
            elif isinstance(settings[name], Iterator):  # the rows are read for each substrate
                settings[name] = list(settings[name])
            elif not isinstance(settings[name], Iterable | None):
                raise RequestError(
                    f"invalid value {settings[name]!r} for '{name}': expected a file or a list "
                    "of rows"
                )
        catalog = catalogs.load(settings["load"], catalogs.builtin())
        catalog, has_objects = _with_objects(settings, catalog)
        if traits_of(settings["on"]).delays.restart_s and "time_limit" not in given:
            del settings["time_limit"]  # the default depends on the test
        for name in {"system", "nodes"} - given.keys():
            del settings[name]  # the default depends on the endpoints or on a system file
        request = cls(settings, catalog=catalog, choose_substrate=choose_substrate)
        request._is_from_python, request._has_objects = True, has_objects
        return request

    def test(self, seed: int) -> Test:
        """Return the test for a seed, including the options that ``--nemesis all`` randomizes."""
        if seed in self._prepared:
            return self._prepared.pop(seed)
        return self._resolve(msgspec.structs.replace(self.spec, seed=seed))

    def _resolve(self, spec: TestSpec) -> Test:
        names = faults_of(self._settings["nemesis"])
        if isinstance(self._settings["faults"], str) and not spec.schedule:
            names += faults_of(self._settings["faults"])
        if "all" in names:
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
        """Run a test that ``test`` returned. See ``runner.run.run``."""
        result = runs.run(
            test,
            self.catalog,
            store=store,
            progress=progress,
            signals=signals,
            find_triggers=not self._has_objects,  # objects may keep state from the first run
            stop_on_anomaly=self._settings["stop_on_anomaly"],
            from_python=self._is_from_python,
        )
        return (
            msgspec.structs.replace(result, repeat_command="") if self._has_objects else result
        )


# --- keyword arguments --------------------------------------------------------------------------


def _reject_running_loop() -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise RequestError(
        "cannot run a test inside a running event loop; call it from a synchronous "
        "function, or use await asyncio.to_thread(...)"
    )


def _validated(given: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return all settings, converted to the types that the command line would pass."""
    for name in given:
        if name not in defaults:
            raise UnknownName("argument", name, defaults)
    settings = {**defaults, **given}
    if settings["workload"] is None:
        raise RequestError('no workload was specified; pass one, such as workload="register"')
    if isinstance(settings["options"], Mapping):
        settings["options"] = {
            name: ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
            for name, value in settings["options"].items()
        }
    if isinstance(settings.get("endpoints"), list | tuple):
        settings["endpoints"] = ",".join(map(str, settings["endpoints"]))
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
                raise RequestError(f"invalid value {value!r} for {name}: {error}") from error
    return settings


def _as_tuple(value: Any) -> tuple[Any, ...]:
    """Convert a single value or a collection to a tuple.

    >>> _as_tuple("a.py"), _as_tuple(["a", "b"]), _as_tuple("")
    (('a.py',), ('a', 'b'), ())
    """
    if isinstance(value, list | tuple | set | frozenset):
        return tuple(value)
    return () if value in (None, "") else (value,)


def _resolve_path(path: str | Path, beside: Path | None) -> str:
    """Return the path within ``beside`` if that file exists, and otherwise the path unchanged."""
    return str(beside / path if beside is not None and (beside / path).is_file() else path)


# --- objects instead of names -------------------------------------------------------------------


def _with_objects(arguments: dict[str, Any], catalog: Catalog) -> tuple[Catalog, bool]:
    """Replace the objects in ``arguments`` with names, and add the objects to the catalog.

    Returns the new catalog, and whether there were any objects.
    """
    tables: dict[str, dict[str, Any]] = {"workloads": {}, "systems": {}, "families": {}}
    for kind, table in (("workload", "workloads"), ("system", "systems")):
        if not isinstance(arguments[kind], str):
            name = _object_name(arguments[kind], kind)
            catalog = with_system_options(catalog, [arguments[kind]])
            tables[table][name] = _factory(arguments[kind], kind)
            arguments[kind] = name
    faults = []
    for fault in _as_tuple(arguments["nemesis"]):
        if not isinstance(fault, str):
            name = _object_name(fault, "fault")
            if not isinstance(getattr(fault, "faults", None), frozenset):
                raise RequestError(
                    f"invalid value {fault!r} for 'nemesis': expected a name, a FaultInjector "
                    "subclass or splitbrain.fault(...)"
                )
            tables["families"][name] = fault
            fault = name
        faults.append(fault)
    arguments["nemesis"] = ",".join(faults) or "none"
    arguments["sequences"], tables["sequences"] = _named_sequences(arguments["sequences"])
    has_objects = any(tables.values())
    catalog = with_faults(catalog, tables.pop("families"))
    changes: dict[str, Any] = {
        table: ChainMap(own, getattr(catalog, table)) for table, own in tables.items() if own
    }
    return msgspec.structs.replace(catalog, **changes), has_objects


def _named_sequences(given: Any) -> tuple[tuple[str, ...], dict[str, FaultSequence]]:
    """Return the names of all sequences, and those that were given as objects."""
    names: list[str] = []
    objects: dict[str, FaultSequence] = {}
    for each in _as_tuple(given):
        if isinstance(each, str):
            names.append(each)
        elif isinstance(each, FaultSequence):
            name = _object_name(each.script, "sequence")
            names.append(f"{name}-{len(names) + 1}" if name in objects else name)
            objects[names[-1]] = each
        else:
            raise RequestError(
                f"invalid value {each!r} for 'sequences': expected a name, or a function with the "
                "decorator splitbrain.sequence(...)"
            )
    return tuple(names), objects


def _object_name(value: Any, kind: str) -> str:
    """Derive a name for an object. The prefix ``own-`` keeps it from shadowing a built-in name.

    >>> _object_name(_object_name, "workload"), _object_name(lambda spec: None, "workload")
    ('own-object-name', 'own-workload')
    """
    python_name = getattr(value, "__name__", None) or getattr(value, "name", None) or kind
    name = re.sub(r"[^A-Za-z0-9]+", "-", str(python_name)).strip("-").lower()
    name = f"own-{kind if name in ('', 'lambda') else name}"
    assert NAME.fullmatch(name)
    return name


def _factory(value: Any, kind: str) -> Callable[..., Any]:
    """Return a factory for a workload or system, which may already be an instance."""
    is_instance = (
        hasattr(value, "checkers") if kind == "workload" else isinstance(value, SystemUnderTest)
    )
    if is_instance and not isinstance(value, type):
        return lambda *_spec: value
    if not callable(value):
        raise RequestError(
            f"invalid value {value!r} for '{kind}': expected a name, an object or a factory "
            "function"
        )
    factory: Callable[..., Any] = value
    return factory
