"""The commands of the manual work, when those of one page are run in order in a new directory.

An HTML comment on a line before a code block changes what happens to it:

    <!-- file: NAME -->        The block is saved as this file.
    <!-- exit: 0 1 -->         Its commands exit with one of these codes, instead of 0.
    <!-- not run: REASON -->   It is skipped. test_commands.py still checks its flags.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain import Fault
from splitbrain.substrates.clocks.client import problems_here
from splitbrain.substrates.lossy_disk.client import why_impossible
from splitbrain.substrates.netns import NetnsSubstrate

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
TUTORIALS_WITH_TESTS = {"own-service", "simulate-your-service", "sweep-your-application"}
BLOCK = re.compile(r"((?:^<!-- [^\n]* -->\n+)*)^```(\w*)\n(.*?)^```", re.DOTALL | re.MULTILINE)
MINUTES = re.compile(r"(\bhunt\b.*--minutes) \S+")
FINDING = re.compile(r"(splitbrain (?:shrink|verify|known)) [a-z][a-z-]+(?!\S)")
SERVERS = {
    "etcd": "etcd",
    "redis": "redis-server",
    "postgres": "psql",
    "minio": "minio",
    "curl": "curl",
    "go build": "go",
}


def steps_of(page):
    """Yield the annotations and the text of each file to save, and of each script to run."""
    for comments, language, text in BLOCK.findall(page.read_text()):
        annotations = dict(re.findall(r"<!-- ([a-z ]+): (.*) -->", comments))
        assert annotations.keys() <= {"file", "exit", "not run"}, page
        if "not run" in annotations:
            continue
        joined = text.replace("\\\n", " ")
        if "file" in annotations:
            yield annotations, text
        elif language == "console":
            yield annotations, "\n".join(re.findall(r"(?m)^\$ (.*)", joined))
        elif language == "sh":
            yield annotations, joined


def pages():
    for section in ("getting-started", "concepts", "guides"):
        for page in sorted((DOCS / section).glob("*.md")):
            if page.stem not in TUTORIALS_WITH_TESTS and any(steps_of(page)):
                yield page


def missing_features(script):
    """Yield, for each feature of the kernel that the script needs, why it is missing, if it is."""
    for command in script.splitlines():
        if "--on sim" in command:
            continue
        if re.search(r"--nemesis \S*(power|disk-)|at=disk-call", command):
            yield why_impossible()
        if re.search(r"--nemesis \S*clock", command):
            yield problems_here()["vdso"]
        if "--on netns" in command or "hunt --load splitbrain.toml" in command:
            yield NetnsSubstrate().missing.get(Fault.PARTITION)


def run_script(script, exit_codes, directory):
    """Run every line of the script, and stop at the first with an unexpected exit code."""
    guard = f"trap 'case $? in {'|'.join(exit_codes)}) ;; *) exit 99;; esac' ERR\n"
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    if FINDING.search(script):  # the hunt may have found another symptom first
        first, *_ = json.loads((directory / "store/hunt/hunt.json").read_text())["findings"]
        script = FINDING.sub(rf"\1 {first}", script)
    run = subprocess.run(
        ["bash", "-c", guard + MINUTES.sub(r"\1 0.5", script)],
        cwd=directory,
        env={**os.environ, "PATH": path},
        capture_output=True,
        text=True,
        check=False,
    )
    assert str(run.returncode) in exit_codes, f"{script}\n{run.stdout}\n{run.stderr}"


@pytest.mark.processes
@pytest.mark.timeout(1200)
@pytest.mark.deep_except("checking-histories")
@pytest.mark.parametrize("page", list(pages()), ids=lambda page: page.stem)
def test_the_commands_of_a_page_work(page, tmp_path):
    steps = list(steps_of(page))
    for system, program in SERVERS.items():
        if any(system in text for _, text in steps) and not shutil.which(program):
            pytest.skip(f"{system} is not installed")
    scripts = "\n".join(text for annotations, text in steps if "file" not in annotations)
    if reason := next(filter(None, missing_features(scripts)), None):
        pytest.skip(reason)
    for name in ("examples", "drills", "experiments"):
        shutil.copytree(ROOT / name, tmp_path / name)
    for annotations, text in steps:
        if "file" in annotations:
            path = tmp_path / annotations["file"]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        else:
            run_script(text, annotations.get("exit", "0").split(), tmp_path)
