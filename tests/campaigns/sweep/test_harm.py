"""A sweep stops when data leaves its stack, and its tracer never decides the verdict."""

import contextlib
import json
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.campaigns.sweep import puppet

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

    def sweep(self, *flags, act=ACT):
        completed = self._tool.call(
            *("sweep", "--load=stack.py", "--faults=lost-reply", "--depth=writes", "--json"),
            *("--quiet-s=1", "--recovery-s=0.2", "--no-controls", f"--act={act}"),
            f"--check={PYTHON} client.py check {{web.port}}",
            *flags,
        )
        assert completed.stdout, completed.stderr
        record = json.loads(completed.stdout)["sweep"]
        record["text"] = "\n".join([record["sentence"], *record["details"]])
        print(record["text"])
        return record

    def run_pytest(self, statement="None", preparation=""):
        test = TEST.format(statement=statement, preparation=preparation)
        (self._tool.directory / "test_order.py").write_text(test)
        argv = [sys.executable, "-m", "pytest", "test_order.py", "-rA"]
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
def test_the_first_recording_that_writes_outside_ends_the_sweep(shop, habits):
    shop.prepare(habits)
    record = shop.sweep()
    assert (record["verdict"], record["reason"]) == ("unknown", "bypassed")
    assert f"web reached {shop.address}" in record["sentence"]
    assert len(record["attempts"]) == 1
    assert shop.charges == (0 if habits == "datagram" else 1)  # nothing reads the datagrams


@pytest.mark.deep
@pytest.mark.parametrize("habits", ["kept heartbeat", "short unix"])
def test_a_dry_run_suggests_an_exclusion_with_which_the_sweep_is_valid(shop, habits):
    shop.prepare(habits)
    record = shop.sweep("--dry-run")
    assert record["reason"] == "bypassed"
    (pattern,) = re.findall("--exclude '(.*?)'", record["text"])
    assert shop.sweep(f"--exclude={pattern}")["verdict"] == "valid"


@pytest.mark.deep
@pytest.mark.parametrize("jobs", [1, 2])
def test_a_write_outside_that_only_a_fault_causes_ends_the_sweep(shop, jobs):
    shop.prepare("on-retry")
    record = shop.sweep("--faults=lost-reply,error-reply", "--double", f"--jobs={jobs}")
    assert record["reason"] == "bypassed"
    assert 1 <= shop.charges <= jobs


def test_the_command_of_an_action_may_not_write_outside(shop):
    shop.prepare("")
    record = shop.sweep(act=f'sh -c "{ACT}; {PYTHON} sender.py"')
    assert f"the test's action reached {shop.address}" in record["sentence"]
    assert shop.charges == 1


@pytest.mark.deep
@pytest.mark.parametrize(
    ("habits", "preparation", "statement"),
    [
        ("", "", "sender.charge()"),
        ("unix", "", "sender.charge()"),
        ("", "kept = sender.connect()", "kept.send(b'charge')"),
        ("", "", "sender.charge_natively()"),
        ("", "import threading", "threading.Timer(0.05, sender.charge).start()"),
        (
            "",
            "import time, concurrent.futures as f; pool = f.ThreadPoolExecutor(1); pool.submit(int)",
            "pool.submit(lambda: (time.sleep(0.05), sender.charge()))",
        ),
    ],
    ids=["short", "unix", "kept", "native", "thread", "pool"],
)
def test_the_function_of_an_action_may_not_write_outside(shop, habits, preparation, statement):
    shop.prepare(habits)
    done = shop.run_pytest(statement, preparation)
    assert f"the test's action reached {shop.address}" in done.stdout
    assert (done.returncode, shop.charges) == (1, 1)


@pytest.mark.deep
def test_an_action_may_use_a_server_of_the_test_and_keep_an_unused_connection(shop):
    shop.prepare("")
    preparation = (
        "import socket; kept = sender.connect(); own = socket.create_server(('127.0.0.1', 0))"
    )
    done = shop.run_pytest("socket.create_connection(own.getsockname()).close()", preparation)
    assert done.returncode == 0


@pytest.mark.deep
@pytest.mark.parametrize("message", [b"", b"charge"])
def test_a_udp_connection_counts_only_if_it_is_used(shop, message):
    shop.prepare("datagram route")
    done = shop.run_pytest(f"sender.find_route({message})")
    assert done.returncode == bool(message)
    assert ("the test's action reached" in done.stdout) == bool(message)
    assert "web reached" not in done.stdout


@pytest.mark.deep
def test_a_datagram_just_before_a_program_closes_its_socket_ends_the_sweep(shop):
    shop.prepare("datagram route used")
    assert f"web reached {shop.address}" in shop.sweep()["sentence"]


@pytest.mark.deep
def test_an_action_may_use_a_child_that_exits_and_the_verdict_states_the_child(shop):
    shop.prepare("")
    preparation = "import multiprocessing; spawn = multiprocessing.get_context('spawn')"
    done = shop.run_pytest("spawn.Manager().shutdown()", preparation)
    assert done.returncode == 0
    assert "the processes of the actions sent nothing outside" in done.stdout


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
def test_a_sweep_without_the_tracer_still_stops_at_a_write_outside(shop):
    shop.prepare("traced seccomp kept")
    assert shop.sweep()["reason"] == "bypassed"
    assert shop.charges == 1


@pytest.mark.deep
@pytest.mark.parametrize("habits", ["traced on-retry", "traced-start short"])
def test_a_sweep_without_ptrace_stops_at_a_short_connection(shop, habits):
    shop.prepare(habits)
    assert shop.sweep()["reason"] == "bypassed"
    assert shop.charges == 1


@pytest.mark.deep
def test_a_sweep_without_ptrace_observes_the_command_of_its_action(shop):
    shop.prepare("traced-start")
    record = shop.sweep(act=f"sh -c {shlex.quote(f'{ACT} && {PYTHON} sender.py')}")
    assert (record["reason"], shop.charges) == ("bypassed", 1)


@pytest.mark.deep
@pytest.mark.parametrize("habits", ["traced seccomp", "traced-start seccomp"])
def test_a_sweep_without_any_tracer_warns_of_writes_outside(shop, habits):
    shop.prepare(habits)
    record = shop.sweep()
    assert record["verdict"] == "valid"
    assert "writes outside the stack may have happened" in record["text"]
