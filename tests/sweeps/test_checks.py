"""Control attempts and leads from end to end."""

import json
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from splitbrain.substrates.tools.procfs import find_program
from tests.sweeps.test_command import CLIENT, SERVICES
from tests.sweeps.test_sweeps import execute, require

pytestmark = pytest.mark.processes
needs_redis = pytest.mark.skipif(
    not find_program("redis-server"), reason="requires Redis: apt install redis-server"
)
DUPLICATE = "`orders` in cache gained 2 entries instead of 1"
RETRY = ("--nemesis=lost-reply", "--no-double")
STARTERS = {
    "postgres": (
        ["psql"],
        ("--nemesis=none", "--double"),
        ("db:accounts.body.cents where id=1", "25000", "24000", "23000"),
    ),
    "mysql": (
        ["mariadbd", "mysql"],
        RETRY,
        ("db:app.accounts.cents where id=1", "25000", "23000", "24000"),
    ),
    "redis": (
        ["redis-server"],
        RETRY,
        ('new entries of db:order:? with field="status", value="new"', "0", "2", "1"),
    ),
}
"""The programs that each case of ``stores.py`` requires, its flags, and a row of its lead."""


@needs_redis
def test_a_verdict_states_what_the_check_notices_and_what_it_overlooked(tmp_path, monkeypatch):
    shutil.copy(Path(__file__).with_name("checks.py"), tmp_path)
    monkeypatch.setenv("GITHUB_STEP_SUMMARY", str(tmp_path / "summary.md"))
    expected = {
        "sound": r"VALID: .*check noticed a skipped action, a lost write \(.*\) and a repeated",
        "idempotent": "VALID: .*noticed a skipped.*not tested with a repeated action, which left no",
        "blind": "VALID: .*missed a skipped action: `orders`.*warning +the check noticed none",
        "blind_and_strict": "failure UNKNOWN: the test passed, but its check has not noticed any",
        "reads_its_own_write": "VALID: .*whose attempt was inconclusive",
        "overlooks_a_duplicate": f"VALID: [^\n]*\n  lead +1. duplicate: {DUPLICATE}.*missed a repeated",
        "strict": f"failure INVALID: {DUPLICATE}, after a lost reply at client -> cache RPUSH orders",
        "dismissed": "VALID: .*nothing that changed matched dismiss 'absent'",
        "unrepeatable": f"failure UNKNOWN: .*{DUPLICATE}.*has not been confirmed by a repetition",
        "lost_update": r"VALID: .*`visits` in cache changed by \+1 instead of \+2,\s+when the action",
        "score": r"VALID: .*`board.score` in cache changed by \+10 .*the keys in cache that expire",
        "polls_forever": "VALID: .*noticed a skipped action.*`balance` in cache changed by -2",
        "atomic_update": "VALID: .*submitted twice: in sequence, and in 1 interleaving",
    }
    texts = require(tmp_path, expected, file="checks.py")

    def having(word):
        return {name for name, text in texts.items() if word in text}

    assert having("the check noticed none") == {"blind", "blind_and_strict"}
    assert having("lead 1") == {
        "overlooks_a_duplicate",
        "strict",
        "unrepeatable",
        "lost_update",
        "score",
    }
    assert (
        "test_blind</code>: WARNING: the check noticed none"
        in (tmp_path / "summary.md").read_text()
    )

    assert re.search(r"cache:visits in a new entry +- +.1. +.2.", texts["lost_update"])
    assert "def check_state(sweep, outcome):" in texts["overlooks_a_duplicate"]

    repeat = re.search("to repeat lead 1.*?: (.*)", texts["lost_update"])[1]
    summary = execute(tmp_path, *shlex.split(repeat)).stdout
    assert "splitbrain: checks.py::test_lost_update: 1 lead, such as: `visits`" in summary


@needs_redis
@pytest.mark.deep
def test_uncompared_data_prevents_a_pass_and_dismissed_data_counts_for_nothing(tmp_path):
    shutil.copy(Path(__file__).with_name("checks.py"), tmp_path)
    expected = {
        "ignores_what_is_dismissed": "VALID: (?!.*check missed).*noticed a skipped action",
        "uncompared": "failure UNKNOWN: splitbrain could not compare the values in cache:board",
        "uncompared_but_dismissed": "VALID: ",
    }
    require(tmp_path, expected, file="checks.py")


@pytest.mark.parametrize(("bug", "leads"), [("", 0), ("no-key", 1)])
def test_a_sweep_without_a_check_is_unknown_and_lists_its_leads(tool, bug, leads):
    bank = f"{{python}} {shlex.quote(str(SERVICES))} bank {{port}}"
    (tool.directory / "stack.py").write_text(
        "import splitbrain as sb\n"
        f"SYSTEMS = {{'shop': sb.Stack({{'bank': sb.Service(command={bank!r}, passive=True)}})}}\n"
    )
    body = 'b""' if bug else 'b"idempotency_key=1"'
    (tool.directory / "client.py").write_text(CLIENT.replace('b""', body))
    completed = tool.call(
        *("sweep", "--load=stack.py", "--faults=lost-reply", "--recovery-s=0.2", "--no-double"),
        *("--json", f"--act={shlex.quote(sys.executable)} client.py act {{bank}}"),
    )
    result = json.loads(completed.stdout)
    assert (result["reason"], completed.returncode) == ("no-check", 3), completed.stdout
    texts = [lead["text"] for lead in result["sweep"].get("leads", ())]
    assert texts == leads * ["bank executed `POST /order` 2 times instead of 1"]
    page = Path(tool.directory, result["run"], "report.html").read_text()
    assert ('id="leads"' in page) == bool(leads)


@pytest.mark.deep
@pytest.mark.parametrize("case", STARTERS)
def test_a_starter_check_fails_at_its_lead_and_passes_once_the_bug_is_fixed(tool, case):
    programs, flags, row = STARTERS[case]
    if missing := [name for name in programs if not find_program(name)]:
        pytest.skip(f"requires {', '.join(missing)}")
    shutil.copy(Path(__file__).with_name("stores.py"), tool.directory)
    command = [
        "sweep",
        "--load=stores.py",
        f"--system={case}-app",
        "--quiet-s=0.2",
        "--recovery-s=0.3",
    ]
    action = f"--act={shlex.quote(sys.executable)} stores.py {case} {{db}}"
    result = json.loads(tool.call(*command, *flags, f"{action} wrong", "--json").stdout)
    (lead,) = result["sweep"]["leads"]
    assert row in [tuple(each.values()) for each in lead["rows"]], lead
    stored = Path(tool.directory, result["run"])
    assert not any(
        b"ann@example" in path.read_bytes() for path in stored.rglob("*") if path.is_file()
    )
    assert ("two in a row</th>" in (stored / "report.html").read_text()) == (
        "--double" in flags
    )
    check = shlex.split(lead["check_usage"].removeprefix("add "))
    assert tool.call(*shlex.split(lead["repeat_command"])[1:], *check).returncode == 1
    fixed = tool.call(*command, *flags, "--depth=writes", f"{action} right", *check)
    assert fixed.returncode == 0, fixed.stdout
    assert "lead 1" not in fixed.stdout
