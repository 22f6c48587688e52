"""splitbrain's side of the clock agent's protocol, and the choice between its two methods."""

from __future__ import annotations

import asyncio
import functools
import json
import os
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal

from splitbrain.contracts.fault import CLOCK_FAULTS, Fault
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import ClockReading, RunInfo
from splitbrain.errors import HostError
from splitbrain.substrates.tools.agent import Agent

MODULE = "splitbrain.substrates.clocks"
CLOCK_AGENT_ARGV = (sys.executable, "-m", MODULE)
PATCH = "patch-clocks"
"""The journal action for a container whose processes the agent patches."""

RELEASE_S = 600.0
"""How long a monotonic clock that is ahead may take to return to the true time."""

Problems = Mapping[str, str]
"""For each method, the reason why it is unavailable on a machine, or "" if it works."""

_CAP_SYS_PTRACE = 19
_CALL_S = 30.0
_READING_S = 2.0
_POLL_S = 0.002


class ClockOptions(Options, owner="local, netns, ssh"):
    clock_method: Literal["vdso", "libfaketime"] | None = option(
        None,
        "How clock faults change the time that a program sees. 'vdso' patches the time "
        "functions of its processes, and works for any x86-64 program. 'libfaketime' works only "
        "for dynamically linked programs, and cannot make clocks drift. By default, the first "
        "method that is available is used.",
    )


def parse_problems(output: bytes, errors: bytes) -> Problems:
    """Return the result of the agent's ``check`` command."""
    try:
        return dict(json.loads(output))
    except ValueError:
        reason = errors.decode(errors="replace").strip().rpartition("\n")[2] or "no output"
        return dict.fromkeys(("vdso", "libfaketime"), f"the clock agent failed: {reason}")


@functools.cache
def problems_here() -> Problems:
    """Try both methods on this machine. This starts a process, so the result is cached."""
    try:
        result = subprocess.run((*CLOCK_AGENT_ARGV, "check"), capture_output=True, check=False)
    except OSError as error:
        return parse_problems(
            b"", f"cannot execute {sys.executable}: {error.strerror}".encode()
        )
    return parse_problems(result.stdout, result.stderr)


def choose_method(spec: TestSpec, problems: Problems) -> str:
    """Return the method that the test uses on a machine. It may be unavailable there."""
    default = "libfaketime" if problems["vdso"] and not problems["libfaketime"] else "vdso"
    return ClockOptions.of(spec).clock_method or default


def impossible_faults(spec: TestSpec, problems: Problems) -> Mapping[Fault, str]:
    """Return the clock faults that the test cannot inject on a machine, each with the reason."""
    method = choose_method(spec, problems)
    if problems[method]:
        methods = (method,) if ClockOptions.of(spec).clock_method else problems
        reasons = (
            f"the {each} method is unavailable, because {problems[each]}" for each in methods
        )
        return dict.fromkeys(CLOCK_FAULTS, "; ".join(reasons))
    if method == "vdso":
        return {}
    remedy = (
        f"The vdso method can, but it is unavailable, because {problems['vdso']}"
        if problems["vdso"]
        else "Remove the option clock-method"
    )
    return {Fault.CLOCK_DRIFT: f"libfaketime cannot make clocks drift. {remedy}"}


def can_patch_other_users() -> bool:
    """False for root without CAP_SYS_PTRACE, as in Docker. Other users cannot switch users."""
    status = Path("/proc/self/status").read_bytes()
    capabilities = int(status.partition(b"CapEff:")[2].split()[0], 16)
    return os.geteuid() != 0 or bool(capabilities >> _CAP_SYS_PTRACE & 1)


def impossible_as_nobody(spec: TestSpec) -> Mapping[Fault, str]:
    """Return the clock faults that are impossible here for a server that gives up root."""
    if not spec.uses_local_programs or can_patch_other_users():
        return {}
    if choose_method(spec, problems_here()) != "vdso":
        return {}
    return dict.fromkeys(
        CLOCK_FAULTS,
        f"{spec.system} runs as the user nobody, whose clocks root can change only with "
        "CAP_SYS_PTRACE. Add that capability (docker run --cap-add SYS_PTRACE), or run "
        "splitbrain as an ordinary user",
    )


class ProgramClocks:
    """The clocks of a node whose program has no control socket.

    Methods raise HostError if the agent has failed.

    Attributes:
        environment: the variables with which a keeper must launch the node's program.
    """

    def __init__(self, agent: Agent, run: RunInfo) -> None:
        self.environment: Mapping[str, str] = {}
        self._agent = agent
        self._run = run
        self._patch_act: int | None = None

    @property
    def is_observable(self) -> bool:
        return "LD_PRELOAD" not in self.environment

    async def listen(self, control_path: str, config_dir: str) -> None:
        """Prepare for programs that a keeper launches. The arguments are the node's paths."""
        socket, file = f"{control_path}.clock", f"{config_dir}/.clock-offset"
        self.environment = (await self._call("listen", socket=socket, file=file))["environment"]

    async def check_alive(self) -> None:
        await self._call("hello")

    async def attach(self, container: str, *, existing: bool) -> None:
        """Patch all processes of a container. ``existing`` means that it outlives the run."""
        if self._patch_act is None:
            self._patch_act = self._run.intend(
                PATCH, self._agent.name, container=container, undo="restore-clocks"
            )
            self._run.journal.done(self._patch_act)
        await self._call("attach", container=container, existing=existing)

    async def set(self, arguments: Mapping[str, Any]) -> None:
        """Change the clocks. The arguments are those of the control request ``clock-set``."""
        await self._call("clock-set", search=self._patch_act is not None, **arguments)

    async def read(
        self, *, wall: bool, wait_s: float = _READING_S, without_drift: bool = False
    ) -> ClockReading | str:
        """See ``contracts.testbed.ClockReader``."""
        if not self.is_observable:
            return (
                "with libfaketime, only the system's server_time method can confirm the effect"
            )
        name = "wall clock" if wall else "monotonic clock"
        deadline, since_ns = time.monotonic() + wait_s, 0
        while True:
            response = await self._call("clock-read", wall=wall)
            since_ns = since_ns or response["now_ns"]
            if response["bypass"]:
                return ClockReading(
                    at_ns=response["now_ns"], offset_ns=0, bypass=response["bypass"]
                )
            at_ns, offset_ns = response["reading"] or (0, 0)
            if at_ns >= since_ns:
                drift_ns = response["drift_ns"] if without_drift else 0
                return ClockReading(at_ns=at_ns, offset_ns=offset_ns - drift_ns)
            if time.monotonic() > deadline:
                return f"the program did not read the {name} for {wait_s:g} s"
            await asyncio.sleep(_POLL_S + (response["now_ns"] - since_ns) / 1e10)

    async def close(self) -> None:
        """Correct the clocks, restore an existing container's processes, and stop the agent."""
        try:
            await self._call("release", timeout_s=RELEASE_S)
        finally:
            await self._agent.close()
        if self._patch_act is not None:
            self._run.journal.undone(self._patch_act)

    async def _call(
        self, verb: str, *, timeout_s: float = _CALL_S, **arguments: Any
    ) -> Mapping[str, Any]:
        try:
            return await self._agent.call(verb, timeout_s=timeout_s, **arguments)
        except OSError as error:
            raise HostError(f"{error}. See logs/clocks.log in the run directory") from error
