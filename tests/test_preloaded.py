"""A forked command behaves like one that was started as a subprocess."""

import os
import subprocess
import sys

import pytest

from splitbrain.substrates.tools import procfs
from tests.commands.conftest import wait_for
from tests.preloaded import run_module

PROGRAM = """
import atexit, os, signal, sys

atexit.register(print, "exit handler")
print(sys.argv[1:], __name__, os.getcwd(), sorted(os.environ.items()), sys.stdin.read())
print(os.getsid(0) == os.getpid(), signal.getsignal(signal.SIGCHLD), file=sys.stderr, flush=True)
print("é" * 100_000, flush=True)
if sys.argv[1] == "signal":
    os.kill(os.getpid(), signal.SIGTERM)
sys.exit(3)
"""


@pytest.mark.parametrize("ending", ["exit", "signal"])
def test_output_and_exit_code_match_a_real_subprocess(ending, tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    env = {**os.environ, "ADDED": "1"}
    forked = run_module("program", ending, cwd=tmp_path, env=env)
    real = subprocess.run(
        [sys.executable, "-m", "program", ending],
        cwd=tmp_path,
        env=env,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        start_new_session=True,
    )
    assert vars(forked) == vars(real)


def test_a_variable_of_the_interpreter_takes_effect(tmp_path):
    (tmp_path / "program.py").write_text("import sys; print(sys.flags.optimize)")
    env = {**os.environ, "PYTHONOPTIMIZE": "1"}
    assert run_module("program", cwd=tmp_path, env=env).stdout == "1\n"


def test_a_command_is_killed_after_its_timeout(tmp_path):
    (tmp_path / "program.py").write_text(
        "import os, time; print(os.getpid(), flush=True); time.sleep(600)"
    )
    run_module("this", cwd=tmp_path)  # the start of the server must not count
    with pytest.raises(subprocess.TimeoutExpired) as raised:
        run_module("program", cwd=tmp_path, timeout=2)
    pid = int(raised.value.stdout)
    wait_for(lambda: not ((process := procfs.read_process(pid)) and process.alive), "its exit")
