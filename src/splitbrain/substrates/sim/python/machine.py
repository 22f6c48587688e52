"""Connects a simulated process to virtual time and to the network."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from splitbrain.env import Clock, Timer
from splitbrain.env.coverage import Violation, Visits
from splitbrain.errors import CannotError, HarnessError, HostError, SplitbrainError, Unsupported
from splitbrain.guest.channel import ROOT
from splitbrain.substrates.sim.loop import SimLoop
from splitbrain.substrates.sim.python.affinity import Affinity
from splitbrain.substrates.sim.python.overload import Overloaded, is_limited
from splitbrain.substrates.sim.python.process import Died, Frame, Image, Process
from splitbrain.substrates.sim.python.tcp import Host

_OWN_CODE: Final = f"{Path(__file__).parents[3]}/"
_STANDARD_LIBRARY: Final = f"{os.path.dirname(os.__file__)}/"
_STEPS_PER_LOAD_CHECK: Final = 100


class Context(NamedTuple):
    """What the processes of one run share."""

    loop: SimLoop
    visits: Visits
    coverage_fd: int
    watchdog_s: float | None
    affinity: Affinity
    abort: Callable[[SplitbrainError], None]


def short_path(text: str) -> str:
    """Make the paths of a node's files relative to its directory."""
    return text.replace(f"{ROOT}/", "")


def _location(stack: list[Frame], shorten: Callable[[str], str]) -> str:
    """Name the innermost line outside Python and splitbrain, and the user's line that called it."""
    frames = [
        frame
        for frame in stack
        if not frame[0].startswith((_OWN_CODE, "<frozen"))
        and (not frame[0].startswith(_STANDARD_LIBRARY) or "/site-packages/" in frame[0])
    ]
    own = [frame for frame in frames if "/site-packages/" not in frame[0]]
    lines = [
        f"{shorten(path.rpartition('/site-packages/')[2])}:{line} in {function}"
        for path, line, function in dict.fromkeys([*(frames or stack)[:1], *own[:1]])
    ]
    return ", called from ".join(lines) or "an unknown line"


def _c_call(death: Died) -> str:
    """Describe the call that the seccomp filter has stopped. See ``guest.escapes``."""
    cause = death.output.partition("\nCause: ")[2].partition("\n")[0]
    return f"called C code that {cause or 'makes an unsupported system call'}"


class Machine:
    """One simulated process, with its clock and its side of the network.

    Subclasses add handlers for further effects.

    Attributes:
        handlers: the function that handles each effect, by name. For an effect at which the process
            is held, the function's result is the answer.
    """

    def __init__(self, title: str, context: Context, clock: Clock, host: Host) -> None:
        self.handlers: dict[str, Callable[..., Any]] = {
            **host.handlers,
            "escape": self._on_escape,
            "flush": lambda: None,
            "always": self._on_violation,
            "sometimes": self._on_coverage_point,
        }
        self._title = title
        self._context = context
        self._loop = context.loop
        self._clock = clock
        self._host = host
        self._process: Process | None = None
        self._events: list[tuple[Any, ...]] = []
        self._is_scheduled = False
        self._held_until_ns = 0
        self._timer: Timer | None = None
        self._deadline_ns: int | None = None
        self._started_ns = self._loop.now_ns
        self._is_limited = is_limited.get()
        self._steps = 0

    def launch(self, image: Image, directory: Path, settings: Mapping[str, Any]) -> None:
        """Fork the process. ``settings`` are described in ``guest.zygote``."""
        context = self._context
        try:
            self._process = Process(
                image, directory, context.coverage_fd, context.watchdog_s, context.affinity
            )
        except Died as death:
            if death.is_escape:
                raise self._escape_error(_c_call(death), death.stack) from None
            raise Unsupported(
                f"cannot start {self._title} in the simulator:\n{death.output.strip()}"
            ) from None
        host = self._host
        host.start(self.post)
        defaults: dict[str, Any] = {"environment": {}, "covered": None, "forbids_syncs": False}
        own = {"name": host.name, "addresses": host.network.addresses}
        self.post("start", {**defaults, **own, **settings})

    def post(self, *event: Any) -> None:
        """Deliver an event to the process in its next step."""
        self._events.append(event)
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.post_ns(0, self._run, None)

    def hold(self, duration_ns: int) -> None:
        """Let time pass before the process continues the call at which it is held."""
        self._held_until_ns = self._loop.now_ns + duration_ns

    def shorten(self, text: str) -> str:
        """Shorten the paths in a text from the process."""
        return short_path(text)

    def observer_generation(self) -> int:
        """Return ``Observers.generation``, or 0 if no fault can wait for this process."""
        return 0

    def _run(self, _: None) -> None:
        """Run steps until the process blocks, is held, or ends."""
        clock, handlers = self._clock, self.handlers
        self._steps += 1
        if self._is_limited and not self._steps % _STEPS_PER_LOAD_CHECK:
            self._check_load()
        while self._process is not None:
            events, self._events = self._events, []
            step = clock.monotonic_ns(), clock.wall_ns(), self.observer_generation(), events
            try:
                effects, deadline_ns, is_held = self._process.step(step)
            except Died as death:
                self._on_death(death)
                return
            answer = None
            for name, *arguments in effects:
                answer = handlers[name](*arguments)
            if not is_held:
                self._set_timer(deadline_ns)
                self._is_scheduled = False
                if self._events:
                    self._schedule()
                return
            self._events.append(("answer", answer))
            if self._held_until_ns > self._loop.now_ns:
                self._loop.post_ns(self._held_until_ns, self._run, None)
                return

    def _check_load(self) -> None:
        if self._process is None or self._process.watchdog_s is None:
            return
        cpu_s, age_s = (
            self._process.cpu_ns() / 1e9,
            (self._loop.now_ns - self._started_ns) / 1e9,
        )
        if cpu_s > age_s + self._process.watchdog_s:
            self._stop_run(
                Overloaded(
                    f"{self._title} used {cpu_s:.1f} s of CPU time in {age_s:.1f} s of virtual "
                    "time. The program may be in a retry storm. Lower --rate, or increase the "
                    "option sim-watchdog-s to allow more CPU time."
                )
            )

    def _set_timer(self, deadline_ns: int | None) -> None:
        if deadline_ns != self._deadline_ns:
            if self._timer is not None:
                self._timer.cancel()
            self._deadline_ns = deadline_ns
            if deadline_ns is not None:
                self._timer = self._clock.call_at(deadline_ns, self._on_timer)

    def _on_timer(self) -> None:
        self._deadline_ns = self._timer = None
        self._schedule()

    def kill(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            self._set_timer(None)
            process.kill()

    def _on_violation(self, name: str, location: str) -> None:
        text = f"always({name!r}) was false at {self.shorten(location)}"
        self._context.visits.violate(Violation(name, text, (self._host.name,)))

    def _on_coverage_point(self, name: str, is_reached: bool) -> None:
        visits = self._context.visits
        visits.declared.setdefault(name, f"sometimes({name!r})")
        if is_reached:
            visits.counts[name] = visits.counts.get(name, 0) + 1

    def _stop_run(self, error: SplitbrainError) -> None:
        self.kill()
        self._context.abort(error)

    def _escape_error(self, action: str, stack: list[Frame], remedy: str = "") -> CannotError:
        problem = (
            f"{self._title} {action} at {_location(stack, self.shorten)}. The simulator cannot "
            "control that."
        )
        if remedy:  # this Python is the cause, so pytest must not skip the test
            return CannotError(f"{problem} {remedy}, or use --on local.")
        return Unsupported(f"{problem} Use --on local.")

    def _on_escape(self, action: str, stack: list[Frame], remedy: str = "") -> None:
        self._stop_run(self._escape_error(action, stack, remedy))

    def _on_death(self, death: Died) -> None:
        if death.is_stuck:
            self._stop_run(
                Unsupported(
                    f"{self._title} ran for {self._context.watchdog_s:g} s without blocking, "
                    f"at {_location(death.stack, self.shorten)}. This is probably an endless "
                    "loop, or a loop that waits for another thread without sleeping. "
                    "If the code needs more "
                    "time, increase the option sim-watchdog-s or use --on local."
                )
            )
        elif death.is_escape:
            self._on_escape(_c_call(death), death.stack)
        elif death.output.startswith("Traceback"):
            self._stop_run(HarnessError(f"the simulation of {self._title} failed:\n{death}"))
        elif death.output:
            self.on_fatal_error(death.output)
        else:
            self._stop_run(
                HostError(
                    f"{self._title} was killed by a signal from outside the simulation. Check "
                    "whether this machine has run out of memory."
                )
            )

    def on_fatal_error(self, output: str) -> None:
        """Handle a segmentation fault or an abort. ``output`` is the report of ``faulthandler``."""
        self._stop_run(Unsupported(f"{self._title} crashed. {output.strip()}"))
