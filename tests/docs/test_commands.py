"""The commands in the documentation are valid, and simulated runs print what the pages show."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from splitbrain.cli import main
from splitbrain.commands.option_listing import entries
from splitbrain.runner.catalog import builtin

ROOT = Path(__file__).resolve().parents[2]
PAGES = {
    str(path.relative_to(ROOT)): path.read_text()
    for path in [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
}
SIMULATIONS = sorted(
    {
        (command, output)
        for text in PAGES.values()
        for command, output in re.findall(
            r"```console\n\$ splitbrain (.*?)\n(.*?)```", text, flags=re.DOTALL
        )
        if "--on sim" in command and "--load" not in command
    }
)
COMMAND = re.compile(r"(?:\$ |sudo |[A-Z_]+=\S+ )*splitbrain ((?:'[^']*'|[^|&>])*)")
RUN_TIME = re.compile(r"\d{8}T[\d.]+")


def documented_commands():
    for page, text in PAGES.items():
        for block in re.findall(r"```(?:sh|console)\n(.*?)```", text, flags=re.DOTALL):
            for line in block.replace("\\\n", " ").splitlines():
                if match := COMMAND.match(line):
                    yield page, shlex.split(match[1], comments=True)


def test_commands_use_only_existing_flags():
    commands = list(documented_commands())
    assert len(commands) > 100
    problems = []
    for page, arguments in commands:
        command, context = main, click.Context(main)
        try:
            while isinstance(command, click.Group):
                _, command, arguments = command.resolve_command(context, arguments)
                context = click.Context(command, context, **command.context_settings)
            command.make_parser(context).parse_args(list(arguments))
        except click.UsageError as error:
            problems.append(f"{page}: {error.format_message()}")
    assert problems == []


def test_options_are_documented_under_their_standard_names():
    plugins = {"my-option", "max-latency", "own-service.stale", "my-store.snapshot-every"}
    known = {entry.name for entry in entries(builtin())} | plugins
    unknown = [
        (page, name)
        for page, text in PAGES.items()
        for name in re.findall(r"--option ([a-z][a-z-]+(?:\.\w[\w-]*)*)", text)
        if name not in known
    ]
    assert unknown == []


@pytest.mark.parametrize(("command", "output"), SIMULATIONS, ids=range(len(SIMULATIONS)))
@pytest.mark.causes
def test_simulations_print_the_documented_output(command, output, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(main, shlex.split(command))
    assert RUN_TIME.sub("", output) in RUN_TIME.sub("", result.stdout)


@pytest.mark.processes
@pytest.mark.skipif(shutil.which("etcd") is None, reason="apt install etcd-server")
@pytest.mark.deep
def test_the_pytest_example_with_etcd_passes(tmp_path):
    blocks = re.findall(r"```python\n(.*?)```", PAGES["docs/guides/pytest.md"], flags=re.DOTALL)
    (code,) = (block for block in blocks if "etcd" in block)
    (tmp_path / "test_etcd.py").write_text(code)
    command = [sys.executable, "-m", "pytest", "--splitbrain-seed", "1"]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "1 passed" in run.stdout, run.stdout
