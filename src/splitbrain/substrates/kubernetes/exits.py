"""Decides whether a container that splitbrain did not kill has crashed.

The kubelet stops a container whose liveness probe fails, as it may during any fault. Programs for
Kubernetes also exit on purpose if they cannot reach a dependency, and rely on being restarted.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from splitbrain.substrates.kubernetes.pods import Container, Exit

Judgment = Literal["crash", "restart", "unclear"]

FATAL_SIGNALS: Final = {
    132: "SIGILL",
    133: "SIGTRAP",
    134: "SIGABRT",
    135: "SIGBUS",
    136: "SIGFPE",
    139: "SIGSEGV",
}
CLEAN_CODES: Final = (0, 143)
STOP_CODES: Final = (*CLEAN_CODES, 137)
"""The usual exit codes after SIGTERM or SIGKILL."""
_STARTUP_S: Final = 10.0
"""A container without a readiness probe may be starting for this long."""


class Circumstances(msgspec.Struct, frozen=True, kw_only=True):
    """What was known when a container exited.

    Attributes:
        is_database: whether the container is known to run the database, and is not a sidecar.
        is_new: whether it was started during the test.
        was_ready: whether it has ever been ready.
        was_stopped: whether an event shows that the kubelet stopped it.
        was_cut_off: whether its pod could recently not reach the API server.
        had_faults: whether any fault was recently active.
        has_panicked: whether it has just logged a panic or a failed assertion.
        is_expected: whether it has just logged a line that matches the option ``expected-exit``.
    """

    is_database: bool = True
    is_new: bool = False
    was_ready: bool = True
    was_stopped: bool = False
    was_cut_off: bool = False
    had_faults: bool = False
    has_panicked: bool = False
    is_expected: bool = False


def classify(container: Container, end: Exit, known: Circumstances) -> tuple[Judgment, str]:
    """Return the judgment, and a description that can follow the container's name."""
    judgment, text = _classify_database(container, end, known)
    if judgment == "crash" and not known.is_database:
        advice = "To name the database's container, add --option kubernetes.container=NAME"
        return "unclear", f"{text}, but it may be a sidecar. {advice}"
    return judgment, text


def describe_code(code: int) -> str:
    """Histories store this text as the reason of a crash, so its form is frozen."""
    return f"signal {FATAL_SIGNALS[code]}" if code in FATAL_SIGNALS else f"exit code {code}"


def _classify_database(
    container: Container, end: Exit, known: Circumstances
) -> tuple[Judgment, str]:
    exited = f"ended with {describe_code(end.code)}"
    if end.reason == "OOMKilled":
        return (
            "unclear",
            "ran out of memory, either because of a bug or because its limit is too low",
        )
    if end.code in FATAL_SIGNALS:
        return "crash", exited
    if known.was_stopped and known.has_panicked:
        return "unclear", "logged a failure, and was stopped by the kubelet"
    if known.was_stopped:
        return "restart", "was stopped by the kubelet"
    if known.is_expected:
        return "restart", f"{exited} after an expected line"
    judgment, text = _classify_unexplained(container, end, known)
    if known.has_panicked:
        judgment, text = "crash", exited
    if known.was_cut_off and judgment == "crash":
        # The pod lost the API server together with its peers, and either loss may end a program.
        advice = "To rule out that cause, add --option kubernetes.api-server=all"
        return "unclear", f"{exited} after it had lost the API server or another host. {advice}"
    return judgment, text


def _classify_unexplained(
    container: Container, end: Exit, known: Circumstances
) -> tuple[Judgment, str]:
    """Without direct evidence, the container's probes determine which causes are possible."""
    exited = f"ended with {describe_code(end.code)}"
    may_be_stopped = not container.probes.isdisjoint(("liveness", "startup"))
    if container.probes.isdisjoint(("readiness", "startup")):
        if known.is_new and end.lifetime_s < _STARTUP_S:
            return "unclear", f"{exited}, and no readiness probe shows if it was still starting"
    elif known.is_new and not known.was_ready and end.code not in STOP_CODES:
        return "unclear", f"{exited} while it was starting"
    if end.code in STOP_CODES:
        if known.had_faults and (may_be_stopped or end.code == 0):
            return "restart", f"{exited} after a fault"
        return "unclear", f"{exited}, and may have been stopped from outside"
    if may_be_stopped and known.had_faults:  # the kubelet drops events if a pod has many
        return "unclear", f"{exited}, either by itself or because a probe failed"
    return "crash", exited
