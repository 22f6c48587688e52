"""Programs that migrate, passive services, and files for a server's setup."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.errors import RequestError
from splitbrain.substrates.tools.procfs import find_program

pytestmark = pytest.mark.processes
requires_redis = pytest.mark.skipif(
    not find_program("redis-server"), reason="requires Redis: apt install redis-server"
)


def sweep(directory, name, *, ready_s=60):
    """Return the output of a test in ``starts.py``, and the kind of each of its program's starts."""
    for file in ("starts.py", "migrator.py"):
        shutil.copy(Path(__file__).with_name(file), directory)
    (directory / "conftest.py").write_text(
        "from splitbrain.sweeps.applications import stack\n"
        f"stack.StackApplication.ready_s = lambda *_: {ready_s}\n"
    )
    argv = [sys.executable, "-m", "pytest", f"starts.py::test_{name}", "-rA", "-v"]
    argv.append(f"--splitbrain-writable={name}.log")
    done = subprocess.run(argv, cwd=directory, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    return done.stdout, (directory / f"{name}.log").read_text().split()


def says(output, pattern):
    return re.search(f"^{pattern}", output, re.DOTALL | re.MULTILINE)


@requires_redis
@pytest.mark.deep
def test_every_attempt_repeats_the_migration_and_the_setup_of_a_program(tmp_path):
    output, starts = sweep(tmp_path, "setup")
    assert says(output, "VALID: the test passed with 2 faults")
    assert set(starts) == {"first"}


@requires_redis
@pytest.mark.deep
def test_a_bug_is_found_in_a_program_that_migrates(tmp_path):
    output, _ = sweep(tmp_path, "bug")
    assert says(output, "INVALID: the test failed after a lost reply")


@requires_redis
@pytest.mark.deep
def test_faults_strike_a_migration(tmp_path):
    output, _ = sweep(tmp_path, "full")
    assert says(output, "VALID: .*1 struck during startup")


@requires_redis
@pytest.mark.deep
def test_a_start_may_be_long_while_it_makes_calls(tmp_path):
    output, _ = sweep(tmp_path, "long", ready_s=5)
    assert says(output, "VALID: ")


@requires_redis
@pytest.mark.deep
def test_a_passive_service_is_an_assumption(tmp_path):
    output, _ = sweep(tmp_path, "passive")
    assert says(output, r"VALID: .*assumed +web \(passive\)")


@requires_redis
def test_a_passive_service_must_not_work_in_the_background(tmp_path):
    output, _ = sweep(tmp_path, "not_passive")
    assert says(output, "UNKNOWN: web is declared passive, but made the call web->cache INCRBY")


@pytest.mark.parametrize(
    ("service", "problem"),
    [
        (sb.Service("redis", passive=True), "passive does not apply to a system"),
        (sb.Service(command="worker", passive=True), "it cannot be passive"),
        (sb.Service("redis", files={"a": "b"}), "files applies only to command and setup"),
    ],
)
def test_arguments_without_an_effect_are_rejected(service, problem):
    with pytest.raises(RequestError, match=problem):
        sb.Stack({"service": service})


@requires_redis
def test_the_setup_of_a_server_gets_its_files(tmp_path):
    script = "import redis; redis.from_url('{cache}').ping(); open('done', 'w')"
    files = {"scripts/seed.py": script}
    cache = sb.Service("redis", setup="{python} {config}/scripts/seed.py", files=files)
    stack = sb.Stack({"cache": cache}, directory=tmp_path)
    sb.run("register", system=stack, on="local", time_limit=0.5, results_dir=tmp_path / "store")
    assert (tmp_path / "done").exists()
