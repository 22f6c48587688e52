"""Network namespaces and their processes never outlive a run, even one that is killed."""

import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from splitbrain.substrates.addresses import reserve_subnet
from splitbrain.substrates.heal import heal
from splitbrain.substrates.journal import state_directory
from splitbrain.substrates.tools import procfs

from .conftest import make_case

pytestmark = pytest.mark.processes


def client_interfaces():
    """Return the local interfaces through which clients reach nodes."""
    return {name for _, name in socket.if_nameindex() if name.startswith("sb")}


def test_a_killed_run_leaves_no_namespace(tmp_path, state_home) -> None:
    make_case("netns", tmp_path)  # skips the test if namespaces are unavailable
    before = client_interfaces()
    arguments = (
        "run register --on netns --nodes 3 --time-limit 60 --nemesis none --seed 1 "
        "--results-dir"
    )
    run = subprocess.Popen(
        [sys.executable, "-m", "splitbrain", *arguments.split(), str(tmp_path / "store")],
        stdout=subprocess.DEVNULL,
    )
    try:
        deadline = time.monotonic() + 60
        while (
            not [*(tmp_path / "store").glob("register/2*/events/n3.jsonl")]
            or client_interfaces() <= before
        ):
            assert run.poll() is None
            assert time.monotonic() < deadline
            time.sleep(0.1)
        label = next(iter(sorted(Path(state_directory()).glob("*.json")))).stem
    finally:
        run.send_signal(signal.SIGKILL)
        run.wait()
    assert not heal().left
    deadline = time.monotonic() + 10  # the kernel removes namespaces asynchronously
    while client_interfaces() - before and time.monotonic() < deadline:
        time.sleep(0.05)
    assert client_interfaces() <= before
    environments = (procfs.environment_of(process.pid) for process in procfs.processes())
    assert label not in {environment.get(procfs.LABEL) for environment in environments}


def test_runs_that_prefer_the_same_subnet_get_different_ones() -> None:
    first, reservation = reserve_subnet("run")
    with reservation:
        second, other_reservation = reserve_subnet("run")
        other_reservation.close()
    again, reservation = reserve_subnet("run")
    reservation.close()
    assert second != first == again
