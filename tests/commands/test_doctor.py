"""``splitbrain doctor`` on machines that lack something: one line says so, the others do not change."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from click.testing import Result

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.errors import SplitbrainError
from splitbrain.runner.catalog import builtin
from splitbrain.runner.doctor import diagnose
from splitbrain.runner.resolve import resolve

COMMAND = (sys.executable, "-m", "splitbrain")
FORGET = "import sys; sys.modules.update(docker=None, requests=None, psycopg=None)"
WITHOUT_PACKAGES = (sys.executable, "-c", f"{FORGET}; from splitbrain.cli import main; main()")


def call(
    tmp_path: Path, *words: str, tool: Sequence[str] = COMMAND, **environment: str
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*tool, *words],
        cwd=tmp_path,
        env={**os.environ, "XDG_STATE_HOME": str(tmp_path / "state"), **environment},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


def rows(completed: subprocess.CompletedProcess[str]) -> dict[str, tuple[str, str]]:
    """The answer for each subject: yes or no, and the details."""
    assert completed.returncode == 0, completed.stderr
    assert completed.stderr == ""
    answers = {}
    for line in completed.stdout.splitlines():
        subject, _, rest = line.partition("  ")
        answer, _, details = rest.strip().partition(" ")
        answers[subject] = (answer, details.strip())
    return answers


def one_reason(answers: dict[str, tuple[str, str]], words: str) -> None:
    """Docker is not possible, which is reported once; the other answers do not change."""
    answer, details = answers["--on docker"]
    assert answer == "no"
    assert words in details
    assert not [subject for subject in answers if subject.startswith("docker: ")]
    assert answers["local: partition"] == ("yes", "")


def refused(tmp_path: Path, words: str, **call_options: object) -> None:
    arguments = ("run", "register", "--on", "docker", "--time-limit", "1")
    completed = call(tmp_path, *arguments, **call_options)  # type: ignore[arg-type]
    assert completed.returncode == 4
    assert completed.stderr.startswith("splitbrain: ")
    assert words in completed.stderr.splitlines()[0]
    assert "Traceback" not in completed.stderr


def test_no_engine(tmp_path: Path) -> None:
    nowhere = {"DOCKER_HOST": f"unix://{tmp_path}/nothing.sock"}
    words = f"no Docker engine answers at unix://{tmp_path}/nothing.sock: start it"
    one_reason(rows(call(tmp_path, "doctor", **nowhere)), words)
    refused(tmp_path, words, **nowhere)


def test_no_package(tmp_path: Path, invoke: Callable[..., Result]) -> None:
    words = "the Python package docker is missing: pip install 'splitbrain[docker]'"
    answers = rows(call(tmp_path, "doctor", tool=WITHOUT_PACKAGES))
    one_reason(answers, words)
    missing = "the Python package psycopg is missing: pip install 'splitbrain[postgres]'"
    assert answers["--system postgres"] == ("no", missing)
    assert answers["--system minitikv"] == ("yes", "")
    refused(tmp_path, words, tool=WITHOUT_PACKAGES)
    assert invoke("heal").stdout == "nothing to heal\n"


def test_no_permission(tmp_path: Path) -> None:
    socket = Path("/var/run/docker.sock")
    if not socket.exists() or os.environ.get("DOCKER_HOST"):
        pytest.skip("needs an engine at its usual place")
    nobody = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"]
    if os.geteuid() or not shutil.which("setpriv"):
        pytest.skip("needs root and util-linux's setpriv, to be nobody")
    probe = [*nobody, sys.executable, "-c", "import splitbrain.cli"]
    if subprocess.run(probe, capture_output=True, check=False).returncode:
        pytest.skip("nobody may not read this Python here")
    answers = rows(call(Path("/"), "doctor", tool=[*nobody, *COMMAND], HOME=str(tmp_path)))
    one_reason(
        answers, f"no permission to use the Docker engine at unix://{socket}: join the group"
    )


@pytest.mark.docker
def test_an_engine() -> None:
    answers = {subject: (answer, why) for subject, answer, why in diagnose(builtin())}
    if answers["--on docker"][0] == "no":
        pytest.skip(f"docker: {answers['--on docker'][1]}")
    assert answers["docker: engine"][0] == "yes"
    answer, details = answers["docker: image"]
    assert answer == "yes" or "splitbrain image build" in details
    for fault in Fault:
        answer, details = answers[f"docker: {fault}"]
        assert answer == "yes" or len(details) > 10


SPEC_FIELDS: dict[Fault, dict[str, object]] = {
    Fault.ONE_WAY: {"nemesis": ("partition",), "options": {"shapes": "one-way-in"}},
    Fault.CLIENT_LINKS: {"nemesis": ("client-net",)},
}
"""Fields of a spec that need a kind, for kinds that are no names of faults."""


@pytest.mark.parametrize("place", ["sim", "local", "docker", "ssh"])
def test_it_says_what_a_run_would_say(place: str) -> None:
    """It says yes to each fault that a run accepts, and no with the run's own reason to the others."""
    names = builtin()
    answers = {subject: (answer, why) for subject, answer, why in diagnose(names)}
    substrate_answer = answers[f"--on {place}"]
    if place == "ssh" and substrate_answer[0] == "yes":
        pytest.skip("a run asks its hosts")
    for fault in Fault:
        fields = SPEC_FIELDS.get(fault)
        if fields is None:
            fields = {"schedule": (ScheduledFault(time_ns=0, f=f"start-{fault}"),)}
        answer, why = answers.get(f"{place}: {fault}", substrate_answer)
        spec = TestSpec(workload="register", substrate=place, **fields)  # type: ignore[arg-type]
        if answer == "yes":
            resolve(spec, names)
        else:
            with pytest.raises(SplitbrainError) as refusal:
                resolve(spec, names)
            assert why in str(refusal.value), fault
