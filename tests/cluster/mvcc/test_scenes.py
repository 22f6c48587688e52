"""Runs the scenes in ``scenes/``, which cover each transaction rule. ``bench`` defines the syntax."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cluster import scenes

from .bench import Bench, run

SCENES = sorted((Path(__file__).parent / "scenes").glob("*.txt"))


@pytest.mark.parametrize("path", SCENES, ids=lambda path: path.stem)
def test_scene(path: Path, request: pytest.FixtureRequest) -> None:
    scenes.check(path, request, lambda text: scenes.play(text, Bench, run))
