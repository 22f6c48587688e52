"""A sweep cannot harm the user's servers and files, and its tracer never decides the verdict."""

import contextlib
import json
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.substrates.tools.procfs import find_program
from tests.substrates.sandbox.machines import MACHINES, PREFIXES
from tests.sweeps import puppet

pytestmark = pytest.mark.processes
STACK = """
import splitbrain as sb
web = sb.Service(command="{python} -S sender.py {port} {data} %s", passive=%r)
SYSTEMS = {"shop": sb.Stack({"web": web}, env={"OUTSIDE": %r})}
"""
CLIENT = """
import sys
from http.client import HTTPConnection

def call(method, port):
    connection = HTTPConnection("127.0.0.1", int(port))
    connection.request(method, "/")
    return connection.getresponse().status

def order(port):
    try:
        call("POST", port)
    except OSError:
        call("POST", port)

if __name__ == "__main__":
    _, step, port = sys.argv
    if step == "act":
        order(port)
    else:
        assert call("GET", port) == 200
"""
TEST = """
import pytest, client, sender, stack
{preparation}

@pytest.mark.sweep(
    stack.SYSTEMS["shop"], nemesis="lost-reply", quiet_s=0.1, recovery_s=0.2, controls=False
)
def test_order(sweep):
    port = sweep.url("web.port")
    sweep.act(lambda: (client.order(port), {statement}))
    sweep.eventually(lambda: client.call("GET", port) == 200)
"""
PYTHON = f"{shlex.quote(sys.executable)} -S"
ACT = f"{PYTHON} client.py act {{web.port}}"


class Shop:
    """A stack, and a server that does not belong to it."""

    def __init__(self, tool, monkeypatch, resources):
        self._tool = tool
        self._monkeypatch = monkeypatch
        self._resources = resources
        self._messages = []
        shutil.copy(Path(__file__).with_name("sender.py"), tool.directory)
        (tool.directory / "client.py").write_text(CLIENT)

    def prepare(self, habits):
        if "datagram" in habits:
            server = puppet.datagrams()
        else:
            address = ("127.0.0.1", 0)
            if "unix" in habits:
                address = str(self._tool.directory / "o s")
            server = puppet.serve(address, lambda text: self._messages.append(text) or "")
        address = self._resources.enter_context(server).getsockname()
        outside = address if isinstance(address, str) else str(address[1])
        self.address = address if isinstance(address, str) else f"127.0.0.1:{outside}"
        self._monkeypatch.setenv("OUTSIDE", outside)
        stack = STACK % (habits, "deferred" not in habits, outside)
        (self._tool.directory / "stack.py").write_text(stack)

    @property
    def charges(self):
        return "".join(self._messages).count("charge")

    def sweep(self, *flags, check=f"{PYTHON} client.py check {{web.port}}"):
        completed = self._tool.call(
            *("sweep", "--load=stack.py", "--faults=lost-reply", "--depth=writes", "--json"),
            *("--quiet-s=1", "--recovery-s=0.2", "--no-controls", f"--act={ACT}"),
            f"--check={check}",
            *flags,
        )
        assert completed.stdout, completed.stderr
        record = json.loads(completed.stdout)["sweep"]
        record["text"] = "\n".join([record["sentence"], *record["details"]])
        print(record["text"])
        return record

    def run_pytest(
        self, statement="None", preparation="", *flags, launcher=(), machine="namespaces"
    ):
        test = TEST.format(statement=statement, preparation=preparation)
        (self._tool.directory / "test_order.py").write_text(test)
        argv = [
            *PREFIXES[machine],
            sys.executable,
            "-m",
            *launcher,
            "pytest",
            "test_order.py",
            "-rA",
            *flags,
        ]
        done = subprocess.run(
            argv, cwd=self._tool.directory, capture_output=True, text=True, check=False
        )
        print(done.stdout, done.stderr)
        return done


@pytest.fixture
def shop(tool, monkeypatch):
    with contextlib.ExitStack() as resources:
        yield Shop(tool, monkeypatch, resources)


@pytest.mark.deep_except("kept?heartbeat")
@pytest.mark.parametrize(
    "habits", ["kept heartbeat", "short", "child", "deferred", "datagram", "kept unix"]
)
def test_a_call_to_the_outside_is_refused_and_ends_the_sweep(shop, habits):
    shop.prepare(habits)
    record = shop.sweep()
    assert (record["verdict"], record["reason"]) == ("unknown", "bypassed")
    assert f"web tried to reach {shop.address}" in record["sentence"]
    assert len(record["attempts"]) <= 1
    assert shop.charges == 0


@pytest.mark.deep
@pytest.mark.parametrize("habits", ["kept heartbeat", "short unix"])
def test_a_dry_run_suggests_an_exclusion_with_which_the_sweep_is_valid(shop, habits):
    shop.prepare(habits)
    record = shop.sweep("--dry-run")
    assert record["reason"] == "bypassed"
    (pattern,) = re.findall("--exclude '(.*?)'", record["text"])
    assert (
        shop.sweep(f"--exclude={pattern.replace('127.0.0.1', 'localhost')}")["verdict"]
        == "valid"
    )
    assert shop.charges


@pytest.mark.deep
@pytest.mark.parametrize("jobs", [1, 2])
def test_a_call_to_the_outside_that_only_a_fault_causes_ends_the_sweep(shop, jobs):
    shop.prepare("on-retry")
    record = shop.sweep("--faults=lost-reply,error-reply", "--double", f"--jobs={jobs}")
    assert (record["reason"], shop.charges) == ("bypassed", 0)


def test_a_check_that_fails_because_of_a_refusal_is_no_finding(shop):
    shop.prepare("")
    record = shop.sweep("--recovery-s=0.01", check=f"{PYTHON} sender.py")
    assert re.match(
        f"UNKNOWN: the test's python.* tried to reach {shop.address}", record["sentence"]
    )
    assert shop.charges == 0


FIXTURE = "@pytest.fixture(autouse=True)\ndef old(): sender.charge()"


@pytest.mark.deep_except("fixture")
@pytest.mark.parametrize(
    ("habits", "preparation", "statement"),
    [
        ("", FIXTURE, "None"),
        ("", "", "sender.charge()"),
        ("unix", "", "sender.charge()"),
        ("", "", "sender.charge_natively()"),
        ("", "import threading", "threading.Timer(0.05, sender.charge).start()"),
        ("datagram", "", "sender.find_route(b'charge')"),
    ],
    ids=["fixture", "short", "unix", "native", "thread", "datagram"],
)
def test_the_process_of_the_test_may_not_reach_the_outside(
    shop, habits, preparation, statement
):
    shop.prepare(habits.replace("datagram", "datagram route"))
    done = shop.run_pytest(statement, preparation)
    assert f"UNKNOWN: the test tried to reach {shop.address}" in done.stdout
    assert (done.returncode, shop.charges) == (1, 0)


def test_the_launcher_also_confines_a_plugin_at_its_import(shop, tool):
    shop.prepare("")
    (tool.directory / "own_plugin.py").write_text("import sender; sender.charge()")
    (tool.directory / "pytest.ini").write_text("[pytest]\naddopts = -p own_plugin")
    done = shop.run_pytest(launcher=["splitbrain"])
    assert f"the test tried to reach {shop.address}" in done.stderr
    assert done.returncode != 0
    assert shop.charges == 0


LEAK = """
import logging, os, pathlib, tempfile

@pytest.fixture(scope="session", autouse=True)
def settings(request, tmp_path_factory):
    global DATABASE
    DATABASE = tmp_path_factory.mktemp("data") / "database"
    request.config.cache.mkdir("downloads")
    (pathlib.Path.home() / "settings").touch()

def leak():
    logging.warning("it acts")
    DATABASE.touch(exist_ok=False)
    assert (pathlib.Path.home() / "settings").exists()
    (pathlib.Path.home() / "index").touch(exist_ok=False)
"""


@pytest.mark.deep_except("namespaces-plain", "no-namespaces-launcher")
@pytest.mark.parametrize("launcher", [[], ["splitbrain"]], ids=["plain", "launcher"])
@pytest.mark.parametrize("machine", MACHINES)
def test_outside_files_are_reset_and_only_the_reports_arrive(
    shop, tool, monkeypatch, machine, launcher
):
    shop.prepare("")
    home = tool.directory / "home"
    home.mkdir()
    monkeypatch.setenv("HOME", str(home))
    reports = [
        "--junitxml=out/junit.xml",
        "--cov=client",
        "--cov-report=json",
        "--log-file=log",
    ]
    done = shop.run_pytest("leak()", LEAK, *reports, launcher=launcher, machine=machine)
    assert (done.returncode, "refused" in done.stderr) == (0, False)
    assert not {"settings", "index"} & {path.name for path in home.iterdir()}
    assert "VALID" in (tool.directory / "out/junit.xml").read_text()
    assert "it acts" in (tool.directory / "log").read_text()
    coverage = json.loads((tool.directory / "coverage.json").read_text())
    assert coverage["files"]["client.py"]["functions"]["order"]["missing_lines"] == []


ONCE = """
import functools, pathlib

@functools.cache
def workspace():
    path = pathlib.Path.home() / "workspace"
    path.mkdir()
    return path

@pytest.fixture(autouse=True)
def uses_workspace():
    workspace()
    yield
    assert workspace().exists()
"""


KEPT_OPEN = """
import functools, os, pathlib

@functools.cache
def index():
    return (pathlib.Path.home() / "index").open("w+")
"""


@pytest.mark.parametrize(
    ("statement", "preparation", "reason"),
    [
        ("None", ONCE, "the test passed at first, .*/workspace had been undone"),
        ("index()", KEPT_OPEN, "the test keeps .*/index open"),
        (
            "os.write(index().fileno(), b'x')",
            KEPT_OPEN + "index()",
            "the test keeps .*/index open",
        ),
    ],
    ids=["once", "kept-open", "opened-at-import"],
)
def test_a_test_that_remembers_a_file_across_the_reset_is_unknown(
    shop, tool, monkeypatch, statement, preparation, reason
):
    shop.prepare("")
    monkeypatch.setenv("HOME", str(tool.directory))
    assert re.search(f"UNKNOWN: {reason}", shop.run_pytest(statement, preparation).stdout)


def sweep_command(tool, machine, *flags):
    argv = [
        sys.executable,
        "-m",
        "splitbrain",
        "sweep",
        "--act=touch {data}/a mine",
        "--check=true",
    ]
    argv = [*PREFIXES[machine], *argv, "--dry-run", *flags]
    return subprocess.run(argv, cwd=tool.directory, capture_output=True, text=True)


def test_without_namespaces_the_verdict_names_the_path_and_the_setting_allows_it(tool):
    mine = tool.directory / "mine"
    done = sweep_command(tool, "no-namespaces", "--junit=junit.xml")
    assert "tried to change" in (tool.directory / "junit.xml").read_text()
    assert f"UNKNOWN: the test's touch tried to change {mine}" in done.stdout
    assert (done.returncode, mine.exists()) == (3, False)
    (path,) = re.findall("--writable (.*)", done.stdout)
    assert sweep_command(tool, "no-namespaces", "--writable", path).returncode == 0
    assert mine.exists()


def test_without_any_confinement_a_sweep_starts_only_on_request(tool):
    done = sweep_command(tool, "no-seccomp")
    assert (done.returncode, (tool.directory / "mine").exists()) == (4, False)
    assert "--no-sandbox" in done.stderr
    sweep_command(tool, "no-seccomp", "--no-sandbox")
    assert (tool.directory / "mine").exists()


@pytest.mark.skipif(not find_program("redis-server"), reason="requires redis-server")
def test_a_stack_reports_exactly_the_traffic_that_bypasses_its_proxy(tmp_path):
    for name in ("bypasses.py", "puppet.py"):
        shutil.copy(Path(__file__).with_name(name), tmp_path)
    argv = [sys.executable, "-m", "splitbrain", "pytest", "bypasses.py"]
    assert subprocess.run(argv, cwd=tmp_path).returncode == 0


@pytest.mark.deep_except("traced")
@pytest.mark.parametrize("habits", ["traced", "traced-start", "traced-retry"])
def test_a_failure_that_only_the_tracer_causes_does_not_count(shop, habits):
    shop.prepare(habits)
    record = shop.sweep()
    assert record["verdict"] == "valid"
    assert re.search("warning .* tracer .*\n.*changes to files", record["text"])


@pytest.mark.deep
def test_pytest_passes_a_test_that_fails_only_under_the_tracer(shop):
    shop.prepare("traced")
    assert shop.run_pytest().returncode == 0


@pytest.mark.deep
def test_a_sweep_without_the_tracer_still_finds_a_bug(shop):
    shop.prepare("traced wrong-retry")
    record = shop.sweep()
    assert record["sentence"].startswith("INVALID: the check failed after a lost reply")


@pytest.mark.deep
@pytest.mark.parametrize("habits", ["traced on-retry", "traced-start short"])
def test_a_sweep_without_the_tracer_keeps_its_sandbox(shop, habits):
    shop.prepare(habits)
    assert (shop.sweep()["reason"], shop.charges) == ("bypassed", 0)


def test_a_sweep_of_existing_tests_rejects_the_exclusion_of_a_single_call(tool):
    done = tool.call(
        "pytest", "--splitbrain-sweep=redis", "--splitbrain-exclude=client->redis GET *"
    )
    assert done.returncode == 2
    assert "cannot exclude single calls" in done.stderr
