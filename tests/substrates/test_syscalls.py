"""The system calls that splitbrain makes without the help of Python's ``os`` module."""

import os
import select
import signal
import subprocess

import pytest

from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.syscalls import pidfd_open, pidfd_send_signal


def test_a_signal_reaches_only_the_process_that_was_identified(monkeypatch):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        start = procfs.read_process(child.pid).start
        pidfd = pidfd_open(child.pid)
        assert not os.get_inheritable(pidfd)
        assert not procfs.send_signal(child.pid, start + 1, signal.SIGKILL)
        assert not select.select([pidfd], [], [], 0)[0]
        assert procfs.send_signal(child.pid, start, signal.SIGTERM)
        assert child.wait() == -signal.SIGTERM
    assert select.select([pidfd], [], [], 0)[0]
    with pytest.raises(ProcessLookupError):
        pidfd_send_signal(pidfd, signal.SIGKILL)
    os.close(pidfd)
    assert not procfs.send_signal(child.pid, start, signal.SIGKILL)
