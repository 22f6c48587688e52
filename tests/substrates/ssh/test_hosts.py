"""Selecting hosts with hosts files and options, and converting times from the hosts' clocks."""

from __future__ import annotations

import json
import socket
from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.cli import main
from splitbrain.errors import RequestError
from splitbrain.substrates.ssh.hosts import Entry, choose_hosts, join_hosts, split_hosts
from splitbrain.substrates.ssh.supervisor import Reading, ahead_ns, with_local_time

FILE = """
# the lab
a=me@10.0.0.1:2222  key=~/lab sudo=no   # the old one
10.0.0.2 address=192.168.0.2 accept-new python=/usr/bin/python3.12
"""

names = st.from_regex(r"[A-Za-z0-9][A-Za-z0-9-]{0,9}", fullmatch=True).filter("client".__ne__)
entries = st.builds(
    Entry,
    name=names,
    host=names,
    user=st.just("") | names,
    port=st.integers(0, 65535),
    key=st.sampled_from(["", "~/a key", "/k'ey", "#k"]),
    sudo=st.sampled_from([None, True, False]),
    address=st.just("") | st.ip_addresses(v=4).map(str),
    python=st.sampled_from(["python3", "/opt/my python"]),
    accept_new=st.booleans(),
    own=st.booleans(),
)


@given(
    st.lists(entries, min_size=1, max_size=4, unique_by=(lambda e: e.name, lambda e: e.host))
)
def test_host_entries_round_trip_through_the_option(hosts: list[Entry]) -> None:
    assert split_hosts(join_hosts(hosts)) == tuple(hosts)


def test_hosts_listed_in_a_file_need_no_confirmation(tmp_path: Path) -> None:
    file = tmp_path / "hosts"
    file.write_text(FILE)
    first, second = split_hosts(choose_hosts((), str(file), own=False))
    assert (first.name, first.user, first.port, first.key) == ("a", "me", 2222, "~/lab")
    assert (first.sudo, first.own, first.accept_new) == (False, True, False)
    assert (second.name, second.address, second.accept_new) == ("n2", "192.168.0.2", True)
    assert second.python == "/usr/bin/python3.12"
    selected = split_hosts(choose_hosts(("10.0.0.2", "a"), str(file), own=False))
    assert [entry.host for entry in selected] == ["10.0.0.2", "10.0.0.1"]
    with pytest.raises(RequestError, match=r"10\.0\.0\.3 requires confirmation"):
        choose_hosts(("a", "10.0.0.3"), str(file), own=False)
    assert len(split_hosts(choose_hosts(("a", "10.0.0.3"), str(file), own=True))) == 2


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("a b", "unknown setting 'b'"),
        ("x@y@z", "invalid host"),
        ("h:99999", "port 99999"),
        ("[::1]", "invalid host"),
        ("client=h", "invalid host"),
        ("h sudo=maybe", "sudo=maybe"),
        ("h address=nowhere", "not an IPv4 address"),
        ("h key='", "No closing quotation"),
    ],
)
def test_an_invalid_entry_is_reported_with_its_line_number(
    tmp_path: Path, line: str, message: str
) -> None:
    file = tmp_path / "hosts"
    file.write_text(f"good\n{line}\n")
    with pytest.raises(RequestError) as caught:
        choose_hosts((), str(file), own=False)
    assert f"{file}:2" in str(caught.value)
    assert message in str(caught.value)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("hosts", "message"),
    [("h; h", "the host h is listed twice"), ("a=h; a=i", "the name a is listed twice")],
)
def test_duplicate_hosts_and_names_are_rejected(hosts: str, message: str) -> None:
    with pytest.raises(RequestError, match=message):
        split_hosts(hosts)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--on", "ssh"], "--on ssh requires hosts"),
        (["--on", "ssh", "--node", "10.0.0.1"], "--yes-i-own-these-hosts"),
        (["--on", "ssh", "-o", "hosts=10.0.0.1"], "--yes-i-own-these-hosts"),
        (["--node", "10.0.0.1"], "require --on ssh"),
        (["--on", "ssh", "--hosts", "/nowhere"], "cannot read the file"),
        (
            ["--on", "ssh", "--node", "h", "--yes-i-own-these-hosts", "--nodes", "3"],
            "--nodes 3 does not match the number of hosts (1)",
        ),
        (
            ["--on", "ssh", "-o", "hosts=h own=yes", "-o", "port=0"],
            "invalid value 0 for option port",
        ),
        (["--on", "ssh", "-o", "hosts=h own=yes", "-o", "remote-dir=x"], "absolute path"),
    ],
)
def test_invalid_arguments_are_rejected_before_connecting(
    arguments: list[str], message: str
) -> None:
    result = CliRunner().invoke(main, ["run", "register", *arguments, "--json"])
    assert result.exit_code == 2, result.output
    assert message in json.loads(result.stdout)["summary"]


@given(
    st.integers(-(10**15), 10**15),
    st.lists(
        st.tuples(st.integers(0, 10**12), st.integers(0, 10**6), st.integers(0, 10**6)),
        min_size=1,
    ),
)
def test_the_clock_offset_is_accurate_within_its_error_bound(
    ahead: int, trips: list[tuple[int, int, int]]
) -> None:
    readings = [
        Reading(sent, sent + outward + ahead, sent + outward + returning)
        for sent, outward, returning in trips
    ]
    difference, error_ns = ahead_ns(readings)
    assert abs(difference - ahead) <= error_ns + 1
    line = json.dumps({"kind": "x", "base_monotonic_ns": 5 + difference}).encode()
    assert json.loads(with_local_time(line, difference)) == {
        "kind": "x",
        "base_monotonic_ns": 5,
    }


@pytest.mark.parametrize("faults", ["kill", "all"])
def test_a_dry_run_does_not_connect_to_any_host(faults: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(0.2)
        host = f"127.0.0.1:{listener.getsockname()[1]}"
        argv = ["run", "register", "--on", "ssh", "--node", host, "--yes-i-own-these-hosts"]
        result = CliRunner().invoke(main, [*argv, "--nemesis", faults, "--dry-run"])
        assert result.exit_code == 0, result.output
        assert host in json.loads(result.stdout)["options"]["hosts"]
        with pytest.raises(TimeoutError):
            listener.accept()


@pytest.mark.parametrize("line", [b"", b"{", b'{"kind":"x"}', b"[]", b"\xff"])
def test_a_line_without_a_time_is_unchanged(line: bytes) -> None:
    assert with_local_time(line, 7) == line
