"""``splitbrain sweep`` from end to end, on an application that needs only Python."""

import json
import shlex
from pathlib import Path

import pytest

SERVICES = Path(__file__).with_name("services.py")
STORE = Path(__file__).parents[1] / "systems" / "stack_app.py"
CLIENT = """
import json, os, sys
from urllib.request import urlopen

_, step, bank = sys.argv
if step == "check":
    charges = len(json.load(urlopen(bank)))
    assert charges == 1 if os.environ["SPLITBRAIN_ACT"] == "ok" else charges <= 1
else:
    try:
        urlopen(bank + "/order", b"")
    except OSError:
        urlopen(bank + "/order", b"")
"""


@pytest.mark.essential
@pytest.mark.processes
@pytest.mark.parametrize(
    ("bug", "verdict", "code"), [("", "valid", 0), ("no-key", "invalid", 1)]
)
def test_a_retry_charges_twice_unless_the_bank_is_idempotent(tool, bug, verdict, code):
    """The bank keeps its charges in memory, so each attempt must also start it again."""
    bank = f"{{python}} {shlex.quote(str(SERVICES))} bank {{port}} {bug}"
    (tool.directory / "stack.py").write_text(
        "import splitbrain as sb\n"
        f"SYSTEMS = {{'shop': sb.Stack({{'bank': sb.Service(command={bank!r}, passive=True)}})}}\n"
    )
    (tool.directory / "client.py").write_text(CLIENT)
    client = "{python} client.py"
    completed = tool.call(
        *(
            "sweep",
            "--load=stack.py",
            "--faults=lost-reply",
            "--recovery-s=0.2",
            "--json",
        ),
        *(f"--act={client} act {{bank}}", f"--check={client} check {{bank}}"),
    )
    result = json.loads(completed.stdout)
    assert (result["verdict"], completed.returncode) == (verdict, code), completed.stdout
    faults = [fault for each in result["sweep"]["attempts"] for fault in each.get("faults", ())]
    assert {fault["fault"] for fault in faults} == {"lost-reply"}


@pytest.mark.processes
def test_an_unknown_placeholder_is_rejected_before_any_service_starts(tool):
    (tool.directory / "stack.py").write_text(
        "import splitbrain as sb\n"
        "SYSTEMS = {'shop': sb.Stack({'web': sb.Service(command='false {port}')})}\n"
    )
    completed = tool.call("sweep", "--load=stack.py", "--act=curl {web-1.host}:{port}")
    assert completed.returncode == 2, completed
    assert "unknown service 'port'" in completed.stderr


@pytest.mark.processes
@pytest.mark.deep
def test_a_program_and_the_check_use_the_data_of_another_command(tool):
    store = (
        f"{{python}} {shlex.quote(str(STORE))} store {{host}} {{port}} {{owner.data}}/orders"
    )
    (tool.directory / "stack.py").write_text(
        "import splitbrain as sb\n"
        f"web, owner = sb.Service(command={store!r}), sb.Service(command='sleep 600')\n"
        "SYSTEMS = {'shop': sb.Stack({'web': web, 'owner': owner})}\n"
    )
    (tool.directory / "client.py").write_text(CLIENT)
    completed = tool.call(
        *("sweep", "--load=stack.py", "--faults=kill", "--recovery-s=0.2", "--quiet-s=0.1"),
        "--act={python} client.py act {web}",
        "--check=grep order {owner.data}/orders",
        "--dry-run",
    )
    assert completed.returncode == 0, completed.stdout + completed.stderr
