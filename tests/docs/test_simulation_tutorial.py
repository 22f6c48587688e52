"""The simulation tutorial works with whichever failure its hunt finds."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
EXAMPLE = ROOT / "examples/replicated_register"
PAGE = (ROOT / "docs/getting-started/simulate-your-service.md").read_text()
((BUG, FIX),) = re.findall(r"```diff\n-(.*)\n\+(.*)\n", PAGE)
DEBUGGER_INPUT = "".join(re.findall(r"^\(Pdb\) (.*\n)", PAGE, flags=re.MULTILINE))


def documented(start):
    return next(line for line in PAGE.splitlines() if line.startswith(start))


def execute(directory, command, *exit_codes):
    done = subprocess.run(
        ["/bin/sh", "-c", command],
        cwd=directory,
        env={**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.defpath}"},
        input=DEBUGGER_INPUT,
        capture_output=True,
        text=True,
        check=False,
    )
    print(done.stdout, done.stderr)
    assert done.returncode in exit_codes
    return done.stdout


def test_the_breakpoint_and_the_fix_match_the_example():
    number = int(re.search(r"break (\d+)", DEBUGGER_INPUT)[1])
    before, _, after = (EXAMPLE / "server.py").read_text().splitlines()[number - 2 : number + 1]
    assert before.strip().startswith("latest = ")
    assert after.strip() == BUG


@pytest.mark.deep
def test_the_generated_test_fails_until_the_bug_is_fixed(tmp_path):
    example = shutil.copytree(EXAMPLE, tmp_path / "tutorial")
    execute(example, documented("splitbrain hunt register") + " --jobs 1", 1)
    execute(example, documented("splitbrain shrink") + " --minutes 0.2", 0)
    replay = documented("splitbrain replay")
    assert any(
        "'accepted'" in execute(example, replay.replace("n1@", f"{node}@"), 0, 4)
        for node in ("n1", "n2", "n3")
    )
    execute(example, documented("cp store/"), 0)
    assert "PRESENT" in execute(example, documented("splitbrain verify"), 1)
    (example / "server.py").write_text((EXAMPLE / "server.py").read_text().replace(BUG, FIX))
    assert "GONE" in execute(example, documented("splitbrain verify"), 0)
    shutil.copy(EXAMPLE / "server.py", example)

    moved = example.rename(tmp_path / "moved")
    assert "splitbrain: 1 invalid" in execute(moved, documented("pytest test_"), 1)
    server = moved / "server.py"
    server.write_text(server.read_text().replace(BUG, FIX))
    assert "1 passed" in execute(moved, documented("pytest test_"), 0)
