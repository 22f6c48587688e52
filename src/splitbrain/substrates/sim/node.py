"""A node in a simulated testbed.

Each start builds a new shell with a new Env, and only the disk is preserved. The node's ``epoch``
is the number of its running incarnation, or 0 while it is down. Everything sent to the node carries
its current epoch, and is dropped if the epoch has changed by the time it arrives.

Messages, requests, probes, timers, disk completions and control requests each have their own
handler. The handler checks that the incarnation is still running, that the link is not cut, and
that the node is not paused. While the node is paused, events are *held* in order, as they would be
in the buffers of a stopped process. An uncaught exception in the shell crashes the node.
"""

from __future__ import annotations

import asyncio
import traceback
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path, PurePath
from typing import Any, TextIO

import msgspec

from splitbrain.checkers.runs.node_crash import start_line
from splitbrain.contracts.testbed import (
    EventSink,
    ExecResult,
    NodeCrash,
    NodeState,
    Observation,
    Program,
)
from splitbrain.env import Clock, Disk, DiskDone, Shell, Transport
from splitbrain.env.coverage import Visits
from splitbrain.env.disk_metrics import MeteredDisk
from splitbrain.env.random import Random
from splitbrain.env.skewed_clock import SkewedClock
from splitbrain.errors import NodeFailed, NodeHalted, Unsupported
from splitbrain.substrates.sim.disk import SimDisk
from splitbrain.substrates.sim.loop import SimLoop
from splitbrain.substrates.sim.network import Call, Endpoint, Envelope, Link, SimNet

LIMITS_UNSUPPORTED = "simulated nodes have no CPU or memory to limit. Use --on docker"

WALL_START_NS = 1_750_000_000_000_000_000
"""The wall-clock time at which every simulation starts (June 2025)."""
_CONTROL_NS = 100_000  # the duration of a control request
_TAIL_LINES = 2000
_ECHO_BYTES = 75


class Logbook:
    """The logs, events and crashes of all nodes.

    Args:
        time_ns: returns the nanoseconds since the test began.
        events: called with each event.
        directory: logs are written to ``directory/logs/NODE.log``. If it is None, only the last
            lines of each log are kept, in memory.
    """

    def __init__(
        self,
        names: Sequence[str],
        time_ns: Callable[[], int],
        events: EventSink,
        directory: str | None,
    ) -> None:
        self.names = tuple(names)
        self.time_ns = time_ns
        self.crashes: list[NodeCrash] = []
        self._events = events
        self._tails: dict[str, deque[str]] = {}
        self._files: dict[str, TextIO] = {}
        self._directory = directory
        for name in names:
            self.open(name)

    def open(self, name: str) -> None:
        """Start a log, unless it exists. The nodes' logs exist from the beginning."""
        if name in self._tails:
            return
        self._tails[name] = deque(maxlen=_TAIL_LINES)
        if self._directory is not None:
            logs = Path(self._directory) / "logs"
            logs.mkdir(parents=True, exist_ok=True)
            self._files[name] = (logs / f"{name}.log").open("w", encoding="utf-8")

    def log(self, node: str, line: str, stored: str = "") -> None:
        """Write one line, prefixed with the virtual time in seconds.

        Args:
            stored: replaces the line in the log file, but not in ``tail``, which histories quote.
        """
        time = f"{self.time_ns() / 1e9:12.6f}"
        self._tails[node].append(f"{time} {line}")
        file = self._files.get(node)
        if file is not None:
            file.write(f"{time} {stored or line}\n")

    def tail(self, node: str, lines: int) -> tuple[str, ...]:
        return tuple(self._tails[node])[-lines:] if lines > 0 else ()

    def event(self, node: str, kind: str, fields: Mapping[str, Any]) -> None:
        self._events({"time_ns": self.time_ns(), "node": node, "kind": kind, **fields})

    def close(self) -> None:
        for file in self._files.values():
            file.close()
        self._files.clear()


class _Timer:
    """A node's pending ``call_at``."""

    __slots__ = ("base_ns", "callback", "due_ns", "pending_timers")

    def __init__(
        self,
        callback: Callable[[], None],
        due_ns: int,
        base_ns: int,
        pending_timers: dict[_Timer, None],
    ) -> None:
        self.callback: Callable[[], None] | None = callback
        self.due_ns = due_ns
        self.base_ns = base_ns
        self.pending_timers = pending_timers

    def cancel(self) -> None:
        """Cancel the callback if it has not run yet."""
        if self.callback is not None:
            self.callback = None
            self.pending_timers.pop(self, None)


class SimClock:
    """The clocks and timers of one incarnation. ``skew`` holds its clock faults."""

    def __init__(self, loop: SimLoop, node: SimNode, origin_ns: int, grid_ns: int) -> None:
        self.skew = SkewedClock(origin_ns)
        self._loop = loop
        self._node = node
        self._epoch = node.epoch
        self._grid_ns = grid_ns
        self._pending_timers: dict[_Timer, None] = {}

    def monotonic_ns(self) -> int:
        now, ahead = self._loop.now_ns, self.skew.ahead_ns
        return now + ahead if ahead is not None else self.skew.monotonic_ns(now)

    def wall_ns(self) -> int:
        now = self._loop.now_ns
        return self.skew.wall_ns(now, WALL_START_NS + now)

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> _Timer:
        """Run ``callback`` once ``monotonic_ns() >= when_ns``, but never during this call."""
        pending_timers = self._pending_timers
        base_ns = self._base_deadline(when_ns)
        timer = _Timer(callback, when_ns, base_ns, pending_timers)
        pending_timers[timer] = None
        self._loop.post_ns(base_ns, self._fire, timer)
        return timer

    def _base_deadline(self, when_ns: int) -> int:
        base_ns = self.skew.base_deadline(when_ns)
        if self._grid_ns:
            base_ns = -(-base_ns // self._grid_ns) * self._grid_ns
        return base_ns

    def _fire(self, timer: _Timer) -> None:
        callback = timer.callback
        if callback is None or timer.base_ns > self._loop.now_ns:
            return  # canceled, or rescheduled because the clock slowed down
        node = self._node
        if node.epoch != self._epoch:
            return
        if node.paused:
            node.held_events.append((self._fire, timer))
            return
        timer.callback = None
        del self._pending_timers[timer]
        node.visits.node = node.name
        try:
            callback()
        except (Exception, SystemExit) as error:  # noqa: BLE001 - crashes the node
            node.crash(error)

    def rearm(self) -> None:
        """Reschedule all pending timers after the clock rate has changed."""
        for timer in self._pending_timers:
            base_ns = self._base_deadline(timer.due_ns)
            if base_ns != timer.base_ns:
                timer.base_ns = base_ns
                self._loop.post_ns(base_ns, self._fire, timer)


class _Transport:
    """Sends a node's messages to its peers, and its responses to clients."""

    def __init__(self, node: SimNode, net: SimNet) -> None:
        self._respond = node.answer
        self._links = node.links
        self._transmit = net.transmit

    def send(self, to: str, message: Any) -> None:
        link = self._links.get(to)
        if link is None:
            self._respond(to, message)
            return
        epoch = link.target.epoch
        if epoch:
            self._transmit(link, link.deliver, message, epoch)
        else:
            link.sent += 1  # counted but dropped, because the target is down


class _Env:
    """The :class:`splitbrain.env.Env` of one incarnation."""

    def __init__(self, node: SimNode, clock: SimClock, random: Random, net: SimNet) -> None:
        self.node = node.name
        self.peers = node.logbook.names
        self.clock: Clock = clock
        self.random = random
        self.metered_disk = MeteredDisk(node.disk, clock.monotonic_ns)
        self.disk: Disk = self.metered_disk
        self.transport: Transport = _Transport(node, net)
        self._logbook = node.logbook

    def event(self, kind: str, /, **fields: Any) -> None:
        self._logbook.event(self.node, kind, fields)

    def log(self, line: str) -> None:
        self._logbook.log(self.node, line)


class _ControlRequest:
    """A control request, which bypasses the network."""

    __slots__ = ("callback", "outcome")

    def __init__(
        self, callback: Callable[[Shell, SimClock], Any], outcome: asyncio.Future[Any]
    ) -> None:
        self.callback = callback
        self.outcome = outcome


class SimNode:
    """A simulated :class:`splitbrain.contracts.testbed.Node`.

    Attributes:
        epoch: the number of the running incarnation, or 0 if the node is down.
        paused: whether callbacks are being held.
        held_events: the events that are waiting for the node to resume.
        links: the outgoing link to each node, by name.
        probes: the arrival time of each probe received, by nonce.
        visits: the run's coverage state. Its ``node`` is set before each callback.
    """

    control_path = config_dir = data_dir = python = ""
    ports: Mapping[str, str] = {}

    def __init__(
        self,
        name: str,
        *,
        loop: SimLoop,
        net: SimNet,
        disk: SimDisk,
        random: Random,
        logbook: Logbook,
        visits: Visits,
        grid_ns: int = 0,
    ) -> None:
        self.name = self.address = name  # a simulated node's address is its name
        self.disk = disk
        disk.on_completion = self._complete
        self.logbook = logbook
        self.epoch = 0
        self.paused = self._resuming = False
        self.held_events: deque[tuple[Callable[[Any], None], Any]] = deque()
        self.links: dict[str, Link] = {}
        self.probes: dict[int, int] = {}
        self.visits = visits
        self._loop = loop
        self._net = net
        self._random = random
        self._grid_ns = grid_ns
        self._status = "new"
        self._incarnation = 0
        self._program: Program | None = None
        self._shell: Shell | None = None
        self._clock: SimClock | None = None
        self._env: _Env | None = None
        self._calls: dict[str, Call] = {}
        self._control_requests: dict[_ControlRequest, None] = {}

    def __repr__(self) -> str:
        """Return a text of fixed length, which is an echo's size on a link with a rate limit."""
        return f"<node {self.name}>".ljust(_ECHO_BYTES)

    @property
    def stopped(self) -> bool:
        """Whether the node is paused and not about to resume."""
        return self.paused and not self._resuming

    def state(self) -> NodeState:
        status = "paused" if self.stopped else self._status
        return NodeState(status=status, incarnation=self._incarnation)

    # -- lifecycle ---------------------------------------------------------------------------

    async def start(self, program: Program) -> None:
        """Build the program's shell and start it.

        Raises:
            Unsupported: the program cannot run inside this process.
            NodeFailed: the program crashed during startup.
        """
        if self.epoch:
            return
        self._program = program
        error = self._start_incarnation(program)
        if error is not None:
            tail = self.logbook.tail(self.name, 20)
            raise NodeFailed(self.name, f"crashed during startup: {_crash_reason(error)}", tail)

    async def restart(self) -> None:
        """Restart the last program. A failure to start is reported as a crash."""
        if self.epoch or self._program is None:
            return
        error = self._start_incarnation(self._program)
        if error is not None:
            self._report_crash(error)

    def _start_incarnation(self, program: Program) -> BaseException | None:
        """Start a new incarnation. Return the exception if startup fails."""
        build = program.build
        if build is None:
            raise Unsupported(
                f"program {program.name!r} is an external executable, so it cannot run in a "
                "simulation. Use --on local"
            )
        self._incarnation += 1
        self.epoch = self._incarnation
        self._status = "running"
        self.logbook.log(self.name, start_line(self._incarnation, program.name))
        # Each start gets a different monotonic clock origin, so that programs cannot rely on it.
        origin_ns = int(self._random.fraction("origin", self._incarnation) * 1e12)
        self._clock = SimClock(self._loop, self, origin_ns, self._grid_ns)
        random = self._random.child("incarnation", self._incarnation)
        self._env = env = _Env(self, self._clock, random, self._net)
        self.visits.node = self.name
        try:
            self._shell = shell = build(env)
            shell.start()
        except (Exception, SystemExit) as error:  # noqa: BLE001 - crashes the node
            self._log_crash(error)
            self._die("exited", self.disk.kill)
            return error
        return None

    def crash(self, error: BaseException) -> None:
        """Terminate the node after an uncaught exception in a callback.

        An exception raised by one of the nemesis's fail points counts as a kill, not a crash.
        """
        if isinstance(error, NodeHalted):
            self._die("killed", self.disk.kill)
            return
        self._log_crash(error)
        self._die("exited", self.disk.kill)
        self._report_crash(error)

    def _log_crash(self, error: BaseException) -> None:
        for text in traceback.format_exception(error):
            for line in text.rstrip().splitlines():
                self.logbook.log(self.name, line)

    def _report_crash(self, error: BaseException) -> None:
        self.logbook.crashes.append(
            NodeCrash(
                node=self.name,
                time_ns=self.logbook.time_ns(),
                incarnation=self._incarnation,
                reason=_crash_reason(error),
                log=self.logbook.tail(self.name, 40),
            )
        )

    def _die(self, status: str, end_disk: Callable[[], None]) -> None:
        """Terminate the incarnation and reset its connections."""
        self._status = status
        self._clock = self._shell = None
        self.epoch = 0
        self.paused = self._resuming = False
        self.held_events.clear()
        calls, self._calls = self._calls, {}
        for call in calls.values():
            call.answer(EOFError(f"node {self.name} exited while handling {call.token}"))
        end_disk()
        requests, self._control_requests = self._control_requests, {}
        for request in requests:
            if not request.outcome.done():
                request.outcome.set_exception(ConnectionResetError(f"node {self.name} exited"))

    async def stop(self) -> None:
        """Stop the node. In a simulation, this is the same as a kill."""
        await self.kill()

    async def kill(self) -> None:
        if self.epoch:
            self._die("killed", self.disk.kill)

    async def power(self) -> None:
        """Kill the node and discard its unsynced data. The node may already be dead."""
        if self.epoch:
            self._die("killed", self.disk.power)
        elif self._incarnation:
            self.disk.power()

    async def pause(self) -> None:
        """Hold all events, in order, until ``resume``."""
        if self.epoch:
            self.paused, self._resuming = True, False

    async def resume(self) -> None:
        """Deliver the held events. Until that is done, new events are queued behind them."""
        if self.stopped:
            self._resuming = True
            self._loop.post_ns(self._loop.now_ns, self._deliver_held_events, self.epoch)

    def _deliver_held_events(self, epoch: int) -> None:
        if not self._resuming or epoch != self.epoch:
            return
        self.paused = self._resuming = False
        held_events = self.held_events
        while held_events:  # cannot grow while the node is running, and is cleared if it dies
            function, argument = held_events.popleft()
            function(argument)

    async def throttle(self, cores: float | None) -> None:
        """Raise Unsupported, unless ``cores`` is None."""
        if cores is not None:
            raise Unsupported(f"node {self.name}: {LIMITS_UNSUPPORTED}")

    async def starve(self) -> None:
        """Raise Unsupported."""
        raise Unsupported(f"node {self.name}: {LIMITS_UNSUPPORTED}")

    # -- arriving events ---------------------------------------------------------------------

    def deliver(self, envelope: Envelope) -> None:
        """Handle a message from a peer."""
        link, epoch, number, sent_ns, message = envelope
        if epoch != self.epoch or link.cuts:
            return
        if self.paused:
            self.held_events.append((self._deliver_held, envelope))
            return
        late_ns = self._loop.now_ns - sent_ns
        if number == link.highest_received + 1:  # link.count_arrival, inlined for speed
            link.highest_received = number
            link.received += 1
            link.lateness_ns += late_ns
        else:
            link.count_arrival(number, late_ns)
        self.visits.node = self.name
        try:
            self._shell.on_message(link.source, message)  # type: ignore[union-attr]
        except (Exception, SystemExit) as error:  # noqa: BLE001 - crashes the node
            self.crash(error)

    def _deliver_held(self, envelope: Envelope) -> None:
        """Deliver a held message. It has already arrived, so a later cut does not drop it."""
        link, epoch, number, sent_ns, message = envelope
        if epoch != self.epoch:
            return
        if self.paused:
            self.held_events.append((self._deliver_held, envelope))
            return
        link.count_arrival(number, self._loop.now_ns - sent_ns)
        self._pass_message(link.source, message)

    def _pass_message(self, sender: str, message: Any) -> None:
        self.visits.node = self.name
        try:
            self._shell.on_message(sender, message)  # type: ignore[union-attr]
        except (Exception, SystemExit) as error:  # noqa: BLE001 - crashes the node
            self.crash(error)

    def receive_request(self, envelope: Envelope) -> None:
        """Handle a client request. Duplicates are dropped, and a dead node refuses the connection."""
        link, _, number, sent_ns, call = envelope
        if link.cuts:
            return
        link.count_arrival(number, self._loop.now_ns - sent_ns)
        if call.is_delivered:
            return
        call.is_delivered = True
        if not self.epoch:
            call.answer(ConnectionRefusedError(f"node {self.name} is down"))
            return
        self._calls[call.token] = call
        self._serve((self.epoch, call))

    def _serve(self, request: tuple[int, Call]) -> None:
        epoch, call = request
        if epoch != self.epoch:
            return
        if self.paused:
            self.held_events.append((self._serve, request))
            return
        self._pass_message(call.token, call.request)

    def answer(self, token: str, message: Any) -> None:
        """Send the shell's response to a client, unless the call is no longer pending."""
        call = self._calls.pop(token, None)
        if call is not None:
            call.answer(message)

    def drop_call(self, call: Call) -> None:
        """Forget a call that the client is no longer waiting for."""
        self._calls.pop(call.token, None)

    def probe(self, to: Endpoint, nonce: int, *, echo: bool = False) -> bool:
        """Send a probe over the normal link. Return False if either node is dead or paused."""
        if not (self.epoch and to.epoch) or self.paused or to.paused:
            return False
        link = self.links[to.name]
        self._net.transmit(link, to.receive_probe, (nonce, self if echo else None), to.epoch)
        return True

    def receive_probe(self, envelope: Envelope) -> None:
        """Record the arrival of a probe, and send it back if it is an echo."""
        link, epoch, number, sent_ns, (nonce, sender) = envelope
        if epoch != self.epoch or link.cuts:
            return
        if self.paused:
            self.held_events.append((self.receive_probe, envelope))
            return
        link.count_arrival(number, self._loop.now_ns - sent_ns)
        self.probes[nonce] = self._loop.now_ns
        if sender is not None:
            self.probe(sender, nonce)

    def _complete(self, completion: tuple[DiskDone, Exception | None]) -> None:
        """Deliver a disk completion to the node."""
        if not self.epoch:
            return  # the previous completion crashed the node
        if self.paused:
            self.held_events.append((self._complete, completion))
            return
        done, error = completion
        self.visits.node = self.name
        try:
            done(error)
        except (Exception, SystemExit) as failure:  # noqa: BLE001 - crashes the node
            self.crash(failure)

    async def run_callback(
        self, callback: Callable[[Shell, SimClock], Any], *, timeout_s: float = 1.0
    ) -> Any:
        """Run ``callback`` as one of the node's callbacks, and return its result.

        A ValueError from ``callback`` rejects the request. Any other exception crashes the node. If
        a trigger point has just fired a fault, the callback runs without the usual delay, so that
        the fault takes effect at that point.

        Raises:
            ConnectionError: the node is down, or exits before it responds.
            TimeoutError: the node stays paused for longer than ``timeout_s``.
        """
        if not self.epoch:
            raise ConnectionRefusedError(f"node {self.name} is down")
        now_ns = self._loop.now_ns
        is_immediate = self.visits.struck_ns == now_ns
        if is_immediate and self.paused:
            raise TimeoutError(f"node {self.name} is paused")
        request = _ControlRequest(callback, self._loop.create_future())
        self._control_requests[request] = None
        self._loop.post_ns(
            now_ns if is_immediate else now_ns + _CONTROL_NS,
            self._run_control_request,
            request,
        )
        try:
            async with asyncio.timeout(timeout_s):
                return await request.outcome
        finally:
            self._control_requests.pop(request, None)

    def _run_control_request(self, request: _ControlRequest) -> None:
        outcome = request.outcome
        if outcome.done():
            return  # the node has died, or the request has timed out
        if self.paused:
            self.held_events.append((self._run_control_request, request))
            return
        assert self._shell is not None, "a running node must have a shell"
        assert self._clock is not None, "a running node must have a clock"
        self.visits.node = self.name
        try:
            outcome.set_result(request.callback(self._shell, self._clock))
        except ValueError as rejection:
            outcome.set_exception(rejection)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - crashes the node
            self.crash(error)

    async def control(
        self, verb: str, arguments: Mapping[str, Any], *, timeout_s: float = 1.0
    ) -> Mapping[str, Any]:
        """Handle a control request. All but ``status`` and ``disk-seen`` go to ``Shell.control``."""

        def handle_request(shell: Shell, _: SimClock) -> Mapping[str, Any]:
            if verb == "disk-seen" and self._env is not None:
                return self._env.metered_disk.sync_counts()
            response = shell.status() if verb == "status" else shell.control(verb, arguments)
            return msgspec.to_builtins(dict(response))  # type: ignore[no-any-return]

        response: Mapping[str, Any] = await self.run_callback(
            handle_request, timeout_s=timeout_s
        )
        return response

    # -- observation -------------------------------------------------------------------------

    async def observe(self) -> Observation:
        """Return the node's simulated process state, and its clocks unless it is paused."""
        now = self._loop.now_ns
        clock = None if self.stopped else self._clock
        return Observation(
            process="absent" if not self.epoch else "stopped" if self.stopped else "running",
            started=str(self._incarnation) if self.epoch else "",
            base_ns=now,
            base_wall_ns=WALL_START_NS + now,
            monotonic_ns=None if clock is None else clock.monotonic_ns(),
            wall_ns=None if clock is None else clock.wall_ns(),
        )

    async def log_tail(self, lines: int = 20) -> Sequence[str]:
        return self.logbook.tail(self.name, lines)

    async def exec(self, argv: Sequence[str], *, timeout_s: float = 10.0) -> ExecResult:
        """Raise Unsupported, because a simulated node has no operating system."""
        raise Unsupported(
            f"node {self.name}: cannot run {argv[0]!r} in a simulation. Use --on local, "
            "docker or ssh"
        )

    async def put(self, path: str, content: bytes) -> None:
        """Write a file to the node's disk. The name must not contain directories."""
        self.visits.damaged.add(self.name)
        self.disk.plant(path, content)

    async def get(self, path: str) -> bytes:
        if path not in self.disk.files():
            raise FileNotFoundError(f"node {self.name} has no file {path!r}")
        return self.disk.read(path)


def _crash_reason(error: BaseException) -> str:
    """Describe an exception and where it was raised, in one line."""
    frames = traceback.extract_tb(error.__traceback__)
    location = ""
    if frames:
        last = frames[-1]
        location = f" ({PurePath(last.filename).name}:{last.lineno} in {last.name})"
    text = " ".join(str(error).split())
    return f"{type(error).__name__}{': ' + text if text else ''}{location}"
