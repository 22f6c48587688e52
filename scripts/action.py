"""The steps of the GitHub action: ``action.py install`` and ``action.py run``.

The inputs arrive as environment variables, and no shell interprets them. This script runs before
splitbrain is installed, so it uses only the standard library.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

COMMANDS = ("drill", "hunt", "sweep", "pytest")
MALFORMED_REQUEST = 2


class InvalidInput(Exception):
    """An input of the action is invalid. The message starts with its name."""


def words_of(name: str) -> list[str]:
    """Split an input into words as a shell does, without expanding anything."""
    try:
        return shlex.split(os.environ[name.upper()].replace("\\\n", ""))
    except ValueError as error:
        raise InvalidInput(f"{name}: {error}; check its quotes and backslashes") from error


def chosen_command() -> str:
    command = os.environ["COMMAND"]
    if command not in COMMANDS:
        choices = ", ".join(COMMANDS)
        raise InvalidInput(f"command: unknown command {command!r}; choose from: {choices}")
    return command


def requirements() -> list[str]:
    """Return the arguments of ``pip install``. pip only warns about an unknown extra."""
    checkout = Path(os.environ["ACTION_PATH"])
    project = tomllib.loads((checkout / "pyproject.toml").read_text())["project"]
    known = project["optional-dependencies"]
    extras = os.environ["EXTRAS"].lower().replace(",", " ").split()
    for extra in extras:
        if extra not in known:
            choices = " ".join(known)
            raise InvalidInput(f"extras: unknown extra {extra!r}; choose from: {choices}")
    words = [f"{checkout}[{','.join(extras)}]" if extras else str(checkout)]
    if chosen_command() == "pytest":
        words.append("pytest")
    return words + words_of("packages")


def install(temp: Path) -> int:
    words, venv = requirements(), temp / "splitbrain"
    if code := execute([sys.executable, "-I", "-m", "venv", str(venv)]):
        return code
    return execute([str(venv / "bin/python"), "-I", "-m", "pip", "install", *words])


def run(temp: Path) -> int:
    command, drill = chosen_command(), os.environ["DRILL"]
    if command == "drill" and not drill:
        raise InvalidInput("drill: specify the path of a drill, or choose another command")
    if command != "drill" and drill:
        raise InvalidInput(f"drill: this input does not apply to the command {command}")
    programs = temp / "splitbrain/bin"
    store, junit = temp / "splitbrain-store", temp / "splitbrain-junit.xml"
    archive = temp / "splitbrain-failed.tar.gz"
    command_lines: dict[str, list[str | Path]] = {
        "drill": ["splitbrain", "drill", drill, "--results-dir", store, "--archive", archive],
        "hunt": ["splitbrain", "hunt", "--results-dir", store],
        "sweep": ["splitbrain", "sweep", "--results-dir", store, "--junit", junit],
        "pytest": ["pytest", f"--splitbrain-results-dir={store}", f"--junit-xml={junit}"],
    }
    if any(word.startswith("--splitbrain-sweep") for word in words_of("args")):
        command_lines["pytest"].insert(
            0, "splitbrain"
        )  # it also confines the project's plugins
    program, *arguments = command_lines[command]
    if command != "drill":  # an application may start the programs that packages has installed
        os.environ["PATH"] = f"{programs}{os.pathsep}{os.environ['PATH']}"
    junit.unlink(missing_ok=True)  # an earlier step of the job may have written it
    code = execute([str(programs / program), *map(str, arguments), *words_of("args")])
    if junit.exists():
        set_output("junit", junit)
    return code


def execute(argv: list[str]) -> int:
    """Run a program and forward signals to it, because a canceled job signals only this process."""
    process = subprocess.Popen(argv)
    for kind in (signal.SIGINT, signal.SIGTERM):
        signal.signal(kind, lambda number, _: process.send_signal(number))
    code = process.wait()
    return 128 - code if code < 0 else code


def set_output(name: str, value: object) -> None:
    with Path(os.environ["GITHUB_OUTPUT"]).open("a") as output:
        output.write(f"{name}={value}\n")


def main(step: str) -> int:
    try:
        code = {"install": install, "run": run}[step](Path(os.environ["RUNNER_TEMP"]))
    except InvalidInput as error:
        sys.stderr.write(f"{error}\n")
        code = MALFORMED_REQUEST
    if step == "run":
        set_output("exit-code", code)
    return code


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1]))
