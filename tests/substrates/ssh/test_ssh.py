"""Behavior specific to SSH hosts: logins, known hosts, installation and cleanup."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from splitbrain.cli import main
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.testbed import Program
from splitbrain.errors import HostError
from splitbrain.substrates.ssh.access import Access
from splitbrain.substrates.ssh.connection import Shells, login_of
from splitbrain.substrates.ssh.hosts import parse_entry
from splitbrain.substrates.ssh.install import Installer

pytestmark = [pytest.mark.ssh, pytest.mark.timeout(400)]

USERS = ("root", "tester", "guest")


def reach(destination: str, *, sudo: bool | None = None, python: str = "python3") -> Access:
    """Log in to a host, and close the connection again."""

    async def once() -> Access:
        access = await Access.open(
            login_of(parse_entry(destination, "test")), python=python, sudo=sudo
        )
        await access.close()
        return access

    return asyncio.run(once())


def with_access(destination: str, action) -> None:
    async def once() -> None:
        access = await Access.open(
            login_of(parse_entry(destination, "test")), python="python3", sudo=None
        )
        try:
            await action(access)
        finally:
            await access.close()

    asyncio.run(once())


def test_host_facts_are_gathered(ssh_home) -> None:
    root, sudoer, plain = (reach(f"{user}@{ssh_home.addresses[1]}") for user in USERS)
    assert (root.facts.uid, root.facts.sudo) == (0, ())
    assert (sudoer.facts.sudo, plain.facts.sudo) == (("sudo", "-n"), None)
    assert root.facts.address == ssh_home.addresses[1]
    assert (root.facts.ssh_port, root.facts.version[0]) == (22, 3)
    with pytest.raises(HostError, match="sudo requires a password"):
        reach(f"guest@{ssh_home.addresses[1]}", sudo=True)
    with pytest.raises(HostError, match="must run Linux and have python4"):
        reach(f"guest@{ssh_home.addresses[1]}", python="python4")


def test_an_unknown_host_key_is_rejected_unless_accept_new_is_set(
    ssh_home, tmp_path, monkeypatch
) -> None:
    address = ssh_home.addresses[0]
    known_hosts = tmp_path / ".ssh" / "known_hosts"
    key = f"key={ssh_home.key}"
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(HostError, match=f"ssh-keyscan -p 22 {address} >> {known_hosts}"):
        reach(f"root@{address} {key}")
    assert not known_hosts.exists()
    reach(f"root@{address} {key} accept-new")
    assert address in known_hosts.read_text()
    reach(f"root@{address} {key}")
    our_key = ssh_home.key.with_suffix(".pub").read_text().split()
    known_hosts.write_text(f"{address} {our_key[0]} {our_key[1]}\n")
    for setting in ("", "accept-new"):
        with pytest.raises(HostError, match=f"differs from the one in {known_hosts}"):
            reach(f"root@{address} {key} {setting}")


def test_connection_failures_report_their_cause(ssh_home, tmp_path) -> None:
    address = ssh_home.addresses[0]
    with pytest.raises(HostError, match="authentication failed for user nobody"):
        reach(f"nobody@{address}")
    with pytest.raises(HostError, match=r"cannot connect to port 1 on .*Connection refused"):
        reach(f"root@{address}:1")
    with pytest.raises(HostError, match=r"cannot resolve the host name 'no-such\.invalid'"):
        reach("no-such.invalid")
    with pytest.raises(HostError, match="no such file: /no/key"):
        reach(f"root@{address} key=/no/key")


def test_the_ssh_configuration_is_honored(ssh_home, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh" / "config").write_text(
        f"Host lab\n  HostName {ssh_home.addresses[2]}\n  User tester\n"
        f"  IdentityFile {ssh_home.key}\n  UserKnownHostsFile {ssh_home.home}/.ssh/known_hosts\n"
    )
    assert reach("lab").facts.address == ssh_home.addresses[2]


def test_a_host_is_reached_through_a_proxy_command(ssh_home, tmp_path, monkeypatch) -> None:
    known_hosts = f"{ssh_home.home}/.ssh/known_hosts"
    inner, outer = ssh_home.addresses[1], ssh_home.addresses[0]
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh" / "config").write_text(
        f"Host lab\n  HostName {inner}\n  User tester\n  IdentityFile {ssh_home.key}\n"
        f"  UserKnownHostsFile {known_hosts}\n  ProxyCommand ssh -F none -i {ssh_home.key} -o "
        f"BatchMode=yes -o UserKnownHostsFile={known_hosts} -W %h:%p root@{outer}\n"
    )
    facts = reach("lab").facts
    assert (facts.address, facts.client) == (inner, outer)


def test_shells_remain_usable_after_misbehaving_commands(ssh_home) -> None:
    async def run_commands(access: Access) -> None:
        shells = Shells(access.connection, 1)
        long_output = await shells.run(
            "head -c 3000000 /dev/zero; printf '\\377no newline'; exit 7"
        )
        assert (long_output.code, long_output.out) == (7, bytes(3_000_000) + b"\xffno newline")
        assert (await shells.run("exit 3")).code == 3
        both_outputs = await shells.run(
            "echo out; echo err >&2; sh -c 'kill -9 $$'; echo $? >&2"
        )
        assert both_outputs.out == b"out\n"
        assert (
            both_outputs.err.splitlines()[0::2] == [b"err", b"137"]
            or both_outputs.err == b"err\n137\n"
        )

    with_access(f"tester@{ssh_home.addresses[1]}", run_commands)

    async def hang(access: Access) -> None:
        shells = Shells(access.connection, 1)
        with pytest.raises(TimeoutError):
            await shells.run("sleep 60", timeout_s=0.3)
        assert (await shells.run("echo again")).out == b"again\n"
        with pytest.raises(HostError, match="more than 4 MB"):
            await shells.run("head -c 9000000 /dev/zero")
        assert (await shells.run("echo again")).out == b"again\n"

    with_access(f"tester@{ssh_home.addresses[1]}", hang)


@pytest.mark.deep
def test_an_existing_installation_is_not_uploaded_again(ssh_home) -> None:
    ssh_home.run_on(4, "rm -rf /home/guest/.cache")
    sent_bytes = []

    async def install(access: Access) -> None:
        installer = Installer()
        await installer.install(access)
        sent_bytes.append(installer.sent_bytes)
        python = await installer.python(access.facts)
        result = await access.shells.run(
            f"{python} -c 'import splitbrain.cluster.node as it; print(it.__file__)'"
        )
        assert result.out.startswith(b"/home/guest/.cache/splitbrain/"), result.err

    for _ in range(2):
        with_access(f"guest@{ssh_home.addresses[4]}", install)
    assert sent_bytes[0] > 1_000_000
    assert sent_bytes[1] == 0


@pytest.mark.deep
def test_link_faults_are_unavailable_without_root(ssh_case, ssh_home) -> None:
    hosts = "; ".join(
        f"n{n + 1}=guest@{ssh_home.addresses[n]} own=yes" for n in range(len(ssh_case.nodes))
    )
    ssh_case.options["hosts"] = hosts
    impossible = ssh_case.substrate.impossible(ssh_case.run_info().spec)
    assert {Fault.PARTITION, Fault.LOSS, Fault.CLIENT_LINKS} <= impossible.keys()
    assert not {Fault.KILL, Fault.PAUSE, Fault.CLOCK_JUMP} & impossible.keys()
    arguments = ["run", "register", "--on", "ssh", "-o", f"hosts={hosts}", "--json"]
    result = CliRunner().invoke(main, [*arguments, "--nemesis", "partition"])
    assert result.exit_code == 4
    assert "passwordless sudo" in json.loads(result.stdout)["summary"]

    async def body(testbed) -> None:
        node = testbed.node("n2")
        await node.pause()
        assert (await node.observe()).process == "stopped"
        await node.kill()
        await node.restart()
        assert (await node.observe()).process == "running"

    ssh_case.run(body)
    assert ssh_home.leftovers() == []


def test_only_one_run_can_use_a_host_at_a_time(ssh_case, ssh_home, tmp_path) -> None:
    ssh_case.nodes = ("n1", "n2")

    async def body(testbed) -> None:
        run = ssh_case.run_info()
        with pytest.raises(HostError, match=rf"in use by the run {ssh_case.label}"):
            await ssh_case.substrate.open(_with_other_label(run))
        assert (await testbed.node("n1").observe()).process == "running"

    ssh_case.run(body)
    assert ssh_home.leftovers() == []


def _with_other_label(run):
    return msgspec.structs.replace(run, label=run.label + "-again", directory=None)


@pytest.mark.deep
def test_keep_data_copies_the_data_and_leaves_nothing_on_the_host(ssh_case, ssh_home) -> None:
    ssh_case.nodes = ("n1", "n2")
    ssh_case.options |= {"keep-data": True, "remote-dir": "/tmp/elsewhere", "port": 20999}
    listings = []

    async def body(testbed) -> None:
        node = testbed.node("n2")
        assert node.address == f"{ssh_home.addresses[1]}:20999"
        listings.append(
            ssh_home.run_on(1, "ls -d /tmp/elsewhere/*/data; cat /tmp/elsewhere/*/run/pid")
        )
        await node.put(f"{node.data_dir}/deep/planted", b"kept")
        result = await node.exec(["sh", "-c", "exec sleep 0.01 & kill -9 $$"])
        assert result.code == -9
        with pytest.raises(HostError, match="installed on the host"):
            await node.exec(["no-such-command"])

    ssh_case.run(body)
    data_path, pid = listings[0].splitlines()
    assert data_path.endswith("/data")
    assert json.loads(pid).keys() == {"pid", "start"}
    planted = Path(str(ssh_case.directory)) / "data" / "n2" / "deep" / "planted"
    assert planted.read_bytes() == b"kept"
    assert [line for line in ssh_home.leftovers() if "elsewhere" not in line] == []
    assert ssh_home.run_on(1, "ls -A /tmp/elsewhere; rmdir /tmp/elsewhere") == ""
    ssh_home.run_on(0, "rmdir /tmp/elsewhere")


@pytest.mark.deep
def test_a_port_in_use_is_reported_and_nothing_is_left(ssh_case, ssh_home) -> None:
    ssh_case.nodes = ("n1",)
    ssh_case.options["port"] = 22

    async def body(testbed) -> None:
        raise AssertionError("never reached")

    with pytest.raises(HostError, match="port 22 is in use by another program"):
        ssh_case.run(body)
    assert ssh_home.leftovers() == []


def test_processes_in_other_sessions_are_also_paused_and_killed(ssh_case, ssh_home) -> None:
    ssh_case.nodes = ("n1", "n2")

    def states(number: int) -> str:
        script = (
            # Only this test's processes
            "ps -o stat=,args= -C sleep | sed -n 's/ .* 600[12]$//p'"
        )
        return "".join(ssh_home.run_on(number, script).split())

    async def body(testbed) -> None:
        argv = ("env", "-i", "sh", "-c", "setsid sleep 6001 & exec sleep 6002")
        for number, node in enumerate(testbed.nodes.values()):  # as root and as a normal user
            await node.start(Program(name="forks", argv=argv))
            assert states(number).count("S") == 2
            await node.pause()
            assert (await node.observe()).processes == 2
            assert (await node.observe()).process == "stopped"
            assert states(number).count("T") == 2
            await node.kill()
            assert states(number) == ""
            await node.restart()
            assert states(number).count("S") == 2

    ssh_case.run(body, start=False)
    assert ssh_home.leftovers() == []


def test_host_clocks_are_compared_at_the_start_and_the_end(ssh_case) -> None:
    ssh_case.nodes = ("n1", "n2")

    async def body(testbed) -> None:
        await testbed.node("n1").log_tail()

    ssh_case.run(body)
    comparisons = [event for event in ssh_case.events if event["kind"] == "host-clock"]
    assert [event["node"] for event in comparisons] == ["n1", "n2"] * 2
    for event in comparisons:  # the hosts share this machine's clock
        assert abs(event["ahead_ns"]) <= event["doubt_ns"] + 1_000
