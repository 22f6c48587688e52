"""Golden-file scenes that drive a few stores command by command, as in ``tests/cluster/raft``.

``pytest tests/cluster/store --rewrite`` records the actual output, so a new scene only needs its
commands.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from .script import Script

SCENES = sorted((Path(__file__).parent / "golden").glob("*.txt"))


@pytest.mark.parametrize("path", SCENES, ids=lambda path: path.stem)
def test_scene(path: Path, request: pytest.FixtureRequest) -> None:
    text, script, blocks = path.read_text(), Script(), []
    for block in text.strip().split("\n\n"):
        commands = block.split("\n----")[0]
        blocks.append("\n".join([commands, "----", *script.run(commands.splitlines()[-1])]))
    actual = "\n\n".join(blocks) + "\n"
    if request.config.getoption("--rewrite"):
        path.write_text(actual)
    else:
        assert actual == text
