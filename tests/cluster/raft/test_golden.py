"""Golden-file scenes that drive a few Raft nodes command by command.

Each file in ``golden/`` is a sequence of blocks. A block has optional comments, a command,
``----``, and the expected output. ``pytest tests/cluster/raft --rewrite`` records the actual
output, so a new scene only needs its commands.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from .script import Script

SCENES = sorted((Path(__file__).parent / "golden").glob("*.txt"))


def play(text: str) -> str:
    script = Script()
    blocks = []
    for block in text.strip().split("\n\n"):
        commands = block.split("\n----")[0]
        blocks.append("\n".join([commands, "----", *script.run(commands.splitlines()[-1])]))
    return "\n\n".join(blocks) + "\n"


@pytest.mark.parametrize("path", SCENES, ids=lambda path: path.stem)
def test_scene(path: Path, request: pytest.FixtureRequest) -> None:
    text = path.read_text()
    if request.config.getoption("--rewrite"):
        path.write_text(play(text))
        return
    assert play(text) == text


@pytest.mark.parametrize(
    "path", [one for one in SCENES if "_bug_" in one.name], ids=lambda path: path.stem
)
def test_bug_scene_fails_with_the_bug_and_passes_without_it(path: Path) -> None:
    broken = re.compile("BROKEN|PANIC")
    text = path.read_text()
    assert broken.search(text)
    assert not broken.search(play(re.sub(r" bug:\S+", "", text)))
