"""Tab completion, typed into interactive bash, zsh and fish sessions on a pseudo-terminal."""

from __future__ import annotations

import os
import pty
import select
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
from click.testing import CliRunner

from splitbrain.cli import main

SHELLS = {
    "bash": (["bash", "--norc", "-i"], "source completion.bash"),
    "zsh": (["zsh", "-f", "-i"], "autoload compinit; compinit -u -D; source completion.zsh"),
    "fish": (["fish", "--no-config", "-i"], "source completion.fish"),
}

TYPED_AND_EXPECTED = [
    ("shri\t@", "shrink @"),
    ("image bu\t@", "image build @"),
    ("run long-f\t--time-l\t@", "run long-fork --time-limit @"),
    ("run kv --on=si\t@", "run kv --on=sim @"),
    ("run kv --nemesis kill,netw\t@", "run kv --nemesis kill,network @"),
    ("run kv -o read-fro\tfollo\t@", "run kv -o read-from=follower @"),
    ("run kv --option=min-resp\t1", "run kv --option=min-response-fraction=1"),
    ("run kv --load my_pl\t@", "run kv --load my_plugin.py @"),
    ("serve --results-dir=my_re\t@", "serve --results-dir=my_results/@"),
    ("drill smo\t@", "drill smoke.toml @"),
    ("drill my_dr\t@", "drill my_drill.toml @"),
]
"""The final character shows whether the shell added a space after the completion."""


def type_into_shell(argv: list[str], lines: list[str], directory: Path) -> str:
    """Type each line into an interactive shell, then exit it. Return the terminal's output."""
    controller, terminal = pty.openpty()
    environment = {
        "PATH": f"{directory / 'bin'}:{os.environ['PATH']}",
        "HOME": str(directory),
        "TERM": "xterm",
    }
    output = b""
    with subprocess.Popen(
        ["setsid", "--ctty", "--wait", *argv],
        stdin=terminal, stdout=terminal, stderr=terminal, cwd=directory, env=environment,
    ) as shell:  # fmt: skip
        try:
            os.write(controller, "".join(f"{line}\n" for line in (*lines, "exit")).encode())
            deadline = time.monotonic() + 240
            while shell.poll() is None:
                assert time.monotonic() < deadline, output.decode()
                if select.select([controller], [], [], 0.1)[0]:
                    output += os.read(controller, 65536)
        finally:
            shell.kill()
            os.close(controller)
            os.close(terminal)
    return output.decode()


@pytest.mark.deep_except("bash")
@pytest.mark.processes
@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", SHELLS)
def test_tab_completes_the_command_line(name: str, tmp_path: Path) -> None:
    if shutil.which(name) is None:
        pytest.skip(f"apt install {name}")
    for directory in ("bin", "my_results"):
        (tmp_path / directory).mkdir()
    for file in ("my_plugin.py", "my_drill.toml"):
        (tmp_path / file).touch()
    # This wrapper serves completion requests, and records any other command instead of running it.
    wrapper = tmp_path / "bin" / "splitbrain"
    wrapper.write_text(
        "#!/bin/sh\n"
        f'[ -n "$_SPLITBRAIN_COMPLETE" ] && exec {shlex.quote(sys.executable)} -m splitbrain\n'
        'echo "$*" >> entered\n'
    )
    wrapper.chmod(0o755)
    script = CliRunner().invoke(main, ["completion", name]).stdout
    (tmp_path / f"completion.{name}").write_text(script)
    argv, setup = SHELLS[name]
    lines = [setup, *(f"splitbrain {typed}" for typed, _ in TYPED_AND_EXPECTED)]
    screen = type_into_shell(argv, lines, tmp_path)
    entered = (tmp_path / "entered").read_text().splitlines()
    assert entered == [expected for _, expected in TYPED_AND_EXPECTED], screen


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("run kv --system zoo", ["zookeeper"]),
        ("run kv --on ", ["docker", "kubernetes", "local", "netns", "sim", "ssh"]),
        ("run kv --nemesis pause,par", ["pause,partition", "pause,partition-etcd"]),
        ("run kv --bug ack-on-app", ["ack-on-append"]),
        ("run kv -o check=rep", ["check=replicas"]),
        ("run kv -o guarantee=ev", ["guarantee=eventual"]),
        ("run kv -o no-such-option=", []),
        ("run kv --sto", ["--stop-on-anomaly"]),
        ("check h.edn --model fifo", ["fifo-queue"]),
        ("check h.edn --level strict", ["strict-serializable"]),
        ("hunt register long", ["long-fork"]),
        ("list cov", ["coverage-points"]),
        ("no-such-command x", []),
    ],
)
def test_candidates(line: str, expected: list[str]) -> None:
    environment = {"_SPLITBRAIN_COMPLETE": "zsh_complete", "COMP_LINE": f"splitbrain {line}"}
    result = CliRunner().invoke(main, env=environment)
    assert (result.exit_code, result.stderr) == (0, "")
    assert [row.split("\t")[1] for row in result.stdout.splitlines() if row] == expected


def test_unknown_instruction_is_rejected() -> None:
    result = CliRunner().invoke(main, env={"_SPLITBRAIN_COMPLETE": "csh_source"})
    assert result.exit_code == 2
    assert "invalid value 'csh_source'" in result.stderr
