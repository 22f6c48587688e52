"""A sweep warns of an action or a setting that distorts its verdict."""

import re
import shlex

import pytest

from splitbrain.substrates.tools.procfs import find_program
from tests.sweeps.test_command import SERVICES

CHECK = "--check={python} client.py check {bank}"
CLIENT = """
import json, os, sys
from urllib.request import urlopen

_, step, bank = sys.argv
if step == "check":
    assert json.load(urlopen(bank)) or os.environ["SPLITBRAIN_ACT"] != "ok"
for _ in range({"ignore": 1, "raise": 1, "retry": 2}.get(step, 0)):
    try:
        urlopen(bank + "/order", b"")
    except OSError:
        if step == "raise":
            raise
"""


@pytest.mark.processes
@pytest.mark.parametrize(
    ("step", "fault", "flag", "warning"),
    [
        ("ignore", "rejected-500", CHECK, r"in attempt \d, an action .* got status 500"),
        ("ignore", "dropped-request", "--no-double", "in lead 1, an action .* got no response"),
        ("raise", "rejected-500", "--no-double", ""),
        ("retry", "rejected-500", "--no-double", ""),
    ],
)
def test_an_action_that_ignores_the_failure_of_its_last_request_gets_a_warning(
    tool, step, fault, flag, warning
):
    bank = f"{{python}} {shlex.quote(str(SERVICES))} bank {{port}}"
    (tool.directory / "stack.py").write_text(
        "import splitbrain as sb\n"
        f"SYSTEMS = {{'shop': sb.Stack({{'bank': sb.Service(command={bank!r}, passive=True)}})}}\n"
    )
    (tool.directory / "client.py").write_text(CLIENT)
    done = tool.call(
        *("sweep", "--load=stack.py", f"--act={{python}} client.py {step} {{bank}}", flag),
        *(
            "--recovery-s=0.1",
            f"--attempt={fault} at before-request(client->bank POST /order)#1",
        ),
    )
    assert done.returncode == (1 if flag == CHECK else 3), done
    assert ("counted as acknowledged" in done.stdout) == bool(warning), done
    assert re.search(warning, done.stdout), done


@pytest.mark.processes
@pytest.mark.skipif(
    not find_program("redis-server"), reason="requires Redis: apt install redis-server"
)
def test_an_exclusion_that_also_hides_a_write_of_the_test_gets_a_warning(tool):
    """The worker polls with LINDEX, charges the order at the bank, and removes it with LREM."""
    pytest.importorskip("redis")
    program = f"{{python}} {shlex.quote(str(SERVICES))}"
    (tool.directory / "stack.py").write_text(
        "import splitbrain as sb\n"
        f"bank = sb.Service(command={program + ' bank {port}'!r})\n"
        f"worker = sb.Service(command={program + ' worker 0'!r})\n"
        "services = {'queue': sb.Service('redis'), 'bank': bank, 'worker': worker}\n"
        "SYSTEMS = {'shop': sb.Stack(services, env={'QUEUE': '{queue}', 'BANK': '{bank}'})}\n"
    )
    accidental = ["worker->queue * orders*", "worker->bank"]
    harmless = ["worker->queue LINDEX*", "POST /order", "*->metrics"]
    done = tool.call(
        *("sweep", "--load=stack.py", "--nemesis=dropped-request", "--no-double", "--verbose"),
        "--act=redis-cli -e -p {queue.port} -a {queue.password} rpush orders /order",
        *("--quiet-s=0.5", "--recovery-s=0.5"),
        *(f"--exclude={pattern}" for pattern in (*accidental, *harmless)),
    )
    assert re.findall("warning +exclude '(.*)' also keeps", done.stdout) == accidental, done
