"""Snapshots after the first start, passive services, and files for a server's setup."""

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
USED = "assumed +the test behaves the same after a second start"
NOT_USED = "the snapshot was not used, so attempts repeated the first start: "


def sweep(directory, name, *, costly_s=1000, ready_s=60):
    """Return the output of a test in ``starts.py``, and the kind of each of its program's starts."""
    for file in ("starts.py", "migrator.py"):
        shutil.copy(Path(__file__).with_name(file), directory)
    (directory / "conftest.py").write_text(
        "from splitbrain.sweeps.applications import stack\n"
        "from splitbrain.sweeps.observing import snapshot\n"
        f"snapshot._COSTLY_S = {costly_s}\n"
        "snapshot._NOTICEABLE_S = 1000\n"
        f"stack.StackApplication.ready_s = lambda *_: {ready_s}\n"
    )
    argv = [sys.executable, "-m", "pytest", f"starts.py::test_{name}", "-rA", "-v"]
    argv.append(f"--splitbrain-writable={name}.log")
    done = subprocess.run(argv, cwd=directory, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    return done.stdout, (directory / f"{name}.log").read_text().split()


def says(output, pattern):
    return re.search(f"^{pattern}", output, re.DOTALL | re.MULTILINE)


@pytest.mark.deep
@requires_redis
def test_a_costly_first_start_is_made_once(tmp_path):
    output, starts = sweep(tmp_path, "plain", costly_s=0)
    assert says(
        output, f"VALID: the test passed with 2 faults.*{USED}.*never run after a first start"
    )
    assert starts.count("first") == 1


@requires_redis
@pytest.mark.deep
def test_a_snapshot_follows_a_shutdown_and_precedes_the_setup_of_a_program(tmp_path):
    output, starts = sweep(tmp_path, "setup", costly_s=0)
    assert says(output, f"VALID: the test passed with 2 faults.*{USED}")
    assert starts[:3] == ["first", "first", "later"]
    assert starts.count("first") == 2


@requires_redis
@pytest.mark.deep
def test_a_failure_is_confirmed_after_a_first_start(tmp_path):
    output, starts = sweep(tmp_path, "bug")
    assert says(output, "INVALID: the test failed after a lost reply")
    assert starts[-2:] == ["later", "first"]


@requires_redis
@pytest.mark.deep
def test_faults_strike_a_first_start(tmp_path):
    output, _ = sweep(tmp_path, "full")
    assert says(output, f"VALID: .*1 struck during startup.*{USED}")


@requires_redis
@pytest.mark.deep
@pytest.mark.parametrize(
    ("name", "costly_s", "faults", "objection"),
    [
        ("stale_lock", 1000, 2, "the test did not pass"),
        ("stale_lock", 0, 2, "the test did not pass"),
        ("other_calls", 1000, 3, "the test made the call web->cache SET welcome less often"),
        ("starts_once", 1000, 2, "a start from its data failed"),
    ],
)
def test_a_snapshot_that_changes_the_test_is_not_used(
    tmp_path, name, costly_s, faults, objection
):
    output, starts = sweep(tmp_path, name, costly_s=costly_s)
    assert says(output, f"VALID: the test passed with {faults} faults.*{NOT_USED}{objection}")
    assert starts[-faults:] == ["first"] * faults


@requires_redis
@pytest.mark.deep
def test_a_start_may_be_long_while_it_makes_calls(tmp_path):
    output, _ = sweep(tmp_path, "long", costly_s=0, ready_s=5)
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
