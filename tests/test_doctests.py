"""Run every docstring example."""

from __future__ import annotations

import doctest
import importlib
from pathlib import Path

import pytest

import splitbrain

SOURCE = Path(splitbrain.__file__).parent
MODULES = [
    ".".join(("splitbrain", *path.relative_to(SOURCE).with_suffix("").parts))
    for path in sorted(SOURCE.rglob("*.py"))
    if ">>> " in path.read_text()
]


@pytest.mark.parametrize("name", MODULES)
def test_docstring_examples_pass(name: str) -> None:
    failed, tried = doctest.testmod(importlib.import_module(name.removesuffix(".__init__")))
    assert (failed, tried > 0) == (0, True)
