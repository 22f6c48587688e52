"""Runs one sweep through splitbrain's command line, and reads its stored verdict."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from installing import Installation
from manifest import HERE, Case, Variant


@dataclass(frozen=True)
class Outcome:
    """The verdict is None if the sweep stored none. ``text`` has all of its lines."""

    verdict: str | None
    text: str
    seconds: float


def sweep(
    case: Case, variant: Variant, installation: Installation, directory: Path, depth: str
) -> Outcome:
    project = directory / "project"
    store = directory / "store"
    shutil.rmtree(directory, ignore_errors=True)
    _copy_project(case, installation, project)
    command = [
        *_command(case, store, depth),
        *shlex.split(case.arguments),
        *shlex.split(variant.arguments),
    ]
    with (directory / "output.txt").open("w") as output:
        print("$", shlex.join(command), file=output, flush=True)
        started = time.monotonic()
        subprocess.run(
            command,
            cwd=project,
            env=_environment(case, variant, installation, project),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            check=False,
        )
        seconds = time.monotonic() - started
    return _read_outcome(store, seconds)


def _copy_project(case: Case, installation: Installation, project: Path) -> None:
    """Copy the case to a separate directory, so that this repository's settings do not apply."""
    if installation.project:
        shutil.copytree(installation.project, project)
    else:
        project.mkdir(parents=True)
        (project / "pytest.ini").touch()
    # A sweep of a suite treats the files in `tests` as tests, and not as the project's code.
    destination = _module_directory(case, project)
    destination.mkdir(parents=True, exist_ok=True)
    for path in (HERE / "support").glob("*.py"):
        shutil.copy(path, destination)
    if case.file.exists():
        shutil.copy(case.file, destination)


def _module_directory(case: Case, project: Path) -> Path:
    return project / "yardstick" / "tests" if case.kind == "suite" else project


def _command(case: Case, store: Path, depth: str) -> list[str]:
    if case.kind == "commands":
        command = ["splitbrain", "sweep", "--results-dir", str(store), "--depth", depth]
        for step in ("prepare", "act", "check"):
            command += [f"--{step}", f"python {case.file.name} {step} {{data}}"]
        return command
    command = ["splitbrain", "pytest", f"--splitbrain-results-dir={store}"]
    command.append(f"--splitbrain-depth={depth}")
    if case.kind == "marked":
        command += ["-p", "no:django", case.file.name]  # pytest-django would block the database
    return command


def _environment(
    case: Case, variant: Variant, installation: Installation, project: Path
) -> dict[str, str]:
    modules = [*installation.modules, _module_directory(case, project), project]
    environment = {
        **os.environ,
        **case.env,
        "PATH": os.pathsep.join([*map(str, installation.programs), os.environ["PATH"]]),
        "PYTHONPATH": os.pathsep.join(map(str, modules)),
        "YARDSTICK_VARIANT": variant.name,
    }
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # it would distort the times
    return environment


def _read_outcome(store: Path, seconds: float) -> Outcome:
    paths = {
        path.resolve() for name in ("sweep.json", "suite.json") for path in store.rglob(name)
    }
    if len(paths) != 1:
        return Outcome(None, "", seconds)
    record = json.loads(paths.pop().read_text())
    lines = [record.get("sentence", ""), *record.get("details", [])]
    return Outcome(record.get("verdict"), "\n".join(lines), seconds)
