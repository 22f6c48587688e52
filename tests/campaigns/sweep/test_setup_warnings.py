"""A sweep warns of an action or a setting that distorts its verdict."""

import re
import shlex

import pytest

from splitbrain.substrates.tools.procfs import find_program
from tests.campaigns.sweep.test_command import SERVICES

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
    ("step", "flags", "code", "subject"),
    [
        ("ignore", ["--check={python} client.py check {bank}"], 1, r"attempt \d"),
        ("ignore", ["--no-double"], 3, "lead 1"),
        ("raise", ["--no-double"], 3, ""),
        ("retry", ["--no-double"], 3, ""),
    ],
)
def test_an_action_that_ends_with_a_server_error_must_not_be_acknowledged(
    tool, step, flags, code, subject
):
    bank = f"{{python}} {shlex.quote(str(SERVICES))} bank {{port}}"
    (tool.directory / "stack.py").write_text(
        "import splitbrain as sb\n"
        f"SYSTEMS = {{'shop': sb.Stack({{'bank': sb.Service(command={bank!r}, passive=True)}})}}\n"
    )
    (tool.directory / "client.py").write_text(CLIENT)
    done = tool.call(
        *("sweep", "--load=stack.py", f"--act={{python}} client.py {step} {{bank}}", *flags),
        *(
            "--recovery-s=0.1",
            "--attempt=rejected-500 at before-request(client->bank POST /order)#1",
        ),
    )
    assert done.returncode == code, done
    warning = rf"in {subject or '.*'}, an action counted as acknowledged .* 500 \(POST /order\)"
    assert bool(re.search(warning, done.stdout)) == bool(subject), done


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
