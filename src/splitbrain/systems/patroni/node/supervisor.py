"""The main process of a node: ``python node.pyz supervisor CONFIG_DIR DATA_DIR``.

It runs etcd, the relay and Patroni, which in turn runs PostgreSQL. If one of the three exits on its
own, so does the node. The supervisor takes no part in failovers.

The exception is a Patroni that has been restarted after a fault. It exits if it starts while etcd is
unreachable, and relies on its service manager to start it again.

The file ``FAULTS_FILE`` maps the ID of each active fault to its action and component, such as
``["pause", "etcd"]``. A fault can therefore be healed while the whole node is down, and it outlasts
a restart of the node.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NoReturn

from splitbrain.env import launchers
from splitbrain.systems.patroni.node import relay, setup
from splitbrain.systems.patroni.node.processes import descendants, live_processes, processes_of
from splitbrain.systems.postgres import launch

CONFIG_FILE = "node.json"
ETCD_FILE = "etcd.json"
FAULTS_FILE = "faults.json"

_POLL_S = 0.1
_REPEAT_S = 1.0
"""Pauses are repeated this often, because resuming a whole node also resumes its components."""
_SHUTDOWN_S = 3.5
_OWN_FAILURE = 70
"""The exit status of a child that has failed in this package's code, before any exec."""
_PR_SET_CHILD_SUBREAPER = 36


def main() -> None:
    sys.excepthook = launchers.report_failure
    config_dir, data_dir = sys.argv[2:]
    os.environ.pop("SPLITBRAIN_LAUNCHER", None)
    for name in [name for name in os.environ if name.startswith(("PG", "PATRONI_"))]:
        del os.environ[name]  # these are meant for the user's own servers
    os.environ["LC_ALL"] = "C.UTF-8"
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # Patroni detaches PostgreSQL
    Supervisor(Path(config_dir), os.path.realpath(data_dir)).run()


class Supervisor:
    def __init__(self, config_dir: Path, data_dir: str) -> None:
        self._config_dir = config_dir
        self._data_dir = data_dir
        self._config = json.loads((config_dir / CONFIG_FILE).read_bytes())
        self._binaries = launch.find_binaries(several=True)
        routes = {socket.create_server(("127.0.0.1", 0)): each for each in self._config["etcd"]}
        relays = [f"127.0.0.1:{listener.getsockname()[1]}" for listener in routes]
        etcd = ["etcd", "--config-file", str(config_dir / ETCD_FILE)]
        self._programs: dict[str, Callable[[], None]] = {
            "etcd": partial(os.execvp, etcd[0], etcd),
            "relay": partial(relay.serve, routes),
            "patroni": partial(
                setup.execute_patroni, self._config["patroni"], self._binaries, data_dir, relays
            ),
        }
        self._children: dict[str, int] = {}
        self._faults: dict[str, list[str]] = {}
        self._is_first_patroni = not os.path.exists(f"{data_dir}/etcd")

    def run(self) -> None:
        signal.signal(signal.SIGTERM, _exit)
        try:
            if self._is_first_patroni:
                self._set_up()
            repeat_at_s = 0.0
            while True:
                self._check_children()
                faults = self._read_faults()
                if faults != self._faults or time.monotonic() > repeat_at_s:
                    self._apply(faults)
                    repeat_at_s = time.monotonic() + _REPEAT_S
                time.sleep(_POLL_S)
        finally:
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            self._shut_down()

    def _set_up(self) -> None:
        self._children["etcd"] = _fork(self._programs["etcd"])
        if first_primary := self._config["first_primary"]:
            self._run_step(partial(setup.await_primary, first_primary))
            return
        self._run_step(partial(setup.create_database, self._binaries, self._data_dir))
        own_etcd = self._config["etcd"][0]
        self._run_step(partial(setup.publish_configuration, own_etcd, self._config["dynamic"]))

    def _run_step(self, step: Callable[[], None]) -> None:
        self._children["setup"] = _fork(step)
        while "setup" in self._children:
            time.sleep(_POLL_S)
            self._check_children()

    def _check_children(self) -> None:
        for name, code in self._reap().items():
            if (name, code) == ("patroni", 1) and not self._is_first_patroni:
                sys.stderr.write("patroni exited with status 1, and will be restarted\n")
            elif code == _OWN_FAILURE or name == "relay":
                raise SystemExit(f"{launchers.FAILED}cannot run {name}")
            elif (name, code) != ("setup", 0):
                raise SystemExit(f"{name} exited with status {code}")

    def _reap(self) -> dict[str, int]:
        """Collect all exited processes, and return the exit codes of the named children."""
        names = {pid: name for name, pid in self._children.items()}
        codes = {}
        with contextlib.suppress(ChildProcessError):
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if not pid:
                    break
                if pid in names:
                    codes[names[pid]] = os.waitstatus_to_exitcode(status)
                    del self._children[names[pid]]
        return codes

    def _read_faults(self) -> dict[str, list[str]]:
        try:
            return dict(json.loads((self._config_dir / FAULTS_FILE).read_bytes()))
        except (FileNotFoundError, ValueError):  # the file may be half written
            return self._faults

    def _apply(self, faults: dict[str, list[str]]) -> None:
        for action, component in self._faults.values():
            if action == "pause" and [action, component] not in faults.values():
                self._signal(component, signal.SIGCONT)
        for component, program in self._programs.items():
            if component not in self._children and ["kill", component] not in faults.values():
                self._children[component] = _fork(program)
        for fault_id, (action, component) in faults.items():
            if action == "pause":
                self._signal(component, signal.SIGSTOP)
            elif fault_id not in self._faults:
                self._signal(component, signal.SIGKILL)
                if component in self._children:
                    os.waitpid(self._children.pop(component), 0)
                if component == "patroni":
                    self._is_first_patroni = False
        self._faults = faults

    def _signal(self, component: str, number: int) -> None:
        if component in self._children:
            os.kill(self._children[component], number)
        elif component == "postgres":
            own = descendants([os.getpid()], live_processes())
            for process in processes_of(component, own):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process.pid, number)

    def _shut_down(self) -> None:
        """Stop Patroni first, because it needs etcd to release the leader lock."""
        for component in (*self._children, "postgres"):
            self._signal(component, signal.SIGCONT)
        self._signal("patroni", signal.SIGTERM)
        deadline_s = time.monotonic() + _SHUTDOWN_S
        while "patroni" in self._children and time.monotonic() < deadline_s:
            time.sleep(_POLL_S)
            self._reap()
        for component in self._children:
            self._signal(component, signal.SIGKILL)
        self._signal("postgres", signal.SIGQUIT)  # unlike SIGKILL, this frees its shared memory
        time.sleep(_POLL_S)


def _fork(function: Callable[[], None]) -> int:
    """Run a function in a child, which does not receive the signals to this process group."""
    if pid := os.fork():
        return pid
    try:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        os.setsid()
        function()
        os._exit(0)
    except SystemExit as error:
        sys.stderr.write(f"{error}\n")
    except Exception as error:  # noqa: BLE001  # the child must not return to the supervisor's code
        launchers.report_failure(type(error), error, error.__traceback__)
    finally:
        os._exit(_OWN_FAILURE)


def _exit(*_: object) -> NoReturn:
    raise SystemExit
