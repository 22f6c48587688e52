"""The options of several bundled databases, and conditions on a test."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Literal

from splitbrain import (
    Fault,
    Options,
    RequestError,
    StandardOptions,
    TestSpec,
    Unsupported,
    option,
)

READ_FROM: Final = ("leader", "eventual")
DISK_FAULTS: Final = (Fault.DISK_SLOW, Fault.DISK_ERROR, Fault.DISK_FULL)
_FAULT_GROUPS: Final = {
    "clock": ("clock-jump", "clock-strobe", "clock-drift"),
    "network": ("delay", "loss", "duplication", "reordering"),
    "client-net": ("client-delay", "client-loss", "client-duplication"),
}


class FailoverOptions(Options, owner="mysql, postgres, redis"):
    failover_after_s: float = option(
        2.0,
        "Seconds that the primary must be unreachable before another server is promoted.",
        between=(0.5, 60),
    )


class ReplicationOptions(Options, owner="mysql, postgres"):
    replication: (
        Literal["synchronous", "asynchronous", "semi-synchronous", "galera", "group"] | None
    ) = option(
        None,
        "How commits are replicated to other nodes. PostgreSQL supports synchronous "
        "(the default) and asynchronous. MariaDB supports asynchronous (the default), "
        "semi-synchronous and galera. Oracle MySQL supports asynchronous (the default), "
        "semi-synchronous and group.",
    )


def reject_server_options(spec: TestSpec, names: Iterable[str]) -> None:
    """Raise RequestError if a test of existing servers has an option that configures servers."""
    given = set(names).intersection(spec.options)
    if given and spec.has_endpoints:
        raise RequestError(
            f"the option {min(given)} configures the servers that splitbrain starts, so it cannot "
            "be combined with --endpoints. Remove the option"
        )


def reject_value(name: str, value: str | None, system: str, supported: Sequence[str]) -> None:
    """Raise RequestError if an option is set to a value that only other systems support."""
    if value is not None and value not in supported:
        *others, last = supported
        values = f"values {', '.join(others)} and {last}" if others else f"value {last}"
        raise RequestError(
            f"invalid value {value} for option {name}: {system} supports only the {values}",
            option=name,
        )


def reject_read_from(spec: TestSpec, system: str) -> None:
    """Raise RequestError unless the option ``read-from`` is ``leader`` or ``eventual``."""
    reject_value("read-from", StandardOptions.of(spec).read_from, system, READ_FROM)


def reads_own_node(spec: TestSpec) -> bool:
    """Return whether clients must read from their own node, whose data may be stale.

    >>> reads_own_node(TestSpec(workload="register", options={"read-from": "eventual"}))
    True
    """
    return StandardOptions.of(spec).read_from == "eventual"


def may_have_fault(spec: TestSpec, *faults: str) -> bool:
    """Return whether any of these faults, named as in ``--nemesis``, may occur in the test.

    Use it in ``explain``, for a setting that permits an anomaly only after a fault. The result is
    always true for existing servers, because they can fail without splitbrain's involvement.
    A bundled group such as ``network`` stands for its members, both here and in the test.

    >>> spec = TestSpec(workload="register", nemesis=("kill",))
    >>> may_have_fault(spec, "kill", "pause"), may_have_fault(spec, "power")
    (True, False)
    """
    possible = _without_groups(spec.fault_names)
    if "one-way-delay" in possible:
        possible.add("delay")
    return spec.has_endpoints or not possible.isdisjoint(_without_groups(faults))


def _without_groups(faults: Iterable[str]) -> set[str]:
    return {member for name in faults for member in _FAULT_GROUPS.get(name, (name,))}


def has_several_nodes(spec: TestSpec) -> bool:
    return len(spec.nodes) > 1


def dotted(version: Sequence[int]) -> str:
    """Format a version number, such as 3.4.23."""
    return ".".join(map(str, version))


def require_own_single_server(spec: TestSpec) -> None:
    """Raise Unsupported unless splitbrain has started exactly one server."""
    if spec.has_endpoints or len(spec.nodes) > 1:
        raise Unsupported("data can be saved only on a single server that splitbrain started")
