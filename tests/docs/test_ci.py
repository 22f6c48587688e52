"""The scripts in the CI templates, in the GitHub action and in docs/guides/ci.md work as written."""

from __future__ import annotations

import glob
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tarfile
import xml.etree.ElementTree as ET
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from splitbrain.cli import main

ROOT = Path(__file__).resolve().parents[2]
GITHUB = ROOT / "docs" / "ci" / "github-actions.yml"
GITLAB = ROOT / "docs" / "ci" / "gitlab-ci.yml"
ACTION = ROOT / "action.yml"
PAGE = ROOT / "docs" / "guides" / "ci.md"
REFERENCE = ROOT / "docs" / "reference" / "ci.md"

DRILL = """
name = "tiny"
[defaults]
workload = "register"
on = "sim"
time-limit = 1
[[scenario]]
name = "fine"
[[scenario]]
name = "a bug that is not there"
seeds = [5]
expect = "invalid"
"""


def read(path: Path) -> dict[str, Any]:
    return yaml.safe_load(path.read_text())  # type: ignore[no-any-return]


def github_steps() -> list[dict[str, Any]]:
    return read(GITHUB)["jobs"]["drill"]["steps"]  # type: ignore[no-any-return]


def action_steps() -> list[dict[str, Any]]:
    return read(ACTION)["runs"]["steps"]  # type: ignore[no-any-return]


def gitlab_script(*keys: str) -> str:
    job = read(GITLAB)["chaos"]
    return "\n".join(line for key in keys for line in job[key])


def scripts() -> dict[str, str]:
    """Return all shell scripts in the templates and the action, by name."""
    steps = {f"github: {step['name']}": step["run"] for step in github_steps() if "run" in step}
    steps |= {
        f"action: {step['name']}": step["run"] for step in action_steps() if "run" in step
    }
    return {**steps, "gitlab": gitlab_script("before_script", "script")}


def script(name: str) -> str:
    return scripts()[name]


@pytest.mark.parametrize("name", scripts())
def test_scripts_are_valid_shell_without_interpolated_values(name: str) -> None:
    text = script(name)
    done = subprocess.run(
        ["bash", "-n"], input=text, text=True, capture_output=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert "${{" not in text, (
        "the shell would execute a value that is interpolated into a script"
    )
    assert not re.search(r"\beval\b", text)


def uploaded(step: dict[str, Any], **places: str) -> list[str]:
    """Return the paths of an upload step, with their expressions evaluated."""
    text = step["with"]["path"]
    for name, value in places.items():
        text = text.replace(f"${{{{ runner.{name} }}}}", value)
    return [line for line in text.splitlines() if line]


def test_templates_upload_after_a_failure_under_distinct_names() -> None:
    job = read(GITHUB)["jobs"]["drill"]
    kept = [step for step in job["steps"] if re.search("upload|save", step.get("uses", ""))]
    assert [step["if"] for step in kept] == ["always()", "always()"]
    assert "matrix.shard" in kept[1]["with"]["name"]
    assert job["strategy"]["fail-fast"] is False
    assert job["timeout-minutes"] > 45
    gitlab = read(GITLAB)["chaos"]
    assert gitlab["artifacts"]["when"] == gitlab["cache"]["when"] == "always"
    assert action_steps()[-1]["if"] == "always()"


@pytest.fixture
def workspace(tmp_path: Path) -> Path:
    """A user's checkout that contains a small drill, with ``splitbrain`` on the PATH."""
    (tmp_path / "drills").mkdir()
    (tmp_path / "drills" / "tiny.toml").write_text(DRILL)
    (tmp_path / "bin").mkdir()
    tool = tmp_path / "bin" / "splitbrain"
    tool.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m splitbrain "$@"\n')
    tool.chmod(0o755)
    return tmp_path


def run(workspace: Path, text: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run a script like a CI server, without a terminal and in a separate environment."""
    environment = {
        "PATH": f"{workspace / 'bin'}:{os.environ['PATH']}",
        "HOME": str(workspace),
        "CI": "true",
        **variables,
    }
    return subprocess.run(
        ["bash", "-e", "-o", "pipefail", "-c", text],
        cwd=workspace, env=environment, text=True, capture_output=True, check=False,
        stdin=subprocess.DEVNULL,
    )  # fmt: skip


def matched(workspace: Path, patterns: list[str]) -> list[str]:
    """Return the files that the upload patterns match, and assert that each pattern matches."""
    names = []
    for pattern in patterns:
        matches = glob.glob(pattern, root_dir=workspace)
        assert matches, pattern
        names += [Path(match).name for match in matches]
    return names


UPLOADED = ["failed.tar.gz", "index.html", "junit.xml", "summary.md", "drill.json"]


@pytest.mark.processes
def test_github_template_uploads_results_and_reruns_failed_seeds(workspace: Path) -> None:
    summary = workspace / "step-summary.md"
    summary.write_text("another tool\n")
    variables = {
        "GITHUB_ACTIONS": "true", "GITHUB_STEP_SUMMARY": str(summary), "DRILL": "drills/tiny.toml",
        "SHARD": "1/1", "DEADLINE": read(GITHUB)["jobs"]["drill"]["env"]["DEADLINE"],
    }  # fmt: skip
    done = run(workspace, script("github: Drill"), **variables)
    assert done.returncode == 1, done.stderr
    assert "\x1b" not in done.stdout + done.stderr
    assert matched(workspace, uploaded(github_steps()[-1])) == UPLOADED
    text = summary.read_text()
    assert text.startswith("another tool\n")
    assert text.count("\n## ✕ drill tiny: 1 of 2 scenarios") == 1
    assert "expected invalid, got VALID" in text
    with tarfile.open(workspace / "failed.tar.gz") as archive:
        names = archive.getnames()
    assert sum(name.endswith("/report.html") for name in names) == 1
    again = run(workspace, script("github: Drill"), **variables)
    assert again.returncode == 1
    first = re.search(r"1/2 +(\w+) +(.*?)  +seed (\d)", again.stdout)
    assert first is not None, again.stdout
    assert first.groups() == ("failed", "a bug that is not there", "5")


@pytest.mark.processes
def test_gitlab_template_runs_the_drill(workspace: Path) -> None:
    done = run(
        workspace, gitlab_script("script"), DRILL="drills/tiny.toml", DEADLINE="5m",
        CI_NODE_INDEX="1", CI_NODE_TOTAL="2", GITLAB_CI="true",
    )  # fmt: skip
    assert done.returncode in (0, 1), done.stderr
    artifacts = read(GITLAB)["chaos"]["artifacts"]
    assert matched(workspace, artifacts["paths"]) == UPLOADED
    (junit,) = glob.glob(artifacts["reports"]["junit"], root_dir=workspace)
    assert len(ET.parse(workspace / junit).getroot().findall("testsuite")) == 1
    assert (workspace / read(GITLAB)["chaos"]["cache"]["paths"][0]).is_dir()


RUN = "Run the command"


@pytest.fixture
def runner(workspace: Path) -> Path:
    """A workspace in which the action has installed splitbrain and pytest."""
    (workspace / "splitbrain").symlink_to(workspace)
    tool = workspace / "bin" / "pytest"
    tool.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m pytest "$@"\n')
    tool.chmod(0o755)
    return workspace


def artifact(workspace: Path) -> list[str]:
    """Return the names that the action uploads."""
    patterns = uploaded(action_steps()[-1], temp=str(workspace))
    return [Path(path).name for pattern in patterns for path in glob.glob(pattern)]


@pytest.mark.processes
def test_action_runs_the_drill(runner: Path) -> None:
    args = "--deadline 5m --seeds 'my seeds.toml'"
    done = run_action_step(runner, RUN, drill="drills/tiny.toml", args=args)
    assert done.returncode == 1, done.stderr
    assert (runner / "output").read_text() == "exit-code=1\n"
    assert (runner / "my seeds.toml").is_file()
    assert artifact(runner) == ["splitbrain-failed.tar.gz", *UPLOADED[1:]]


@pytest.mark.processes
def test_action_runs_a_hunt(runner: Path) -> None:
    args = "register --minutes 0.02 --jobs 1 --seed 1"
    done = run_action_step(runner, RUN, command="hunt", args=args)
    assert done.returncode in (0, 3), done.stderr  # a slow machine may complete no run
    assert artifact(runner) == ["hunt"]
    assert (runner / "splitbrain-store/hunt/index.html").is_file()


SHOP = """
import urllib.request, pytest, splitbrain as sb
SYSTEMS = {"shop": sb.Stack({"web": sb.Service(command="{python} -m http.server {port}")})}

@pytest.mark.sweep(SYSTEMS["shop"], faults=["lost-reply"], quiet_s=0.1, recovery_s=0.5)
def test_shop(sweep):
    assert sweep.act(lambda: urllib.request.urlopen(sweep.url("web")).read()).ok
"""


def blocks(language: str, page: Path = PAGE) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", page.read_text(), flags=re.DOTALL)


def documented_steps() -> list[dict[str, str]]:
    """Return the inputs of each use of the action in docs/guides/ci.md."""
    workflow, _gitlab, drill = blocks("yaml")
    jobs = yaml.safe_load(workflow.replace("${{ env.DEPTH }}", "full"))["jobs"]
    steps = [*jobs["sweep"]["steps"], *jobs["hunt"]["steps"], *yaml.safe_load(drill)]
    return [step["with"] for step in steps if step.get("uses") == "your-org/splitbrain@main"]


@pytest.mark.deep
@pytest.mark.processes
def test_action_runs_the_documented_sweep_and_uploads_its_failure(runner: Path) -> None:
    (runner / "test_shop.py").write_text(SHOP)
    done = run_action_step(runner, RUN, **documented_steps()[0])
    assert "INVALID: the test failed after a lost reply" in done.stdout, (
        done.stdout + done.stderr
    )
    junit = runner / "splitbrain-junit.xml"
    assert (runner / "output").read_text() == f"junit={junit}\nexit-code=1\n"
    assert artifact(runner) == [junit.name, "report.html", "sweep.json", "logs", "runs"]


@pytest.mark.processes
@pytest.mark.parametrize("kind", ["INT", "KILL"])
def test_canceled_sweep_leaves_no_process(runner: Path, kind: str) -> None:
    """splitbrain gets the signal during the sweep's first action."""
    (runner / "web.sh").write_text(
        f'echo $$ > pid; exec "{sys.executable}" -m http.server "$1"'
    )
    (runner / "shop.py").write_text(
        SHOP.replace("{python} -m http.server {port}", "sh web.sh {port}")
    )
    tool = runner / "bin" / "splitbrain"
    tool.write_text(tool.read_text().replace("exec", "echo $$ > sweep-pid; exec"))
    cancel = f"until [ -e acting ]; do sleep 0.1; done; kill -{kind} $(cat sweep-pid)"
    args = "--load shop.py --act 'sh -c \"touch acting; sleep 60\"' --check true --writable ."
    with subprocess.Popen(["timeout", "120", "sh", "-c", cancel], cwd=runner):
        done = run_action_step(runner, RUN, command="sweep", args=args)
    assert done.returncode == {"INT": 3, "KILL": 137}[kind], done.stdout + done.stderr
    if kind == "INT":
        assert artifact(runner) == [
            "splitbrain-junit.xml",
            "report.html",
            "sweep.json",
            "logs",
            "runs",
        ]
    assert run_action_step(runner, "Clean up").returncode == 0
    command_line = Path("/proc", (runner / "pid").read_text().strip(), "cmdline")
    assert not command_line.exists() or not command_line.read_text()


@pytest.mark.parametrize(
    ("inputs", "message"),
    [
        ({}, "drill: specify"),
        ({"command": "hunt", "drill": "smoke.toml"}, "drill: this input does not apply"),
        ({"command": "$(touch ran)"}, "command: unknown command '$(touch ran)'"),
    ],
)
def test_the_action_rejects_inputs_that_do_not_fit(
    runner: Path, inputs: dict[str, str], message: str
) -> None:
    assert run_action_step(runner, RUN, **inputs).stderr.startswith(message)
    assert (runner / "output").read_text() == "exit-code=2\n"


def run_action_step(
    workspace: Path, name: str, **inputs: str
) -> subprocess.CompletedProcess[str]:
    """Run a step of the action with these inputs, passed through its ``env`` as GitHub does."""
    values = {
        key: value.get("default") for key, value in read(ACTION)["inputs"].items()
    } | inputs
    expressions = {f"${{{{ inputs.{key} }}}}": value for key, value in values.items()}
    expressions["${{ github.action_path }}"] = inputs.get("action_path", str(ROOT))
    expressions["${{ steps.python.outputs.python-path }}"] = sys.executable
    (step,) = [step for step in action_steps() if step.get("name") == name]
    variables = {key: expressions[value] for key, value in step["env"].items()}
    return run(
        workspace,
        step["run"],
        RUNNER_TEMP=str(workspace),
        GITHUB_OUTPUT=str(workspace / "output"),
        **variables,
    )


@pytest.mark.parametrize(
    ("args", "words"),
    [
        ("", []),
        ("$(touch ran) `touch ran`", ["$(touch", "ran)", "`touch", "ran`"]),
        ("); touch ran; (", [");", "touch", "ran;", "("]),
        ('* ~ {a,b} "$HOME" #c', ["*", "~", "{a,b}", "$HOME", "#c"]),
        ("""-a 'b "c"' "" d\\ e \\\n  --f="ü g"\n""", ["-a", 'b "c"', "", "d e", "--f=ü g"]),
        ("--only 'unclosed", None),
    ],
)
def test_the_action_splits_args_without_expanding_them(
    workspace: Path, args: str, words: list[str] | None
) -> None:
    tool = workspace / "splitbrain" / "bin" / "splitbrain"
    tool.parent.mkdir(parents=True)
    tool.write_text("#!/bin/sh\nprintf '%s\\n' \"$@\"\n")
    tool.chmod(0o755)
    done = run_action_step(workspace, RUN, drill="$(touch ran) *.toml", args=args)
    assert not (workspace / "ran").exists()
    assert (workspace / "output").read_text() == f"exit-code={2 if words is None else 0}\n"
    if words is None:
        assert done.stderr.startswith("args: No closing quotation")
    else:
        received = done.stdout.splitlines()
        assert (received[1], received[6:]) == ("$(touch ran) *.toml", words)


@pytest.mark.parametrize("extras", ["postgress", "postgres] other[", "$(touch ran)"])
def test_the_action_rejects_an_unknown_extra(workspace: Path, extras: str) -> None:
    done = run_action_step(workspace, "Install splitbrain", extras=extras)
    assert done.returncode == 2
    assert done.stderr.startswith("extras: unknown extra")
    assert not (workspace / "ran").exists()


def test_the_action_leaves_the_callers_python_unchanged() -> None:
    assert action_steps()[0]["with"]["update-environment"] is False


@pytest.mark.parametrize("name", [f"action: {RUN}", "github: Drill"])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_to_the_steps_shell_reaches_the_drill(
    name: str, number: int, workspace: Path
) -> None:
    (workspace / "splitbrain").symlink_to(workspace)
    (workspace / "bin" / "splitbrain").write_text(
        f"#!{sys.executable}\nimport os, signal, sys, time\n"
        f"signal.signal({number:d}, lambda *_: sys.exit(3))\ntime.sleep(0.3)\n"
        f"os.kill(int(os.environ['STEP']), {number:d})\ntime.sleep(10)\n"
    )
    text = f"export STEP=$$\n{script(name)}\ntrue"  # bash -c would exec its last command
    inputs = {"ACTION_PATH": str(ROOT), "COMMAND": "drill", "DRILL": "tiny.toml", "ARGS": ""}
    done = run(workspace, text, RUNNER_TEMP=str(workspace), GITHUB_OUTPUT="out", **inputs)
    assert done.returncode == 3, done.stderr


def documented_commands() -> list[str]:
    """Return the commands of the pages on CI, including those of the GitLab jobs."""
    gitlab = yaml.safe_load(blocks("yaml")[1])
    shell = "".join(blocks("sh") + blocks("sh", REFERENCE))
    return [*shell.splitlines(), *gitlab["sweep"]["script"], *gitlab["hunt"]["script"]]


@pytest.fixture
def _documented_drill(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Change to a directory that contains the guide's drill."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "regressions.toml").write_text(blocks("toml")[0])


@cache
def known_flags(program: str, command: str = "") -> set[str]:
    if program == "pytest":
        argv = [sys.executable, "-m", "pytest", "--help"]
        text = subprocess.run(argv, text=True, capture_output=True, check=True).stdout
    else:
        text = CliRunner().invoke(main, [command, "--help"]).output
    return set(re.findall(r"--[a-z-]+", text))


@pytest.mark.parametrize("command", documented_commands())
@pytest.mark.usefixtures("_documented_drill")
def test_documented_commands_are_accepted(command: str) -> None:
    program, *words = shlex.split(command.replace("splitbrain pytest", "pytest"))
    if program == "pytest" or words[0] == "hunt":
        assert set(re.findall(r"--[a-z-]+", command)) <= known_flags(program, *words[:1])
        return
    assert program == "splitbrain"
    done = CliRunner().invoke(main, [*words, "--dry-run"])
    assert done.exit_code == 0, done.output


@pytest.mark.usefixtures("_documented_drill")
def test_documented_drills_and_flags_exist() -> None:
    pages = PAGE.read_text() + REFERENCE.read_text()
    text = pages + GITHUB.read_text() + GITLAB.read_text()
    for name in set(re.findall(r"drills/[\w-]+\.toml", text)):
        assert (ROOT / name).is_file(), name
    known = set(known_flags("pytest"))
    for command in ("drill", "hunt", "sweep"):
        known |= known_flags("splitbrain", command)
    assert set(re.findall(r"`(--[a-z-]+)", pages)) <= known
    sweep, hunt, drill = documented_steps()
    assert {*sweep, *hunt, *drill} <= read(ACTION)["inputs"].keys()
    assert set(re.findall(r"--[a-z-]+", hunt["args"])) <= known_flags("splitbrain", "hunt")
    words = ["drill", drill["drill"], *shlex.split(drill["args"])]
    assert CliRunner().invoke(main, [*words, "--dry-run"]).exit_code == 0


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A copy of the files that pip needs, so that the build leaves nothing in the repository."""
    copy = tmp_path / "checkout"
    copy.mkdir()
    for name in ("pyproject.toml", "setup.py", "README.md"):
        shutil.copy(ROOT / name, copy)
    (copy / "scripts").mkdir()
    shutil.copy(ROOT / "scripts" / "action.py", copy / "scripts")
    leave = shutil.ignore_patterns("__pycache__", "*.egg-info", "*_pb2*")
    shutil.copytree(ROOT / "src", copy / "src", ignore=leave)
    return copy


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize("name", ["github", "gitlab", "action"])
def test_templates_work_from_a_fresh_installation(
    name: str, workspace: Path, checkout: Path
) -> None:
    """Install the package into a new virtual environment, and run the drill with it."""
    (workspace / "bin" / "splitbrain").unlink()
    variables = {
        "DRILL": "drills/tiny.toml", "DEADLINE": "5m", "SHARD": "1/1", "SPLITBRAIN": str(checkout),
        "RUNNER_TEMP": str(workspace), "ACTION_PATH": str(checkout), "ARGS": "",
        "GITHUB_OUTPUT": str(workspace / "out"), "COMMAND": "drill", "EXTRAS": "", "PACKAGES": "",
        "CI_NODE_INDEX": "1", "CI_NODE_TOTAL": "1",
    }  # fmt: skip
    if name == "github":
        # Like actions/setup-python, put an empty Python installation on the PATH.
        subprocess.run([sys.executable, "-m", "venv", str(workspace / "python")], check=True)
        activate = f". {shlex.quote(str(workspace / 'python'))}/bin/activate"
        shipped = "python -c \"from splitbrain.results.schema import load; load('drill')\""
        install, drill = script("github: Install splitbrain"), script("github: Drill")
        text = f"{activate}\n{install}\n{shipped}\n{drill}"
    elif name == "gitlab":
        text = gitlab_script("before_script", "script")
    else:
        text = f"({script('action: Install splitbrain')})\n{script(f'action: {RUN}')}"
    done = run(workspace, text, **variables)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "a bug that is not there" in done.stdout


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.skipif(not shutil.which("pg_ctlcluster"), reason="needs PostgreSQL's server")
def test_the_action_installs_extras_and_packages(workspace: Path, checkout: Path) -> None:
    (workspace / "my requirements.txt").write_text("uvicorn\n")
    installed = run_action_step(
        workspace, "Install splitbrain", command="pytest", extras="postgres, redis",
        packages="-r 'my requirements.txt'", action_path=str(checkout),
    )  # fmt: skip
    assert installed.returncode == 0, installed.stderr
    done = run_action_step(
        workspace, RUN, drill=str(ROOT / "drills" / "postgres.toml"),
        args="--missing fail --seeds 'my seeds.toml'",
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    (workspace / "test_path.py").write_text(
        "import shutil, sys\ndef test_path():\n"
        "    assert shutil.which('uvicorn').startswith(sys.prefix)\n"
    )
    done = run_action_step(workspace, RUN, command="pytest", args="test_path.py")
    assert done.returncode == 0, done.stdout + done.stderr
