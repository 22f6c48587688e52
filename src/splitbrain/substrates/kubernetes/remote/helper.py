"""The program of a helper pod. It signals containers, and runs an agent for each selected pod.

It uses the agent's protocol. The lines of each agent travel inside its requests and pushes. At the
end of its input, of its lease or of its pod, it resumes all containers and ends all agents.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import traceback
from collections.abc import Collection, Sequence
from functools import partial
from typing import NoReturn

from splitbrain.substrates.agent import __main__ as agent
from splitbrain.substrates.agent.__main__ import Arguments, Respond
from splitbrain.substrates.agent.loop import Loop
from splitbrain.substrates.kubernetes.remote import LEASE_S, containers, keeper
from splitbrain.substrates.tools import procfs

_SEARCH_INTERVAL_NS = 10_000_000
_SEARCH_NS = 1_000_000_000
_SIGNAL_ROUNDS = 20


def _signal_all(ids: Collection[str], signum: signal.Signals) -> None:
    """Signal the processes of containers, including those that they fork meanwhile."""
    signaled: set[int] = set()
    for _ in range(_SIGNAL_ROUNDS):
        processes = containers.members(ids, containers.all_pids() - signaled)
        if not processes:
            return
        if signum == signal.SIGCONT:
            processes.reverse()  # a parent must not see that its child was stopped
        for process in processes:
            procfs.send_signal(process.pid, process.start, signum)
            signaled.add(process.pid)


class Helper:
    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._paused_s: dict[str, float] = {}
        """The machine's uptime at which each container was paused."""
        self._agents: dict[str, tuple[int, socket.socket]] = {}
        self._lease = loop.call_at(self._lease_end_ns(), loop.stop)
        self._server = agent.StdioServer(
            loop,
            {
                "ping": self._ping,
                "kill": self._kill,
                "pause": self._pause,
                "resume": self._resume,
                "observe": self._observe,
                "await-pod": self._await_pod,
                "machine-address": self._machine_address,
                "start-agent": self._start_agent,
                "to-agent": self._to_agent,
                "end-agent": self._end_agent,
            },
        )

    def close(self) -> bool:
        """Undo all faults, and return whether every agent has removed its rules."""
        _signal_all(self._paused_s, signal.SIGCONT)
        for _, stream in self._agents.values():
            stream.close()
        statuses = [os.waitpid(pid, 0)[1] for pid, _ in self._agents.values()]
        return not any(statuses)

    def _lease_end_ns(self) -> int:
        return self._loop.now_ns() + int(LEASE_S * 1e9)

    def _ping(self, arguments: Arguments, respond: Respond) -> None:
        self._lease.cancel()
        self._lease = self._loop.call_at(self._lease_end_ns(), self._loop.stop)
        respond({})

    # --- containers -----------------------------------------------------------------------------

    def _kill(self, arguments: Arguments, respond: Respond) -> None:
        _signal_all(arguments["containers"], signal.SIGKILL)
        respond({})

    def _pause(self, arguments: Arguments, respond: Respond) -> None:
        self._paused_s.update(dict.fromkeys(arguments["containers"], containers.uptime_s()))
        _signal_all(arguments["containers"], signal.SIGSTOP)
        respond({})

    def _resume(self, arguments: Arguments, respond: Respond) -> None:
        _signal_all(arguments["containers"], signal.SIGCONT)
        for id_ in arguments["containers"]:
            self._paused_s.pop(id_, None)
        respond({})

    def _observe(self, arguments: Arguments, respond: Respond) -> None:
        """Report each process's state. The kubelet's probes can start more during a pause."""
        states = []
        for id_ in arguments["containers"]:
            latest_s = self._paused_s.get(id_, containers.uptime_s())
            processes = containers.members([id_], containers.all_pids())
            states += [
                each.state for each in processes if containers.started_s(each) <= latest_s
            ]
        respond({"states": states})

    # --- agents ---------------------------------------------------------------------------------

    def _await_pod(self, arguments: Arguments, respond: Respond) -> None:
        """Respond as soon as the pod has a network, which is before the API server shows that."""
        deadline_ns = self._loop.now_ns() + _SEARCH_NS
        old_pids = containers.all_pids()

        def search(pids: Collection[int] = ()) -> None:
            pids = pids or containers.all_pids() - old_pids
            sandbox = containers.sandbox_of(arguments["uid"], pids)
            if sandbox is not None:
                respond({"addresses": containers.addresses_of(sandbox.pid)})
            elif self._loop.now_ns() > deadline_ns:
                respond({"addresses": []})
            else:
                self._loop.call_at(self._loop.now_ns() + _SEARCH_INTERVAL_NS, search)

        search(old_pids)

    def _machine_address(self, arguments: Arguments, respond: Respond) -> None:
        respond({"address": containers.machine_address(arguments["to"])})

    def _start_agent(self, arguments: Arguments, respond: Respond) -> None:
        """Respond with the age of the pod's oldest process, or null if it has none."""
        uid = arguments["uid"]
        sandbox = containers.sandbox_of(uid, containers.all_pids())
        namespaces = None
        if sandbox is not None:
            with contextlib.suppress(FileNotFoundError):
                namespaces = containers.open_namespaces(sandbox)
        if sandbox is None or namespaces is None:
            respond({"age_s": None})
            return
        stream, agent_stream = socket.socketpair()
        pid = os.fork()
        if pid == 0:
            stream.close()
            self._become_agent(namespaces, agent_stream)
        agent_stream.close()
        for descriptor in namespaces:
            os.close(descriptor)
        self._agents[uid] = pid, stream
        self._loop.watch(stream, partial(self._from_agent, uid))
        respond({"age_s": containers.uptime_s() - containers.started_s(sandbox)})

    def _become_agent(self, namespaces: Sequence[int], stream: socket.socket) -> NoReturn:
        """Run an agent. It inherits the keeper's socket, so the pod outlives its rules."""
        try:
            for _, other_stream in self._agents.values():
                other_stream.close()
            os.dup2(stream.fileno(), 0)
            os.dup2(stream.fileno(), 1)
            containers.enter(namespaces)
            agent.main()
        except BaseException:  # noqa: BLE001 - the child must not return to the helper's loop
            traceback.print_exc()
            os._exit(1)
        os._exit(0)

    def _from_agent(self, uid: str) -> None:
        pid, stream = self._agents[uid]
        try:
            data = stream.recv(1 << 16)
        except ConnectionError:
            data = b""
        self._server.write({"push": uid, "text": data.decode("ascii")})
        if not data:
            self._loop.unwatch(stream)
            stream.close()
            os.waitpid(pid, 0)
            del self._agents[uid]

    def _to_agent(self, arguments: Arguments, respond: Respond) -> None:
        self._agents[arguments["uid"]][1].sendall(arguments["text"].encode())

    def _end_agent(self, arguments: Arguments, respond: Respond) -> None:
        if arguments["uid"] in self._agents:
            self._agents[arguments["uid"]][1].shutdown(socket.SHUT_WR)
        respond({})


def main() -> None:
    loop = Loop()
    wakeup, waker = agent.stop_on_signals(loop)
    with keeper.join() as session, wakeup, waker:
        loop.watch(session, loop.stop)
        helper = Helper(loop)
        try:
            loop.run()
        finally:
            if helper.close():
                session.sendall(keeper.CLEAN)
