"""The decorators with which a system declares its routine operations.

Only decorated methods are routine operations, so a system may use the same method names for other
purposes.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from types import MethodType
from typing import Any, Final, Literal, TypeVar, overload

import msgspec

from splitbrain.contracts.fault import RESERVED_NAMES
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.plugin_attributes import declarations

F = TypeVar("F", bound=Callable[..., Any])
Unless = Callable[[TestSpec], str | None]

PARAMETERS: Final[Mapping[str, tuple[str, ...]]] = {
    "initialize": ("spec", "testbed"),
    "transfer_leader": ("run", "leader", "to"),
    "members": ("run", "node"),
    "remove_node": ("run", "node", "via"),
    "add_node": ("run", "node", "via"),
    "joining_program": ("spec", "node", "links"),
}
"""The methods that ``operation`` accepts, with their parameters after ``self``."""

_MARK: Final = "_splitbrain_routine"
_ROLES: Final = ("one", "leader", "follower", "all")
_NOT_MAINTENANCE: Final = (RESERVED_NAMES - {"compact"}) | {"change-members", "all", "none"}


class Routine(msgspec.Struct, frozen=True, kw_only=True):
    """A decorated method, and the arguments of its decorator.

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
    """Declare that a method of a system forms the cluster, or changes its leader or its members.

    The method may be ordinary or ``async def``. Its name determines when splitbrain calls it:

    - ``initialize(self, spec, testbed)`` forms the cluster. It is called once, when every node
      accepts TCP connections, and is repeated only if it raises ``OSError`` or ``Definite``.
    - ``transfer_leader(self, run, leader, to)`` moves the leadership from the node ``leader`` to
      the node ``to``. It enables the ``transfer`` fault.
    - ``members(self, run, node)`` returns the names of the nodes that ``node`` reports as members.
    - ``remove_node(self, run, node, via)`` and ``add_node(self, run, node, via)`` remove and add
      the member ``node``, through the member ``via``. Together with ``members``, they enable the
      ``change-members`` fault.
    - ``joining_program(self, spec, node, links)`` returns the ``Program`` of a node that joins a
      running cluster. It is needed only if that differs from the result of ``program``.

    ``run`` is the running test, which provides ``run.testbed`` and ``run.spec``. A method should
    raise ``Definite`` if the operation certainly had no effect. After any other exception, the
    outcome is unknown.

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
    setattr(method, _MARK, Routine(method=method, unless=unless, start_first=start_first))
    return method


def maintenance(
    *,
    probe: Callable[..., Any],
    decreases: bool = False,
    on: Literal["one", "leader", "follower", "all"] = "one",
    keeps_data: bool = False,
    unless: Unless | None = None,
) -> Callable[[F], F]:
    """Declare that the method ``NAME(self, run, node)`` of a system is a maintenance action.

    The action becomes a fault with the name of the method, in which underscores are replaced by
    hyphens. The method may be ordinary or ``async def``, and may return before the action is
    complete.

    Args:
        probe: a method ``(self, run, node)`` that returns a number that the server reports, such as
            a count of completed checkpoints. The fault is proven effective if the number increases.
            Choose a number that the workload alone does not change.
        decreases: whether the number decreases instead, as the size of a file does.
        on: the role of the nodes on which random faults run the action. With ``leader`` or
            ``follower``, the ``targets`` option does not change it.
        keeps_data: whether the action preserves all data that clients can read, including old
            versions. Only such actions may run in existing containers.
        unless: a function that takes the ``TestSpec`` and returns why the test cannot use the
            action, or None if it can.

    Raises:
        TypeError: the method or the probe has other parameters.
        ValueError: the name belongs to a built-in fault, or the role is invalid.
    """
    _check_parameters(probe, "the probe", ("run", "node"))
    if on not in _ROLES:
        raise ValueError(f"invalid value {on!r} for on: expected one of {', '.join(_ROLES)}")

    def decorate(method: F) -> F:
        name = method.__name__
        if name in PARAMETERS or name.replace("_", "-") in _NOT_MAINTENANCE or name[0] == "_":
            raise ValueError(
                f"{name!r} cannot be the name of a maintenance action, because it is reserved "
                "or private. Rename the method"
            )
        _check_parameters(method, name, ("run", "node"))
        routine = Routine(
            method=method,
            unless=unless,
            probe=probe,
            decreases=decreases,
            on=on,
            keeps_data=keeps_data,
        )
        setattr(method, _MARK, routine)
        return method

    return decorate


def _check_parameters(method: Any, name: str, parameters: tuple[str, ...]) -> None:
    try:
        inspect.signature(method).bind("self", *parameters)
    except TypeError:
        raise TypeError(
            f"{name} must be a method with the parameters (self, {', '.join(parameters)})"
        ) from None


def declared_routines(system: object) -> Iterator[tuple[str, Routine]]:
    """Yield the name and the bound ``Routine`` of each decorated method of a system."""
    attributes: dict[str, Any] = {}
    for owner in reversed(type(system).__mro__):
        attributes.update(declarations(owner))
    for name, value in attributes.items():
        if inspect.isfunction(value) and (routine := vars(value).get(_MARK)):
            probe = routine.probe and MethodType(routine.probe, system)
            method = MethodType(value, system)
            yield name, msgspec.structs.replace(routine, method=method, probe=probe)
