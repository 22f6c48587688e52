"""Routine operations: the methods of a deployment that form, change or maintain its cluster."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, Literal, TypeVar, overload

import msgspec

from splitbrain.contracts.fault import RESERVED_NAMES
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.spec import TestSpec

F = TypeVar("F", bound=Callable[..., Any])
Unless = Callable[[TestSpec], str | None]

PARAMETERS: Final[Mapping[str, tuple[str, ...]]] = {
    "initialize": (),
    "transfer_leader": ("leader", "to"),
    "members": ("node",),
    "remove_node": ("node", "via"),
    "add_node": ("node", "via"),
    "joining_program": ("node", "links"),
}
"""The methods that are routine operations by their name, with their parameters after ``self``."""

MARK: Final = "_splitbrain_routine"
_ROLES: Final = ("one", "leader", "follower", "all")
_NOT_MAINTENANCE: Final = (RESERVED_NAMES - {"compact"}) | {"change-members", "all", "none"}


class Routine(msgspec.Struct, frozen=True, kw_only=True):
    """A method, and the arguments of its decorator.

    Attributes:
        probe: None unless the method is a maintenance action.
    """

    method: Callable[..., Any]
    unless: Unless | None = None
    start_first: bool = False
    probe: Callable[..., Any] | None = None
    decreases: bool = False
    on: str = "one"
    keeps_data: bool = False
    wording: FaultWording | None = None

    def unavailable(self, spec: TestSpec) -> str | None:
        return self.unless(spec) if self.unless else None


@overload
def operation(method: F, /) -> F: ...
@overload
def operation(
    *, unless: Unless | None = None, start_first: bool = False
) -> Callable[[F], F]: ...
def operation(
    method: Any = None, /, *, unless: Unless | None = None, start_first: bool = False
) -> Any:
    """Set conditions for a method that forms the cluster, or changes its leader or members.

    These methods are ``initialize``, ``transfer_leader``, ``members``, ``remove_node``, ``add_node``
    and ``joining_program``. They need this decorator only for the arguments below. See
    docs/reference/routine-operations.md.

    Args:
        method: the method, when the decorator is used without arguments.
        unless: a function that takes the ``TestSpec`` and returns why the test cannot use the
            operation, or None if it can. The reason follows the fault's name in the error message,
            as in "needs synchronous replication".
        start_first: for ``add_node`` only. If True, the node is started before the call. By
            default, it is started after the call.

    Raises:
        TypeError: the method has another name or other parameters.
    """
    if method is None:
        return partial(operation, unless=unless, start_first=start_first)
    name = getattr(method, "__name__", repr(method))
    if name not in PARAMETERS:
        raise TypeError(
            f"@operation cannot decorate {name}. It applies to the methods "
            f"{', '.join(PARAMETERS)}. Use @maintenance for other actions"
        )
    if start_first and name != "add_node":
        raise TypeError(f"start_first applies only to add_node, not to {name}")
    _check_parameters(method, name, PARAMETERS[name])
    setattr(method, MARK, Routine(method=method, unless=unless, start_first=start_first))
    return method


def maintenance(
    *,
    probe: Callable[..., Any],
    decreases: bool = False,
    on: Literal["one", "leader", "follower", "all"] = "one",
    keeps_data: bool = False,
    unless: Unless | None = None,
    wording: FaultWording | None = None,
) -> Callable[[F], F]:
    """Declare that the method ``NAME(self, node)`` of a deployment is a maintenance action.

    The action becomes a fault with the name of the method, in which underscores are replaced by
    hyphens. The method may be ordinary or ``async def``, and may return before the action is
    complete.

    Args:
        probe: a method ``(self, node)`` that returns a number that the server reports, such as
            a count of completed checkpoints. The fault is proven effective if the number increases.
            Choose a number that the workload alone does not change.
        decreases: whether the number decreases instead, as the size of a file does.
        on: the role of the nodes on which random faults run the action. With ``leader`` or
            ``follower``, the ``targets`` option does not change it.
        keeps_data: whether the action preserves all data that clients can read, including old
            versions. Only such actions may run in existing containers.
        unless: a function that takes the ``TestSpec`` and returns why the test cannot use the
            action, or None if it can.
        wording: how verdicts describe the action.

    Raises:
        TypeError: the method or the probe has other parameters.
        ValueError: the name belongs to a built-in fault, or the role is invalid.
    """
    _check_parameters(probe, "the probe", ("node",))
    if on not in _ROLES:
        raise ValueError(f"invalid value {on!r} for on: expected one of {', '.join(_ROLES)}")

    def decorate(method: F) -> F:
        name = method.__name__
        if name in PARAMETERS or name.replace("_", "-") in _NOT_MAINTENANCE or name[0] == "_":
            raise ValueError(
                f"{name!r} cannot be the name of a maintenance action, because it is reserved "
                "or private. Rename the method"
            )
        _check_parameters(method, name, ("node",))
        routine = Routine(
            method=method,
            unless=unless,
            probe=probe,
            decreases=decreases,
            on=on,
            keeps_data=keeps_data,
            wording=wording,
        )
        setattr(method, MARK, routine)
        return method

    return decorate


def takes(method: Any, count: int) -> bool:
    """Return whether a method accepts this many arguments after ``self``."""
    try:
        inspect.signature(method).bind(*range(count + 1))
    except TypeError:
        return False
    return True


def _check_parameters(method: Any, name: str, parameters: tuple[str, ...]) -> None:
    if not takes(method, len(parameters)):
        raise TypeError(
            f"{name} must be a method with the parameters ({', '.join(('self', *parameters))})"
        )


def deployment_routines(kind: type) -> dict[str, Routine]:
    """Return the unbound routines of a class. An override keeps its base's decorator arguments."""
    routines: dict[str, Routine] = {}
    for owner in reversed(kind.__mro__):
        for name, value in vars(owner).items():
            if not inspect.isfunction(value):
                routines.pop(name, None)
            elif routine := vars(value).get(MARK) or routines.get(name):
                routines[name] = msgspec.structs.replace(routine, method=value)
            elif name in PARAMETERS:
                routines[name] = Routine(method=value)
    return routines
