"""The worker pool, with real processes and real signals."""

import os
import signal
import subprocess
import sys

import pytest
from msgspec.json import encode

from splitbrain.contracts.spec import TestSpec
from splitbrain.runner import pool as pools
from splitbrain.runner.pool import WorkerExit, WorkerPool
from splitbrain.substrates.tools import procfs
from tests.commands.conftest import wait_for

TASKS = """
import time
from splitbrain.runner.pool import report_status, worker_signals

def count_signals(wanted):
    signals = worker_signals()
    report_status("ready")
    while signals.count < wanted:
        time.sleep(0.01)
    return signals.count
"""


def all_results(pool):
    results = {}
    while pool.running:
        results.update(pool.results())
    return results


def test_a_worker_that_dies_loses_only_its_own_task():
    with WorkerPool[str](2) as pool:
        pool.submit("dies", signal.raise_signal, signal.SIGKILL)
        pool.submit("lives", os.getpid)
        assert pool.free == 0
        results = all_results(pool)
        assert results["dies"] == WorkerExit("signal SIGKILL")
        pool.submit("again", os.getpid)
        assert all_results(pool) == {"again": results["lives"]}
    assert procfs.read_process(results["lives"]) is None


@pytest.mark.parametrize("reason", ["died while idle", "too large"])
def test_dead_or_oversized_worker_is_replaced(reason, monkeypatch):
    if reason == "too large":
        monkeypatch.setattr(pools, "_BYTES_MAX", 1)
    with WorkerPool[int](1) as pool:
        pool.submit(1, os.getpid)
        first = all_results(pool)[1]
        if reason == "died while idle":
            os.kill(first, signal.SIGKILL)
            os.waitid(os.P_PID, first, os.WEXITED | os.WNOWAIT)
        pool.submit(2, os.getpid)
        second = all_results(pool)[2]
    assert isinstance(second, int)
    assert second != first


def test_signals_wait_until_the_task_handles_them(tmp_path, monkeypatch):
    (tmp_path / "pool_tasks.py").write_text(TASKS)
    monkeypatch.syspath_prepend(tmp_path)
    from pool_tasks import count_signals

    with WorkerPool[int](1) as pool:
        pool.submit(1, count_signals, 2)
        pool.forward_signals(2)  # would kill the process, which has no handler yet
        assert (pool.results(), pool.status(1)) == ([], "ready")
        pool.forward_signals(2)
        assert all_results(pool) == {1: 2}


def test_a_busy_worker_exits_when_its_parent_is_killed():
    program = """
import os, time
from splitbrain.runner.pool import WorkerPool
pool = WorkerPool(1)
pool.submit(1, os.getpid)
((_, pid),) = pool.results()
pool.submit(2, time.sleep, 600)
print(pid, flush=True)
time.sleep(600)
"""
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as parent:
        worker = procfs.read_process(int(parent.stdout.readline()))
        parent.kill()
    wait_for(lambda: not procfs.is_running(worker.pid, worker.start), "the worker's exit")


def test_a_worker_encodes_a_spec_as_this_process_does():
    spec = TestSpec(workload="kv", seed=3, options={"keys": 2})
    with WorkerPool[str](1) as pool:
        pool.submit("spec", encode, spec)
        assert all_results(pool) == {"spec": encode(spec)}
