"""A process that imports a Python program's libraries once, and forks the program on request.

The zygote runs in the program's interpreter, environment and working directory, so this file and
``keeper`` must work with only the Python 3.9 standard library. See ``real.preloading`` for its use.

The zygote keeps one connection open to a Unix socket, and exits if that connection is closed. A
byte on it starts a keeper, which writes its PID and then its usual messages to the connection.

A zygote in the mode ``learn`` imports nothing, and its programs append to a file of records::

    ["began", NAME, ORIGIN]     the import of a library module began
    ["loaded", NAME]            the import succeeded
    ["rejected", NAME]          the module must not be preloaded
    ["changed", VARIABLE]       the program changed an environment variable
    ["patched", NAME]           the program patches the standard library, so nothing is preloaded

A zygote in the mode ``preload`` imports these modules. An import cannot be undone, so if one turns
out to be unsafe, the zygote records it as rejected and exits with ``TRY_AGAIN``.
"""

from __future__ import annotations

import contextlib
import gc
import glob
import json
import os
import random
import runpy
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from typing import Any

if __package__:
    from splitbrain.substrates.tools import keeper
else:
    import keeper  # type: ignore[import-not-found,no-redef]

BOOTSTRAP = "import sys; sys.path[0] = sys.argv.pop(1); del sys; __import__('zygote').main()"
PID_BYTES = 10
TRY_AGAIN = 75
UNSUITABLE = 76

_PATCHERS = ("gevent", "eventlet", "ddtrace", "newrelic", "opentelemetry.instrumentation")
_ALWAYS_CHANGED = frozenset({"DJANGO_SETTINGS_MODULE"})
"""Django reads this variable if a module uses the settings before they have been configured."""
_NO_IDENTITY = (
    "billiard.process", "fastapi.telemetry", "numpy.random", "opentelemetry.", "psutil", "rich.style"
)  # fmt: skip
"""These modules use the PID or random numbers in their import, but not to identify the process."""
_STANDARD_LIBRARY = os.path.dirname(os.path.realpath(os.__file__)) + "/"
_importlib: Any = sys.modules["_frozen_importlib"]
_load: Callable[[ModuleSpec], object] = _importlib._load_unlocked


def _record(path: str, *fields: object) -> None:
    """Append a record. The file does not stay open, because a daemon closes all descriptors."""
    with contextlib.suppress(OSError), open(path, "ab", buffering=0) as file:
        file.write(json.dumps(fields).encode() + b"\n")


def _location(spec: ModuleSpec) -> str:
    """Return the module's file or directory, or "" if it is built in."""
    paths = [spec.origin] if spec.has_location else spec.submodule_search_locations or ()
    return next((os.path.realpath(path) for path in paths if path), "")


def _is_installed(path: str) -> bool:
    return "/site-packages/" in path or "/dist-packages/" in path


def _local_installs() -> set[str]:
    """Return the files that were installed from a directory or URL, as the user's project may be."""
    files: set[str] = set()
    for site in map(os.path.realpath, sys.path):
        for marker in glob.glob(glob.escape(site) + "/*.dist-info/direct_url.json"):
            info = os.path.dirname(marker)
            with contextlib.suppress(OSError), open(f"{info}/INSTALLER", "rb") as installer:
                # conda builds everything from directories.
                if installer.read().strip() == b"conda":
                    continue
            with contextlib.suppress(OSError), open(f"{info}/RECORD", "rb") as lines:
                files.update(f"{site}/{os.fsdecode(line.split(b',')[0])}" for line in lines)
    return files


def _learn(records: str) -> None:
    """Record this process's imports and changes to the environment from now on."""
    local_files = _local_installs()
    user_imports = list[str]()

    def patchable() -> object:
        return socket.socket, socket.getaddrinfo, time.sleep, time.monotonic, os.fork

    def load(spec: ModuleSpec) -> object:
        name = spec.name
        path = _location(spec)
        count = len(user_imports)
        if name in _PATCHERS or patchable() != originals:
            _record(records, "patched", name)
        is_library = not path or _is_installed(path) or path.startswith(_STANDARD_LIBRARY)
        if not is_library or path in local_files:
            user_imports.append(name)
            return _load(spec)
        _record(records, "began", name, path)
        try:
            module = _load(spec)
        finally:
            if len(user_imports) > count:
                _record(records, "rejected", name)
        _record(records, "loaded", name)
        return module

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event in ("os.putenv", "os.unsetenv"):
            name, *value = map(os.fsdecode, arguments)
            if value != [os.environ.get(name)]:
                _record(records, "changed", name)

    originals = patchable()
    sys.addaudithook(on_event)
    _importlib._load_unlocked = _hidden(load)


def _hidden(load: Any) -> Any:
    """Give a function the file name of the import system, which warnings and tracebacks skip."""
    load.__code__ = load.__code__.replace(co_filename=_load.__code__.co_filename)
    return load


class _Unsafe(BaseException):
    """Aborts an import. It is not an ``Exception``, which the importing module might catch."""


class _Environment(dict[bytes, bytes]):
    """The contents of ``os.environ``, which report each read. None stands for all variables."""

    on_read: Callable[[str | None], None]

    def __getitem__(self, name: bytes) -> bytes:
        self.on_read(os.fsdecode(name))
        return super().__getitem__(name)

    def __iter__(self) -> Iterator[bytes]:
        self.on_read(None)
        return super().__iter__()


class _Preload:
    """Imports the recorded modules, and rejects those whose effects must not be shared.

    Attributes:
        generators: the random generators that the imports have seeded from the system's entropy.
    """

    def __init__(self, records: str) -> None:
        self._records = records
        self._began: dict[str, tuple[str, frozenset[str]]] = {}
        """For each module, its location and the variables that changed before its import."""
        self._importing: list[str] = []
        self._names: dict[str, set[str]] = {"loaded": set(), "rejected": set()}
        self._rejected = self._names["rejected"]
        self.generators: list[random.Random] = []
        changed: frozenset[str] = frozenset()
        with open(records, "rb") as lines:
            for kind, name, *path in map(json.loads, lines):
                if kind == "patched":
                    os._exit(UNSUITABLE)
                elif kind == "changed":
                    changed |= {name}
                elif kind == "began":
                    self._began.setdefault(name, (path[0], changed))
                else:
                    self._names[kind].add(name)

    def run(self, main_module: str) -> bool:
        """Import the modules, and return False if this process is unusable as a result."""
        self._rejected.add(main_module)
        known = set(self._rejected)
        with self._watching():
            for name in self._began:
                if name in self._names["loaded"] and name not in self._rejected:
                    with contextlib.suppress(_Unsafe, ImportError):
                        import_module(name)
        for name in self._rejected - known:
            _record(self._records, "rejected", name)
        return self._rejected == known

    def _load(self, spec: ModuleSpec) -> object:
        name = spec.name
        location, _ = self._began.get(name, (None, None))
        if name in self._rejected or location != _location(spec):
            self._reject()
        before = self._state()
        random_state = random.getstate()
        self._importing.append(name)
        try:
            module = _load(spec)
            if name in self._rejected or self._state() != before:
                self._reject()
            if random.getstate() != random_state:
                random.setstate(random_state)  # the importing modules have not used it
                self._on_identity()
        except BaseException:
            if name in self._names["loaded"]:  # otherwise it also fails in the program
                self._reject()
            raise
        finally:
            self._importing.pop()
            if name in self._rejected:
                for imported in list(sys.modules):
                    if imported == name or imported.startswith(f"{name}."):
                        del sys.modules[imported]
        return module

    def _reject(self, *_: object) -> None:
        """Reject the module that is being imported, and the modules that import it."""
        self._rejected.update(self._importing)
        raise _Unsafe

    def _state(self) -> object:
        threads = os.listdir("/proc/self/task")
        descriptors = os.listdir("/proc/self/fd")
        variables = dict(vars(os.environ)["_data"].items())
        return threads, descriptors, variables, os.getcwd()

    def _on_read(self, variable: str | None) -> None:
        """Reject a module that reads a variable that the program changes before importing it."""
        if not self._importing:
            return
        _, changed = self._began[self._importing[-1]]
        if variable is None:  # it reads all variables
            if changed:
                self._reject()
        elif variable in changed | _ALWAYS_CHANGED:
            self._reject()

    def _on_identity(self) -> None:
        """Reject a third-party module that has obtained a value that must differ between forks."""
        if not self._importing:
            return
        name = self._importing[-1]
        location, _ = self._began[name]
        if _is_installed(location) and not name.startswith(_NO_IDENTITY):
            self._reject()

    def _per_process(self, function: Callable[..., object]) -> Callable[..., object]:
        def call(*arguments: object) -> object:
            self._on_identity()
            return function(*arguments)

        return call

    @contextlib.contextmanager
    def _watching(self) -> Iterator[None]:
        variables = vars(os.environ)["_data"]
        real_seed = random.Random.seed
        environment = _Environment(variables)
        environment.on_read = self._on_read

        def seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
            if a is None:
                self.generators.append(generator)
            real_seed(generator, a, version)

        replacements: list[tuple[object, str, object]] = [
            (_importlib, "_load_unlocked", self._load),
            (os.environ, "_data", environment),
            (os.environb, "_data", environment),
            (random.Random, "seed", seed),
            (socket.socket, "connect", self._reject),
            (socket.socket, "connect_ex", self._reject),
        ]
        for module, name in (os, "getpid"), (os, "urandom"), (random, "_urandom"):
            replacements.append((module, name, self._per_process(getattr(module, name))))
        with contextlib.ExitStack() as originals:
            for owner, name, value in replacements:
                originals.callback(setattr, owner, name, getattr(owner, name))
                setattr(owner, name, value)
            yield


def _serve(address: str, cgroup: str) -> None:
    """Fork a keeper for each request. This returns only in the process of a program."""
    handlers = {number: signal.getsignal(number) for number in (signal.SIGCHLD, signal.SIGTERM)}
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the keepers
    while True:
        with socket.socket(socket.AF_UNIX) as connection:
            try:
                connection.connect(address)
                if not connection.recv(1):
                    os._exit(0)
            except OSError:
                os._exit(0)
            if not os.fork():
                os.dup2(connection.fileno(), 1)
                break
    os.setsid()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    keeper.prepare(cgroup)
    os.write(1, b"%*d" % (PID_BYTES, os.getpid()))
    is_prepared, preparing = os.pipe()
    if pid := os.fork():
        os.close(preparing)
        os.read(is_prepared, 1)
        keeper.keep(pid, cgroup)
    os.setsid()
    keeper.enter(cgroup)
    for number, handler in handlers.items():
        signal.signal(number, handler)
    os.dup2(2, 1)
    os.close(is_prepared)
    os.close(preparing)


def _is_shadowed(directory: str) -> bool:
    """Whether the program has its own module with the name of one that is already imported."""
    specs = (
        PathFinder.find_spec(name, [directory]) for name in list(sys.modules) if "." not in name
    )
    return any(spec and spec.has_location and spec.name != "__main__" for spec in specs)


def main() -> None:
    """Run with the arguments ``MODE SOCKET RECORDS CGROUP`` and ``-m MODULE ...`` or ``SCRIPT ...``."""
    mode, address, records, cgroup, *command = sys.argv[1:]
    keeper.enter(os.path.dirname(cgroup))  # the zygote must survive the node's faults
    module = command[1] if command[0] == "-m" else ""
    del sys.modules["zygote"], sys.modules["keeper"]
    sys.path[0] = os.getcwd() if module else os.path.dirname(os.path.realpath(command[0]))
    sys.argv = ["-m", *command[2:]] if module else command
    if hasattr(sys, "orig_argv"):
        sys.orig_argv[sys.orig_argv.index("-c") :] = command
    if _is_shadowed(sys.path[0]):
        os._exit(UNSUITABLE)
    generators: list[random.Random] = []
    if mode == "preload":
        preload = _Preload(records)
        is_usable = preload.run(module)
        generators = preload.generators
        sys.stdout.flush()
        if not is_usable:
            os._exit(TRY_AGAIN)
        gc.freeze()  # collections in a program would otherwise copy the shared pages
    _serve(address, cgroup)
    for generator in generators:
        generator.seed()
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()
    if mode == "learn":
        _learn(records)
    if module:
        vars(runpy)["_run_module_as_main"](module)
    else:  # unlike runpy.run_path, this keeps __main__ for threads and exit handlers
        path = os.path.abspath(command[0])
        variables = vars(sys.modules["__main__"])
        loader = SourceFileLoader("__main__", path)
        variables.update(__file__=path, __cached__=None, __loader__=loader)
        exec(loader.source_to_code(loader.get_data(path), path), variables)  # noqa: S102
