"""The custom system in the reference for watches passes, and fails if it drops events."""

import re
import shlex
from pathlib import Path

import pytest

from splitbrain.results.runs import read_run
from tests.commands import conftest

tool = conftest.tool

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "reference" / "workload-details.md").read_text()
EXAMPLE = "examples/my_feed/my_feed.py"
SOURCE = (ROOT / EXAMPLE).read_text()


def test_code_block_is_copied_from_the_example():
    (block,) = re.findall(r"```python\n(.*?)```", PAGE, flags=re.DOTALL)
    assert block in SOURCE


@pytest.mark.processes
@pytest.mark.parametrize(
    ("condition", "verdict"), [("", "VALID"), ("AND revision % 20 > 0", "INVALID")]
)
def test_example_is_valid_unless_it_drops_events(tool, condition, verdict):
    assert condition in PAGE
    (tool.directory / "feed.py").write_text(SOURCE.replace("ORDER BY", f"{condition} ORDER BY"))
    (command,) = re.findall(r"^splitbrain (.*my-feed.*)$", PAGE, flags=re.MULTILINE)
    arguments = shlex.split(command.replace(EXAMPLE, "feed.py"))
    completed = tool.call(*arguments, "--time-limit", 2, "--option", "catch-up-seconds=2")
    assert re.search(f"^{verdict}: ", completed.stdout, re.MULTILINE), completed
    kinds = {anomaly.kind for anomaly in read_run(tool.run_directory()).result.anomalies}
    assert ("lost-event" in kinds) == bool(condition)
