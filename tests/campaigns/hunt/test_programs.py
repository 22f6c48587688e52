"""Hunts in a simulated Python program."""

import shutil
from pathlib import Path

import pytest

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.outcomes.code_coverage import CodeCoverage
from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.outcomes.observations import Observation
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.campaigns.hunt.request import HuntRequest
from splitbrain.campaigns.hunt.tracking.policies import SimulatedProgramPolicy
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.campaigns.hunt.workers.tasks import Reply, Run, broken_run
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import Unsupported
from splitbrain.runner.catalog import builtin, load
from splitbrain.runner.run import run
from splitbrain.runner.specify import make_spec
from tests.preloaded import run_module

EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "own_service"


def hunt(directory, first_line="", *flags):
    """Hunt in the example with its stale reads enabled, after adding a line to its server."""
    shutil.copy(EXAMPLE / "own_service.py", directory)
    (directory / "server.py").write_text(f"{first_line}\n{(EXAMPLE / 'server.py').read_text()}")
    command = (
        "splitbrain hunt register --on sim --load own_service.py --system own-service "
        "--option own-service.stale=true --first --no-shrink --seed 1 --jobs 1 --minutes 2"
    )
    done = run_module(*command.split(), *flags, cwd=directory)
    return done.returncode, done.stdout + done.stderr


def test_a_hunt_finds_stale_reads_and_lists_unreached_code(tmp_path):
    code, output = hunt(tmp_path, "def unused():\n    return 'never_called'")
    assert code == 1, output
    assert "not deterministic" not in output
    assert "not in the fault model of own-service: power" in output
    page = (tmp_path / "store/hunt/index.html").read_text()
    assert "never_called" in page
    tried = page.partition('id="tried"')[2].partition("</section>")[0]
    assert "register <small>(" in tried
    assert "power" in page.partition('id="left-out"')[2].partition("</section>")[0]
    assert "Rarely reached" not in page, "nothing is rare after so few runs"
    assert "answered-share" not in page
    assert ">Copy</button>" in page


def test_some_runs_crash_several_nodes_at_a_disk_call_of_their_recovery():
    name, plugin = "replicated-register", "replicated_register/replicated_register.py"
    settings = {"on": "sim", "system": name, "load": (str(EXAMPLE.parent / plugin),)}
    catalog = load(settings["load"], builtin())
    small = {"workload": "register", "nodes": 3, "rate": 5, "time_limit": 2, "seed": 1}
    spec = make_spec(settings | small | {"nemesis": "kill", "nemesis_interval": 0.5}, catalog)
    known = HuntTotals(code={name: CodeCoverage.of(run(spec, catalog, store=None), spec)})

    target = Target(["register"], settings | {"rate": 5, "time_limit": 5}, catalog)
    chooser = target.chooser(1)
    choices = {(it := chooser.choose(n, known)).hints.trigger: it for n in range(200)}
    assert choices.keys() == {"", "after-create#1", "after-rename#1"}

    result = run(target.configuration(choices["after-rename#1"]), catalog, store=None)
    events = {fault.parameters.get("event", "") for fault in result.faults}
    assert sum("had just renamed log.new to log" in event for event in events) > 1
    assert result.valid, str(result)


@pytest.mark.deep
def test_a_hunt_reports_a_nondeterministic_program(tmp_path):
    _, output = hunt(tmp_path, "import os; print(os.stat(__file__).st_mtime_ns)")
    assert "own-service is not deterministic" in output
    assert "first differing log line" in output


BUSY_AT_FIRST = """
import os, threading, time
def spin():
    for _ in range(5000):
        time.sleep(0.0001), sum(range(300_000))
starts = os.open({path!r}, os.O_CREAT | os.O_WRONLY | os.O_APPEND)
if os.write(starts, b".") and os.fstat(starts).st_size == 1:
    threading.Thread(target=spin, daemon=True).start()
"""


@pytest.mark.deep
def test_a_hunt_continues_after_a_run_that_uses_too_much_cpu_time(tmp_path):
    busy = BUSY_AT_FIRST.format(path=str(tmp_path / "starts"))
    code, output = hunt(tmp_path, busy, "--nodes=3", "--option=sim-watchdog-s=0.5")
    assert code == 1, output
    assert "a run was abandoned: node n" in output
    assert "had no verdict: the program used too much CPU time" in output
    assert "not deterministic" not in output


@pytest.mark.deep
def test_the_history_of_a_run_that_uses_too_much_cpu_time_is_checked(tmp_path):
    busy = BUSY_AT_FIRST.format(path=str(tmp_path / "starts"))
    busy = busy.replace("def spin():", "def spin():\n    time.sleep(1.5)")
    flags = (
        "--nodes=2",
        "--option=sim-watchdog-s=0.5",
        "--nemesis=none",
        "--time-limit=3",
        "--rate=50",
        "--option=check-durability=false",  # witness keys would delay the first stale read
    )
    code, output = hunt(tmp_path, busy, *flags)
    assert code == 1, output
    assert "abandoned" not in output
    assert "not deterministic" not in output


def test_a_hunt_stops_when_the_program_leaves_the_simulation(tmp_path):
    code, output = hunt(tmp_path, "import subprocess; subprocess.run(['true'])")
    assert code == 4, output
    assert "started a subprocess at server.py:1" in output


def test_a_hunt_preloads_libraries_until_a_run_ends_with_an_error(tmp_path):
    state = HuntState(HuntRequest(directory=tmp_path, seconds=60, seed=1), print, lambda: 0.0)
    policy, plain = SimulatedProgramPolicy(state, Catalogs()), TestSpec(workload="register")
    policy.intercept(
        Run(1, plain), Reply(1, None, observation=Observation(preloads=("a", "b")))
    )
    preloading = policy.prepared(plain)
    assert preloading.options == {"sim-preload": "a,b"}

    assert policy.intercept(Run(2, preloading), Reply(2, broken_run(Unsupported("no"))))
    assert (list(state.queue), policy.unsupported) == ([Run(2, plain)], "")
    assert policy.prepared(plain) == plain
