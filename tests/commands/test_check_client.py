"""``check-client`` with clients that retry, meet conflicts, and serve several sessions."""

import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes

STORE = f"{sys.executable} -S {Path(__file__).with_name('numbered_store.py')}"


def check(invoke, client, *flags, election_s=0):
    Path("s.toml").write_text(
        f'command = "{STORE} server {{address}} {election_s}"\n'
        f'client = "{STORE} client {client}"\n'
        "nodes = 1\n"
    )
    result = invoke("check-client", "--load=s.toml", *flags)
    return result.exit_code, " ".join(result.output.split())


@pytest.mark.deep
def test_retries_conflicts_and_a_late_election_are_accepted(invoke):
    code, output = check(invoke, "read,write,increment,read_counter,close", election_s=3)
    assert code == 0, output
    assert "checking g-counter with the fault lost-reply" in output


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        ("keeps-connection", "close must discard the connection and the address"),
        ("keeps-address", "close must discard the connection and the address"),
        ("rejects-close", "must promptly reply with close_ok"),
    ],
)
@pytest.mark.deep_except("keeps-connection*")
def test_a_process_that_is_unsafe_to_keep_is_rejected(invoke, mistake, message):
    code, output = check(invoke, f"read,write,close {mistake}")
    assert message in output
    assert code == 4


def test_the_check_has_its_own_time_limit(invoke):
    code, output = check(invoke, "read,write", "--option=check-client-seconds=0.001")
    assert "did not finish within 0.001 s" in output
    assert code == 4
