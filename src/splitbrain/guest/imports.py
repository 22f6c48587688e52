"""Reports what each import of a library produced, so that a hunt can choose what to preload.

A module's *fingerprint* summarizes its global variables and class attributes just after its import.
If it is the same in a node and in the zygote, the import does not appear to depend on the program.
See ``substrates.sim.python.preloads``.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator, Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType
from typing import Any, Final
from zlib import crc32

from splitbrain.guest import EVERY_VARIABLE, channel, coverage, descriptors, scheduler
from splitbrain.guest.patching import replace, replace_functions

_PLAIN_TYPES: Final = frozenset(map(id, (bool, float, str, bytes, type(None))))
_CONTAINERS: Final = frozenset(map(id, (dict, list, tuple)))
_ITEMS_MAX: Final = 100
_IDENTITIES: Final = re.compile(r" at 0x[0-9a-f]+|[0-9a-f]{8}-[0-9a-f-]{27}")
"""Addresses and UUIDs. The use of randomness is detected separately."""
_FOR_SUBPROCESSES: Final = "multiprocessing.process"
"""This module stores the working directory, but only for starting subprocesses."""
_bootstrap: Final = sys.modules["_frozen_importlib"]
_load: Final = _bootstrap._load_unlocked
_class_attributes: Final = vars(type)["__dict__"].__get__

_stacks: Final[dict[int, list[bool]]] = {}
"""For each thread and each library module that it is importing, whether it can be preloaded."""
_readers: Final[dict[str, str]] = {}
"""For each environment variable, a preloaded module whose import read it."""


def _summary(value: Any) -> object:
    """Describe a value without running any of its code."""
    kind = type(value)
    if kind is int:
        return hash(value)
    if id(kind) in _PLAIN_TYPES:
        return value
    if kind is FunctionType:
        return value.__code__.co_filename, value.__code__.co_firstlineno
    return vars(value).get("__name__") if kind is ModuleType else kind.__name__


def _summaries(module: str, variables: Mapping[str, Any]) -> Iterator[object]:
    for name, value in variables.items():
        kind = type(value)
        if kind is ModuleType and _summary(value) == f"{module}.{name}":
            continue  # the order of imports determines which submodules exist already
        yield name, _summary(value)
        if id(kind) in _CONTAINERS and len(value) <= _ITEMS_MAX:
            yield [*map(_summary, value.values() if kind is dict else value)]
        elif issubclass(kind, type) and _class_attributes(value).get("__module__") == module:
            yield [*map(_summary, _class_attributes(value).values())]


def _fingerprint(name: str, module: object) -> int:
    variables = vars(module) if type(module) is ModuleType and name != _FOR_SUBPROCESSES else {}
    return crc32(_IDENTITIES.sub("", ascii([*_summaries(name, variables)])).encode())


def _load_and_report(spec: ModuleSpec) -> object:
    stack = _stacks.setdefault(scheduler.current_ident(), [])
    if spec.has_location:
        path = spec.origin
    else:
        directories = spec.submodule_search_locations or ()
        path = next(iter(directories), "")
    if path and coverage.is_user_file(path, spec.name):
        stack[:] = [False] * len(stack)
        return _load(spec)
    stack.append(True)
    try:
        module = _load(spec)
    finally:
        can_preload = stack.pop()
    fingerprint = _fingerprint(spec.name, module) if can_preload else None
    channel.effects.append(("import", spec.name, not stack, fingerprint))
    return module


# Tracebacks and warnings skip the frames that have this file name.
_load_and_report.__code__ = _load_and_report.__code__.replace(
    co_filename=_load.__code__.co_filename
)


class _Environment(dict[bytes, bytes]):
    """The contents of ``os.environ``, which record the names that are read."""

    def __init__(self, variables: Mapping[bytes, bytes]) -> None:
        super().__init__(variables)
        self.reads: set[str] = set()

    def __getitem__(self, name: bytes) -> bytes:
        self.reads.add(os.fsdecode(name))
        return super().__getitem__(name)

    def __iter__(self) -> Iterator[bytes]:
        self.reads.add(EVERY_VARIABLE)
        return super().__iter__()


def _process_state() -> object:
    """Return a value that changes when an import uses something that nodes must not share."""
    return sys.modules["random"].getstate(), scheduler.state.early_calls, [*descriptors.table]


def preload(name: str) -> tuple[dict[str, int], list[str], bool]:
    """Import a module in the zygote, and return the fields of ``process.Preloaded``."""
    variables = vars(os.environ)["_data"]
    environment = _Environment(variables)
    before = _process_state()
    channel.effects.clear()
    for view in (os.environ, os.environb):
        replace(view, _data=environment)
    replace(_bootstrap, _load_unlocked=_load_and_report)
    import_module(name)
    replace(_bootstrap, _load_unlocked=_load)
    variables.clear()
    variables.update(environment.items())
    for view in (os.environ, os.environb):
        replace(view, _data=variables)
    _readers.update(dict.fromkeys(environment.reads, name))
    imports = [effect for effect in channel.effects if effect[0] == "import"]
    is_shareable = _process_state() == before and len(imports) == len(channel.effects)
    fingerprints = {module: fingerprint for _, module, _, fingerprint in imports}
    return fingerprints, sorted(environment.reads), is_shareable


def start() -> None:
    """Report a node's imports from now on, and the environment variables that it changes."""
    put = os.putenv

    def putenv(name: Any, value: Any) -> None:
        put(name, value)
        name = os.fsdecode(name)
        is_importing = _stacks.get(scheduler.current_ident())
        if not is_importing and os.environ.get(name) != os.fsdecode(value):
            reader = _readers.get(name) or _readers.get(EVERY_VARIABLE, "")
            channel.effects.append(("putenv", name, reader))

    replace_functions(os, putenv=putenv)
    replace(_bootstrap, _load_unlocked=_load_and_report)
