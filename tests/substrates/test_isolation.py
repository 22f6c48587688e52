"""A partition that does not really isolate a node never gives a valid verdict."""

import runpy
import tempfile
from pathlib import Path

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.substrates.sockets import unix_links

from .conftest import make_case

pytestmark = [pytest.mark.processes, pytest.mark.deep]

EXAMPLE = runpy.run_path(str(Path(__file__).parents[2] / "examples/own_service/own_service.py"))
ISOLATION = [
    {"time_ns": 2 * 10**9, "f": "start-partition", "targets": ["n1"], "id": "p"},
    {"time_ns": 6 * 10**9, "f": "stop-partition", "id": "p"},
]
SIDE_CHANNEL = """
import socket, threading, time
kind = socket.SOCK_DGRAM if {style!r} == "datagram" else socket.SOCK_STREAM
listener = socket.socket(socket.AF_UNIX, kind)
listener.bind({own!r})

def accept():
    listener.listen()
    while True:
        threading.Thread(target=listener.accept()[0].recv, args=(1,)).start()

def call():
    while True:
        with socket.socket(socket.AF_UNIX) as connection:
            if connection.connect_ex({peer!r}) == 0:
                time.sleep(0.005 if {style!r} == "short" else 1000)
        time.sleep(0.02)

if kind == socket.SOCK_STREAM:
    threading.Thread(target=accept).start()
    threading.Thread(target=call).start()
"""
STUBBORN = """
import runpy, splitbrain as sb

class Stubborn(runpy.run_path({example!r})["OwnService"]):
    class Deployment(sb.Deployment):
        def is_leader(self, node):
            return node == "n1"

SYSTEMS = {{"stubborn": Stubborn}}
"""


def isolate(system, directory, **settings):
    settings = {"nodes": 3, "concurrency": 3, "rate": 30, "time_limit": 7, **settings}
    return sb.run(
        "register", system=system, faults=ISOLATION, results_dir=directory, **settings
    )


@pytest.mark.parametrize(
    ("on", "style"),
    [
        ("netns", "lasting"),
        ("netns", "short"),
        ("netns", "datagram"),
        ("netns", "internal"),
        ("local", "lasting"),
        ("local", "internal"),
    ],
)
def test_a_unix_socket_between_nodes_voids_a_partition(on, style, tmp_path):
    make_case(on, tmp_path)  # skips the test if the substrate is unavailable

    class Service(EXAMPLE["OwnService"]):
        def program(self, spec, node, links):
            own = f"{sockets}/{node.name}"
            peer = own if style == "internal" else f"{sockets}/n1"
            source = SIDE_CHANNEL.format(style=style, own=own, peer=peer).encode()
            files = {"server.py": source + EXAMPLE["SERVER"]}
            return replace(super().program(spec, node, links), files=files)

    with tempfile.TemporaryDirectory() as sockets:
        result = isolate(Service, tmp_path, on=on)
    if style == "internal":
        assert result.verdict == "valid", result.sentence
    else:
        assert result.reason == "no-effect"
        assert f"Unix socket {sockets}/n" in result.result.summary


@pytest.mark.parametrize(
    ("on", "options", "reason"),
    [
        ("local", {}, "no-failover"),
        ("local", {"failover-seconds": 0}, None),
        ("sim", {}, "no-failover"),
    ],
)
def test_an_isolated_leader_must_be_replaced(on, options, reason, tmp_path):
    plugin = tmp_path / "stubborn.py"
    plugin.write_text(STUBBORN.format(example=EXAMPLE["__file__"]))
    result = isolate("stubborn", tmp_path, load=plugin, on=on, options=options)
    assert (result.verdict, result.reason) == ("unknown" if reason else "valid", reason)


@pytest.mark.parametrize(("rejections", "reason"), [(5, None), (10**6, "no-progress")])
def test_writes_must_work_again_after_an_isolation(rejections, reason, tmp_path):
    phase, rejected = [""], []

    class Client(EXAMPLE["Client"]):
        def put(self, key, value):
            if phase[0] == "final":
                rejected.append(key)
            if phase[0] and len(rejected) < rejections:
                raise sb.Definite("read-only")
            super().put(key, value)

    class Service(EXAMPLE["OwnService"]):
        client = Client

    def progress(state):
        if state.faults or phase[0]:
            phase[0] = state.phase

    options = {"recovery-seconds": 3, "min-response-fraction": 0}
    result = isolate(Service, tmp_path, on="local", options=options, progress=progress)
    assert (result.verdict, result.reason) == ("unknown" if reason else "valid", reason)


def test_a_kernel_without_unix_diagnostics_is_named(tmp_path, monkeypatch):
    def unix_peers():
        raise FileNotFoundError

    monkeypatch.setattr(unix_links, "unix_peers", unix_peers)
    result = isolate(EXAMPLE["OwnService"], tmp_path, on="local")
    assert result.verdict == "valid"
    assert any("unix_diag" in text for text in result.result.assumed)
