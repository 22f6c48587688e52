"""No matter when splitbrain is killed, ``heal`` removes everything that it left on the hosts."""

from __future__ import annotations

import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from splitbrain.substrates.heal import heal
from splitbrain.substrates.journal import FAIL_AT, FAIL_BEFORE, read_acts
from splitbrain.substrates.ssh.access import clean_hosts
from tests.commands.conftest import wait_for
from tests.substrates.driven import Driven

pytestmark = [pytest.mark.ssh, pytest.mark.timeout(400)]


class Remote(Driven):
    def __init__(self, lab, directory: Path, *arguments: str, **hooks: str) -> None:
        self.lab = lab
        super().__init__(directory, f"hosts={lab.hosts(2)}", *arguments, **hooks)

    @property
    def acts(self) -> list[Mapping[str, Any]]:
        """The fields of the open actions on hosts, as ``heal`` reads them from the journal."""
        acts = read_acts(str(self.run / "journal.jsonl")).values()
        return [act.fields for act in acts if "login" in act.fields and not act.undone]

    def assert_clean(self) -> None:
        super().assert_clean()
        assert self.lab.leftovers() == []


@pytest.fixture
def drive(ssh_home, tmp_path):
    """Starts drivers, and cleans up after each of them."""
    started: list[Remote] = []

    def start(name: str, *arguments: str, **hooks: str) -> Remote:
        started.append(Remote(ssh_home, tmp_path / name, *arguments, **hooks))
        return started[-1]

    yield start
    for driven in started:
        driven.clean_up()


def wait_until_rules_are_gone(lab, index: int) -> None:
    """Wait until the agent has removed its rules, which it does when its channel closes."""
    for _ in range(100):
        if "SPLITBRAIN" not in lab.run_on(index, "iptables -S"):
            return
        time.sleep(0.1)
    raise AssertionError(lab.run_on(index, "iptables -S"))


def test_hosts_kill_a_paused_node_and_heal_removes_the_run_directories(drive, ssh_home) -> None:
    driven = drive("one", "wait")
    driven.wait_ready()
    assert "SPLITBRAIN-IN" in ssh_home.run_on(1, "iptables -S")
    assert " T" in ssh_home.run_on(0, "ps -o comm,stat -C sleep")
    report = heal(driven.state)
    assert report.alive == (driven.label,)
    assert " T" in ssh_home.run_on(0, "ps -o comm,stat -C sleep"), (
        "a run that is in progress must not be touched"
    )
    driven.kill()
    wait_until_rules_are_gone(ssh_home, 1)
    wait_for(
        lambda: " T" not in ssh_home.run_on(0, "ps -o comm,stat -C sleep || true"), "the kill"
    )
    # Do not use ``heal``, which can see the containers' processes and would kill them locally.
    reports, left = clean_hosts(driven.label, driven.acts)
    assert left == ()
    first, second = (
        reports[f"{user}@{address}"]
        for user, address in zip(("root", "tester"), ssh_home.addresses, strict=False)
    )
    assert len(first.removed) == len(second.removed) == 1
    assert ssh_home.leftovers() == []
    assert heal(driven.state).healed == (driven.label,)
    driven.assert_clean()
    assert heal(driven.state).lines() == ("nothing to heal",)


@pytest.mark.deep
def test_a_disk_whose_process_hangs_is_unmounted(drive, ssh_home) -> None:
    driven = drive("disk", "wait", "power")
    driven.wait_ready()
    assert "/data fuse" in ssh_home.run_on(0, "cat /proc/mounts")
    ssh_home.run_on(0, "pkill -STOP -f [s]plitbrain.substrates.lossy_disk")
    driven.kill()
    _, left = clean_hosts(driven.label, driven.acts)
    assert left == ()
    assert "/data fuse" not in ssh_home.run_on(0, "cat /proc/mounts")
    assert heal(driven.state).healed == (driven.label,)
    driven.assert_clean()


@pytest.mark.deep
def test_heal_removes_rules_that_an_agent_left_behind(drive, ssh_home) -> None:
    driven = drive("one", "wait")
    driven.wait_ready()
    driven.kill()
    wait_until_rules_are_gone(ssh_home, 1)
    ssh_home.run_on(1, "iptables -N SPLITBRAIN-IN; iptables -I INPUT 1 -j SPLITBRAIN-IN")
    assert heal(driven.state).left == ()
    driven.assert_clean()


def test_an_unreachable_host_is_retried_by_the_next_heal(drive, ssh_home) -> None:
    driven = drive("one", "wait")
    driven.wait_ready()
    driven.kill()
    ssh_home.run_on(
        1, "iptables -I INPUT 1 -p tcp --dport 22 -j REJECT --reject-with tcp-reset"
    )
    report = heal(driven.state)
    assert report.healed == ()
    (left,) = report.left
    assert f"tester@{ssh_home.addresses[1]}" in left
    assert driven.label in left
    ssh_home.run_on(1, "iptables -D INPUT 1")
    second_report = heal(driven.state)
    assert second_report.healed == (driven.label,)
    driven.assert_clean()


@pytest.mark.deep
def test_the_next_run_heals_automatically(drive, ssh_home) -> None:
    first = drive("one", "wait")
    first.wait_ready()
    first.kill()
    first.next_run(f"hosts={ssh_home.hosts(2)}")
    first.assert_clean()


def die_at(drive, hook: str, number: int) -> None:
    driven = drive(f"{hook[-14:]}{number}", **{hook: str(number)})
    assert driven.wait() == -9
    report = heal(driven.state)
    assert report.left == ()
    assert report.healed == (driven.label,)
    driven.assert_clean()


@pytest.mark.deep
def test_heal_cleans_up_a_run_killed_while_claiming_hosts_or_starting_a_node(drive) -> None:
    records = drive("whole").records()
    acts = {record["n"]: record["act"] for record in records if record["record"] == "intent"}
    assert set(acts.values()) >= {"use-host", "start-remote", "pause", "fault-links"}
    use_host_records = [
        number for number, it in enumerate(records) if it.get("act") == "use-host"
    ]
    start_done = next(
        number
        for number, it in enumerate(records)
        if it["record"] == "done" and acts[it["n"]] == "start-remote"
    )
    for hook, number in (
        (FAIL_AT, use_host_records[-1] + 1),
        (FAIL_AT, start_done),
        (FAIL_BEFORE, start_done + 1),
    ):
        die_at(drive, hook, number)


@pytest.mark.deep
def test_heal_cleans_up_a_run_killed_at_any_journal_record(drive) -> None:
    for number in range(0, len(drive("whole").records()) + 1, 3):
        die_at(drive, FAIL_AT, number)
