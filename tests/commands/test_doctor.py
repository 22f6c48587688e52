"""``splitbrain doctor``: its summary, and how its details report a missing dependency."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from click.testing import Result
from msgspec.structs import replace

from splitbrain import Server, SystemUnderTest
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.env.install_hints import missing_package
from splitbrain.errors import HostError, RequestError, SplitbrainError, Unsupported
from splitbrain.runner.catalog import builtin
from splitbrain.runner.doctor import diagnose, summarize
from splitbrain.runner.resolve import resolve

COMMAND = (sys.executable, "-m", "splitbrain")
FORGET = "import sys; sys.modules.update(docker=None, requests=None, psycopg=None)"
WITHOUT_PACKAGES = (sys.executable, "-c", f"{FORGET}; from splitbrain.cli import main; main()")


def call(
    tmp_path: Path, *args: str, tool: Sequence[str] = COMMAND, **environment: str
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*tool, *args],
        cwd=tmp_path,
        env={**os.environ, "XDG_STATE_HOME": str(tmp_path / "state"), **environment},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


def rows(completed: subprocess.CompletedProcess[str]) -> dict[str, tuple[str, str]]:
    """Return each feature's status, yes or no, and its note."""
    assert completed.returncode == 0, completed.stderr
    assert completed.stderr == ""
    statuses = {}
    for line in completed.stdout.splitlines():
        subject, _, rest = line.partition("  ")
        status, _, details = rest.strip().partition(" ")
        statuses[subject] = (status, details.strip())
    return statuses


def assert_docker_unavailable(statuses: dict[str, tuple[str, str]], message: str) -> None:
    """Check that Docker is reported as unavailable exactly once, without affecting other rows."""
    status, details = statuses["--on docker"]
    assert status == "no"
    assert message in details
    assert not [subject for subject in statuses if subject.startswith("docker: ")]
    assert statuses["local: partition"] == ("yes", "")


def assert_run_is_rejected(tmp_path: Path, message: str, **call_options: object) -> None:
    arguments = ("run", "register", "--on", "docker", "--time-limit", "1")
    completed = call(tmp_path, *arguments, **call_options)  # type: ignore[arg-type]
    assert completed.returncode == 4
    assert completed.stderr.startswith("splitbrain: ")
    assert message in completed.stderr.splitlines()[0]
    assert "Traceback" not in completed.stderr


def test_summary_fits_on_one_screen(tmp_path: Path) -> None:
    completed = call(tmp_path, "doctor", tool=WITHOUT_PACKAGES)
    assert completed.returncode == 0, completed.stderr
    assert "\n  docker      unavailable: " in completed.stdout
    assert "postgres" in completed.stdout.partition("not installed  ")[2]
    features = [feature for feature, _, _ in diagnose(builtin())]
    worst_case = [
        (feature, "yes" if feature.endswith("minitikv") else "no", "a long reason " * 30)
        for feature in features
    ]
    for lines in (completed.stdout.splitlines(), summarize(worst_case)):
        assert len(lines) <= 24
        assert max(map(len, lines)) <= 80


def test_missing_docker_engine_is_reported(tmp_path: Path) -> None:
    nowhere = {"DOCKER_HOST": f"unix://{tmp_path}/nothing.sock"}
    message = f"cannot connect to the Docker engine at unix://{tmp_path}/nothing.sock. Start it"
    assert_docker_unavailable(rows(call(tmp_path, "doctor", "--details", **nowhere)), message)
    assert_run_is_rejected(tmp_path, message, **nowhere)


def test_missing_python_package_is_reported(
    tmp_path: Path, invoke: Callable[..., Result]
) -> None:
    message = missing_package("docker", "splitbrain[docker]")
    statuses = rows(call(tmp_path, "doctor", "--details", tool=WITHOUT_PACKAGES))
    assert_docker_unavailable(statuses, message)
    missing = missing_package("psycopg", "splitbrain[postgres]")
    assert statuses["--system postgres"] == ("no", missing)
    assert statuses["--system minitikv"] == ("yes", "")
    assert_run_is_rejected(tmp_path, message, tool=WITHOUT_PACKAGES)
    assert invoke("heal").stdout == "nothing to heal\n"


def test_missing_docker_permission_is_reported(tmp_path: Path) -> None:
    socket = Path("/var/run/docker.sock")
    if not socket.exists() or os.environ.get("DOCKER_HOST"):
        pytest.skip("needs a Docker engine at the default socket")
    nobody = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"]
    if os.geteuid() or not shutil.which("setpriv"):
        pytest.skip("needs root and util-linux's setpriv, to run as the user nobody")
    probe = [*nobody, sys.executable, "-c", "import splitbrain.cli"]
    if subprocess.run(probe, capture_output=True, check=False).returncode:
        pytest.skip("the user nobody cannot read this Python installation")
    statuses = rows(
        call(Path("/"), "doctor", "--details", tool=[*nobody, *COMMAND], HOME=str(tmp_path))
    )
    assert_docker_unavailable(
        statuses, f"no permission to use the Docker engine at unix://{socket}. Add your user"
    )


@pytest.mark.docker
def test_working_docker_engine_is_reported() -> None:
    statuses = {subject: (status, reason) for subject, status, reason in diagnose(builtin())}
    if statuses["--on docker"][0] == "no":
        pytest.skip(f"docker: {statuses['--on docker'][1]}")
    assert statuses["docker: engine"][0] == "yes"
    status, details = statuses["docker: image"]
    assert status == "yes" or "splitbrain image build" in details
    for fault in Fault:
        status, details = statuses[f"docker: {fault}"]
        assert status == "yes" or len(details) > 10


SPEC_FIELDS: dict[Fault, dict[str, object]] = {
    Fault.ONE_WAY: {"nemesis": ("partition",), "options": {"shapes": "one-way-in"}},
    Fault.CLIENT_LINKS: {"nemesis": ("client-net",)},
}
"""The spec fields that request each fault kind that has no fault of the same name."""


@pytest.mark.parametrize("substrate", ["sim", "local", "docker", "ssh"])
def test_doctor_agrees_with_run_on_supported_faults(substrate: str) -> None:
    """For an unsupported fault, doctor gives the same reason as the run's error message."""
    names = builtin()
    statuses = {subject: (status, reason) for subject, status, reason in diagnose(names)}
    substrate_answer = statuses[f"--on {substrate}"]
    if substrate == "ssh" and substrate_answer[0] == "yes":
        pytest.skip("support over ssh depends on the hosts")
    for fault in Fault:
        fields = SPEC_FIELDS.get(fault)
        if fields is None:
            fields = {"schedule": (ScheduledFault(time_ns=0, f=f"start-{fault}"),)}
        status, reason = statuses.get(f"{substrate}: {fault}", substrate_answer)
        spec = TestSpec(workload="register", substrate=substrate, **fields)  # type: ignore[arg-type]
        if status == "yes":
            resolve(spec, names)
        else:
            with pytest.raises(SplitbrainError) as caught:
                resolve(spec, names)
            assert reason in str(caught.value), fault


def test_an_interpreter_that_cannot_be_executed_is_reported(tmp_path: Path) -> None:
    python = tmp_path / "python"
    python.touch()
    code = (
        f"import sys; sys.executable = {str(python)!r}; from splitbrain.cli import main; main()"
    )
    statuses = rows(call(tmp_path, "doctor", "--details", tool=(sys.executable, "-c", code)))
    for feature in ("python", "local: vdso"):
        assert statuses[feature][0] == "no"
        assert f"cannot execute {python}" in statuses[feature][1]


@pytest.mark.parametrize(
    ("program", "error", "status"),
    [
        ("no-such-server", RequestError("too few nodes"), "no"),
        ("sh", Unsupported("the server is too old"), "no"),
        ("sh", HostError("the server cannot be executed"), "no"),
        ("sh", RequestError("an option is missing"), "yes"),
    ],
)
def test_another_error_does_not_make_a_system_available(
    program: str, error: SplitbrainError, status: str
) -> None:
    class Store(SystemUnderTest):
        client = dict
        server = Server(requires={program: "store"})

        def validate(self, spec: TestSpec) -> None:
            raise error

    catalog = replace(builtin(), systems={"store": Store}, substrates={})
    assert diagnose(catalog)[-1][:2] == ("--system store", status)
