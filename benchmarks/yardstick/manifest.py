"""Reads cases.toml."""

from __future__ import annotations

import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

HERE = Path(__file__).resolve().parent


@dataclass(frozen=True)
class Variant:
    """One program to sweep. A defect has a defective and a fixed variant.

    A worker is correct, and has two variants with planted bugs.

    Attributes:
        pypi: a release that replaces the one in requirements.txt.
        conda: a package of conda-forge, whose programs are put on the PATH.
        arguments: further arguments of the sweep, such as a pytest plugin with the fix.
    """

    name: Literal["defective", "fixed", "correct", "loss", "duplicate"]
    pypi: str = ""
    conda: str = ""
    arguments: str = ""


@dataclass(frozen=True)
class Case:
    """An entry of cases.toml.

    Attributes:
        kind: how the sweep gets its actions: from commands, a marked test or an existing suite.
        arguments: further arguments of the sweep.
        sdist: the source distribution on PyPI in whose directory a suite runs.
        packages: releases that are installed with their dependencies, and precede requirements.txt.
        env: environment variables of the sweep.
        evidence: a regular expression. An invalid verdict has found the defect only if it matches.
        same_cause_as: the case that already counts this defect.
    """

    name: str
    kind: Literal["commands", "marked", "suite"]
    variants: tuple[Variant, ...]
    env: dict[str, str]
    arguments: str = ""
    sdist: str = ""
    packages: str = ""
    evidence: str = ""
    same_cause_as: str = ""

    @property
    def file(self) -> Path:
        return HERE / "cases" / f"{self.name.replace('-', '_')}.py"


def read_cases() -> list[Case]:
    manifest = tomllib.loads((HERE / "cases.toml").read_text())
    defects = [
        _case(name, entry, ["defective", "fixed"]) for name, entry in manifest["defect"].items()
    ]
    correct = [_case(name, entry, ["correct"]) for name, entry in manifest["correct"].items()]
    workers = [
        _case(f"{name}-worker", entry, ["correct", "loss", "duplicate"])
        for name, entry in manifest["worker"].items()
    ]
    return defects + correct + workers


def _case(name: str, entry: dict[str, Any], variant_names: list[Any]) -> Case:
    variants = tuple(Variant(variant, **entry.pop(variant, {})) for variant in variant_names)
    return Case(name=name, variants=variants, env=entry.pop("env", {}), **entry)
