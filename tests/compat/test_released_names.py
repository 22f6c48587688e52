"""Every released name still works, and splitbrain itself never needs ``_compat``."""

from __future__ import annotations

import pickle
import re
import subprocess
import sys
from collections.abc import Mapping
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from typing import Any
from unittest import mock

import pytest

import splitbrain
from splitbrain._compat import _old_modules, table
from splitbrain.cli import main

PACKAGE = Path(splitbrain.__file__).parent
REMOVED = table("removed")


def full(name: str) -> str:
    """Return the absolute form of a module or ``module:name`` from the tables."""
    return f"splitbrain.{name}".replace(".:", ":").rstrip(".")


def released() -> Mapping[str, set[str]]:
    """Return the names in exports.txt and released_names.txt, keyed by relative module name."""
    names = {module: set(line.split()) for module, line in table("exports").items()}
    for line in (Path(__file__).parents[1] / "released_names.txt").read_text().splitlines():
        module, _, listed = line.removeprefix("splitbrain").removeprefix(".").partition(": ")
        names.setdefault(module, set()).update(listed.split())
    return names


def is_current(module: str) -> bool:
    path = PACKAGE.joinpath(*module.split("."))
    return path.with_suffix(".py").is_file() or (path / "__init__.py").is_file()


def from_import(module: str, name: str) -> dict[str, Any]:
    """Return the names that ``from module import name`` binds."""
    bound: dict[str, Any] = {}
    exec(f"from {full(module)} import {name}", {}, bound)
    return bound


def python(*arguments: str, cwd: Path | None = None) -> str:
    """Run a new interpreter with warnings as errors, and return its output."""
    command = [sys.executable, "-W", "error", *arguments]
    process = subprocess.run(command, capture_output=True, text=True, cwd=cwd, check=False)
    assert process.returncode == 0, process.stdout + process.stderr
    return process.stdout


def test_released_names_import_without_a_warning() -> None:
    problems = []
    for module, names in released().items():
        for name in sorted(names):
            try:
                if f"{module}:{name}" not in REMOVED:
                    from_import(module, name)
            except (ImportError, Warning) as error:
                problems.append(f"{module}:{name}: {error}")
    assert not problems, "add these names to the tables in splitbrain/_compat"


def test_removed_names_raise_an_import_error_with_advice() -> None:
    problems = []
    for key, advice in REMOVED.items():
        module, _, name = key.partition(":")
        try:
            from_import(module, name)
            problems.append(f"{key} can be imported")
        except ImportError as error:
            if str(error) != f"{full(module)}.{name} was removed. {advice}":
                problems.append(f"{key}: {error}")
    assert not problems


def test_advice_mentions_only_current_names_and_commands() -> None:
    text = " ".join(REMOVED.values())
    names = sorted(set(re.findall(r"\bsplitbrain(?:\.\w+)+", text)))
    # Block _compat, because old names would otherwise resolve through it.
    program = f"""
import pkgutil, sys
import splitbrain
sys.modules["splitbrain._compat"] = None
for name in {names}:
    try:
        pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        print(name)
"""
    assert python("-c", program).split() == []
    for name, flags in set(re.findall(r"`splitbrain ([a-z]+)([^`]*)`", text)):
        command = main.get_command(main.make_context("splitbrain", [name]), name)
        assert command is not None, name
        known_flags = {flag for parameter in command.params for flag in parameter.opts}
        assert set(re.findall(r"--[a-z-]+", flags)) <= {*known_flags, "--help"}


def test_star_imports_bind_the_old_names() -> None:
    missing = {}
    for module, line in table("exports").items():
        expected = {name for name in line.split() if f"{module}:{name}" not in REMOVED}
        if names := expected - from_import(module, "*").keys():
            missing[module] = names
    assert not missing


def test_tables_point_to_current_modules_and_names() -> None:
    assert [old for old, new in table("modules").items() if not is_current(new)] == []
    problems = []
    for old, new in table("names").items():
        module, _, name = new.partition(":")
        home = import_module(full(module))
        # Public packages and some adapters load their names on first use.
        is_defined = name in dir(home) or name in vars(home).get("__all__", ())
        if not is_current(module) or not (is_defined or is_current(f"{module}.{name}")):
            problems.append(f"{new} does not exist")
        elif resolve_name(full(old)) is not getattr(home, name):
            problems.append(f"{old} is shadowed by a current name")
    assert not problems
    assert not table("names").keys() & REMOVED.keys()


@pytest.mark.parametrize("old_first", [True, False], ids=["old-first", "successor-first"])
def test_old_modules_import_in_either_order_with_their_successors(old_first: bool) -> None:
    pairs = [
        (full(old), full(new)) for old, new in table("modules").items() if "__main__" not in old
    ]
    program = f"""
from importlib import import_module
for old, new in {pairs}:
    if not {old_first}:
        import_module(new)
    module = import_module(old)
    for name in dir(module):
        getattr(module, name)
    import_module(new)
"""
    python("-c", program)


def test_modules_that_were_packages_have_a_path() -> None:
    parents = {module.rpartition(".")[0] for module in _old_modules()}
    former = {
        full(name)
        for name in parents
        if PACKAGE.joinpath(*name.split(".")).with_suffix(".py").is_file()
    }
    assert former - splitbrain._FORMER_PACKAGES == set(), "add these to _FORMER_PACKAGES"


def test_importing_old_modules_replaces_no_current_name() -> None:
    program = """
import sys
from importlib import import_module
from splitbrain._compat import _old_modules
for module in sorted(_old_modules() - {""}):
    parent, _, name = f"splitbrain.{module}".rpartition(".")
    before = vars(import_module(parent)).get(name)
    if name != "__main__":
        import_module(f"splitbrain.{module}")
    if before is not None and getattr(sys.modules[parent], name) is not before:
        print(module)
"""
    assert python("-c", program).split() == []


def test_names_that_never_existed_fail_to_import() -> None:
    with pytest.raises(ModuleNotFoundError):
        import_module("splitbrain.results.nonexistent")
    for module in ("results.sentence", "results.runs"):
        with pytest.raises(ImportError, match="cannot import name 'nonexistent'"):
            from_import(module, "nonexistent")


def test_pickles_that_name_old_classes_load() -> None:
    # Written by 0.1.0: results.prune.Keep(runs=3), and results.evidence.Finding("linear", None).
    keep = b"cmsgspec._utils\nrebuild\n(csplitbrain.results.prune\nKeep\n(dVruns\nI3\nstR."
    finding = b"\x80\x02csplitbrain.results.evidence\nFinding\nVlinear\nN\x86\x81."
    program = f"""
import pickle
keep, finding = pickle.loads({keep!r}), pickle.loads({finding!r})
from splitbrain.results.anomalies import ReportedAnomaly
from splitbrain.results.prune import Retention
assert keep == Retention(runs=3)
assert type(finding) is ReportedAnomaly and finding == ("linear", None)
"""
    python("-c", program)
    old_module = import_module("splitbrain.results.evidence")
    assert pickle.loads(pickle.dumps(old_module)) is old_module


def test_old_module_names_can_be_run() -> None:
    old, new = (
        subprocess.run([sys.executable, "-m", full(module)], capture_output=True, check=False)
        for module in ("kubernetes", table("modules")["kubernetes"])
    )
    assert (old.returncode, old.stderr) == (new.returncode, new.stderr)
    assert old.stderr.startswith(b"usage:")


@pytest.mark.parametrize(
    "old",
    [
        "results.sentence:headline",  # in a module that was renamed
        "results.bands:short",  # renamed in a module that still exists
        "results.report.axis:ms",  # in a module that was split up
    ],
)
def test_patching_an_old_name_affects_the_current_code(
    old: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = resolve_name(full(old))
    target, current = full(old).replace(":", "."), f"{original.__module__}:{original.__name__}"

    def values() -> tuple[Any, Any]:
        return resolve_name(full(old)), resolve_name(current)

    with monkeypatch.context() as patch:
        patch.setattr(target, "patched")
        assert values() == ("patched", "patched")
    assert values() == (original, original)
    with mock.patch(target, "outer"):
        with mock.patch(target, "inner"):
            assert values() == ("inner", "inner")
        assert values() == ("outer", "outer")
    assert values() == (original, original)


SITE = """
import os, sys
class Recorder:
    def find_spec(self, name, path=None, target=None):
        if name == "splitbrain._compat":
            import traceback
            with open(os.environ["COMPAT_LOG"], "a") as log:
                traceback.print_stack(file=log)
sys.meta_path.insert(0, Recorder())
"""
"""Records every import of _compat, also in worker and node processes."""
DRILL = """
[[scenario]]
name = "quick"
workload = "register"
on = "sim"
time-limit = 2
seeds = [1, 2]
"""
USER_TEST = """
import pytest
@pytest.mark.splitbrain("register", nodes=1, time_limit=2)
def test_register(splitbrain):
    assert splitbrain.valid
"""


@pytest.mark.processes
@pytest.mark.deep
def test_ordinary_commands_never_load_old_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = tmp_path / "compat.log"
    log.touch()
    for name, text in (
        ("sitecustomize.py", SITE),
        ("quick.toml", DRILL),
        ("test_user.py", USER_TEST),
    ):
        (tmp_path / name).write_text(text)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("COMPAT_LOG", str(log))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    for command in (
        "--help",
        "run register --on local --time-limit 1",
        "run bank --on sim --nemesis all --time-limit 20 --seed 1",
        "check store/latest",
        "report store/latest",
        "drill quick.toml --jobs 2",
        "hunt register --bug ack-on-append --first --no-shrink --jobs 2 --seed 1",
        *(f"list {kind}" for kind in ("workloads", "systems", "nemeses", "bugs", "options")),
    ):
        arguments = [sys.executable, "-m", "splitbrain", *command.split()]
        process = subprocess.run(arguments, capture_output=True, cwd=tmp_path, check=False)
        assert process.returncode == int("--bug" in command), (command, process.stderr)
        assert not log.read_text(), command
    python("-m", "pytest", "test_user.py", cwd=tmp_path)
    assert not log.read_text()

    python("-c", "from splitbrain.results.runs import Run")
    assert log.read_text(), "the recorder did not detect an import of _compat"
