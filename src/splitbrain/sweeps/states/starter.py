"""Writes a check that accepts only the legitimate results of an action, for a shell or for pytest."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from splitbrain.sweeps.states.probes import Probe
from splitbrain.sweeps.states.tables import Argument, Command

Language = Literal["shell", "pytest"]


class Situation(NamedTuple):
    """When a result is legitimate, as a condition in each language. "" is always true."""

    meaning: str
    in_shell: str = ""
    in_python: str = ""


ONCE: Final = Situation("the action took effect once")
UNTOUCHED: Final = Situation(
    "it failed, and changed nothing", '[ "$SPLITBRAIN_ACT" = unknown ]', "not outcome.ok"
)
ONCE_OF_TWO: Final = ONCE._replace(
    in_shell='[ "$SPLITBRAIN_DOUBLE" != ok,ok ]', in_python="outcome.double != (True, True)"
)
TWICE: Final = Situation(
    "it was submitted twice, with the result of two in a row",
    '[ -n "$SPLITBRAIN_DOUBLE" ]',
    "outcome.double",
)

_PYTHON: Final = """\
import subprocess


def check_state(sweep, outcome):
    def read(script):
        arguments = [sweep.url(name) for name in {placeholders!r}]
        return subprocess.check_output(["sh", "-c", script, "sh", *arguments], text=True).strip()

    @sweep.eventually
    def state_is_legitimate():
        state = {{
{readings}
        }}
        legitimate = []
{results}
        assert state in legitimate
"""
_PYTHON_DRIVER: Final = """
import os, sys, types
urls = dict(zip({placeholders!r}, sys.argv[1:]))
double = tuple(word == "ok" for word in os.environ["SPLITBRAIN_DOUBLE"].split(",") if word)
check_state(
    types.SimpleNamespace(url=urls.get, eventually=lambda check: check()),
    types.SimpleNamespace(ok=os.environ["SPLITBRAIN_ACT"] == "ok", double=double),
)
"""
"""Calls the function in a separate process, in place of the user's test."""


class LegitimateResult(NamedTuple):
    """What each probe prints in a situation."""

    situation: Situation
    outputs: Sequence[str]


class StarterCheck(NamedTuple):
    """The text of a check, and the placeholders that it reads."""

    language: Language
    text: str
    placeholders: Sequence[str]

    @property
    def command(self) -> Command:
        """Exits with 1 if the check fails."""
        arguments = map(Argument, self.placeholders)
        if self.language == "shell":
            return ("sh", "-c", self.text, "sh", *arguments)
        driver = _PYTHON_DRIVER.format(placeholders=list(self.placeholders))
        return (sys.executable, "-I", "-c", self.text + driver, *arguments)

    def file_name(self, number: int) -> str:
        suffix = "" if number == 1 else f"_{number}"
        return f"check{suffix}.sh" if self.language == "shell" else f"check_state{suffix}.py"

    def usage(self, path: str, *, has_check: bool) -> str:
        """Explain how to add the check to the test."""
        if self.language == "pytest":
            return (
                f"copy the function in {path} into the test's file, and end the test with "
                "check_state(sweep, outcome), given the result of sweep.act"
            )
        words = ["sh", shlex.quote(path), *(f"{{{name}}}" for name in self.placeholders)]
        verb = "combine your check with" if has_check else "add"
        return f"{verb} --check {shlex.quote(' '.join(words))}"


def starter_check(
    language: Language, probes: Sequence[Probe], results: Sequence[LegitimateResult]
) -> StarterCheck:
    placeholders: list[str] = []
    scripts: dict[str, str] = {}
    for probe in probes:
        is_taken = probe.name in scripts or probe.name == "state"
        name = f"{probe.name}_{len(scripts) + 1}" if is_taken else probe.name
        scripts[name] = probe.script(placeholders)
    if language == "shell":
        text = _shell_text(scripts, results)
    else:
        text = _python_text(scripts, results, placeholders)
    return StarterCheck(language, text, placeholders)


def _shell_text(scripts: dict[str, str], results: Sequence[LegitimateResult]) -> str:
    lines = [f"{name}=$({script}) || exit 126" for name, script in scripts.items()]
    variables = " ".join(f"{name}=${name}" for name in scripts)
    lines.append(f'state="{variables}"')
    for situation, outputs in results:
        state = " ".join(f"{name}={text}" for name, text in zip(scripts, outputs, strict=True))
        tests = [f'[ "$state" = {shlex.quote(state)} ]', situation.in_shell, "exit 0"]
        lines.append(f"{' && '.join(filter(None, tests))}  # {situation.meaning}")
    lines.append('echo "unexpected state: $state"; exit 1')
    return "\n".join(lines) + "\n"


def _python_text(
    scripts: dict[str, str], results: Sequence[LegitimateResult], placeholders: list[str]
) -> str:
    readings = [f"            {name!r}: read({script!r})," for name, script in scripts.items()]
    lines = []
    for situation, outputs in results:
        state = dict(zip(scripts, outputs, strict=True))
        line = f"legitimate.append({state!r})  # {situation.meaning}"
        if situation.in_python:
            lines += [f"        if {situation.in_python}:", f"            {line}"]
        else:
            lines.append(f"        {line}")
    return _PYTHON.format(
        placeholders=placeholders, readings="\n".join(readings), results="\n".join(lines)
    )
