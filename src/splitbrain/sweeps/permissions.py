"""Derives what a sweep's sandbox permits from the user's settings, and creates its directory."""

from __future__ import annotations

import importlib.util
import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from splitbrain.results.runs import fresh_directory, replacement_of
from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.sandbox.messages import Permissions
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.settings import SweepSettings


def permissions_of(
    exclude: object, writable: Iterable[str | Path], *, has_containers: bool
) -> Permissions:
    """Raise RequestError if ``exclude`` is invalid."""
    _store_bytecode()
    patterns = SweepSettings.of({"exclude": exclude}).exclude
    paths = [os.path.abspath(os.path.expanduser(path)) for path in writable]
    return Permissions(list(Exclusions(patterns).links()), paths, has_containers)


def _store_bytecode() -> None:
    """The sandbox discards bytecode, so every sweep would otherwise compile splitbrain again."""
    source = str(Path(__file__).with_name("execution.py"))
    may_write = not sys.dont_write_bytecode and os.access(os.path.dirname(source), os.W_OK)
    if may_write and not os.path.exists(importlib.util.cache_from_source(source)):
        subprocess.run(
            [sys.executable, "-P", "-c", f"import {__package__}.execution"], check=False
        )


def permit_report(path: Path) -> None:
    """Let ``write_bytes`` replace a real file."""
    inside.current().make_writable(path)
    inside.current().make_writable(replacement_of(path))


def create_sweep_directory(parent: Path, store: Path, subdirectory: str) -> Path:
    """Only the new directory stays writable, so that a test cannot remove earlier results."""
    sandbox = inside.current()
    with (
        sandbox.writing(store),
        fresh_directory(parent, store, "a sweep directory") as directory,
    ):
        (directory / subdirectory).mkdir()
    sandbox.make_writable(directory)
    return directory
