"""``Stack`` and ``Service``: a user's description of an application and its servers."""

from __future__ import annotations

import copy
import graphlib
import math
import os
import re
import signal
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path
from typing import Any, Final

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import Scalar
from splitbrain.errors import RequestError, UnknownName
from splitbrain.nemesis.targets import ROLES
from splitbrain.systems.stack.templates import NODE_PLACEHOLDERS, placeholders, words_of

_NAME: Final = re.compile(r"[a-z][a-z0-9]*(-[a-z][a-z0-9]*)*")
_NAME_MAX: Final = 20
_RESERVED: Final = frozenset(
    {*ROLES, *NODE_PLACEHOLDERS, "client", "clients", "cluster", "recovering"}
) - {"store", "stores"}


@dataclass(frozen=True)
class Service:
    """One service of a ``Stack``: either a system, such as ``"postgres"``, or a command.

    Attributes:
        system: the name of a bundled system or of a plugin's system, or a system's class.
        command: the command that each node runs, as a string or a list. It runs without a shell.
            If the service uses ``{port}``, it is ready when it accepts connections on that port.
        nodes: the number of nodes. Those of the service ``web`` are ``web-1``, ``web-2`` and so on.
        after: the services that must be ready and set up before this one starts.
        setup: a command that runs once, on the first node, when the service is ready.
        faults: False protects the nodes from all faults. A list of kinds, such as ``["kill",
            "power"]``, replaces the service's fault model.
        options: the options of ``system``. A test's ``--option`` overrides them.
        env: environment variables for ``command`` and ``setup``, in addition to the stack's.
        files: maps names of files in ``{config}`` to their contents, for ``command`` and ``setup``.
            Placeholders are replaced in a string, but not in bytes or in the contents of a ``Path``.
        image: the image of ``command`` on the ``docker`` substrate.
        restart: whether ``command`` starts again when it exits, as under a supervisor. Otherwise an
            exit is reported as a crash.
        proxy_for: the service to which ``command`` forwards connections. The clients of that
            service's system then connect through this one.
        passive: whether ``command`` works only while it handles a request, as a mock does. A sweep
            then does not wait for its silence.
        stop_signal: the signal with which a sweep's graceful stop shuts ``command`` down.
        stop_grace_s: how long ``command`` may then take to exit, before it is killed.
    """

    system: Any = None
    _: KW_ONLY
    command: str | Sequence[str] = ()
    nodes: int = 1
    after: Sequence[str] = ()
    setup: str | Sequence[str] = ()
    faults: bool | Collection[str] = True
    options: Mapping[str, Scalar] = field(default_factory=dict)
    env: Mapping[str, str] = field(default_factory=dict)
    files: Mapping[str, str | bytes | Path] = field(default_factory=dict)
    image: str = ""
    restart: bool = False
    proxy_for: str = ""
    passive: bool = False
    stop_signal: str = "SIGTERM"
    stop_grace_s: float = 10.0


@dataclass(frozen=True, kw_only=True)
class ComposeStack:
    """A running Compose project (--compose)."""

    entry: str
    client: Any
    level: str
    faults: Mapping[str, bool | Collection[str]]
    ignore: Collection[str]
    name = "stack"

    def __call__(self) -> ComposeStack:
        return self


class Stack:
    """A system that consists of named services, such as an API, its workers and their databases.

    Add a stack to a plugin's ``SYSTEMS``, or pass it as ``system`` to ``run``. The guide
    docs/reference/stacks.md lists the placeholders and the targets of faults.

    Args:
        services: the services by name.
        env: environment variables for all commands, such as ``{"DATABASE_URL": "{db}"}``.
        client: the client, as in ``SystemUnderTest``: a class for the ``kv`` vocabulary, or a mapping
            such as ``{"queue": OrderClient}``. By default, the clients of the entry's system are used.
        entry: the service that clients connect to. It can be omitted if only one is plausible.
        level: the guarantee that the workload checks, such as ``"at-least-once"`` for ``queue``.
        directory: where commands run on ``local`` and ``netns``. The default is the current directory.

    Raises:
        RequestError: the description is invalid.
    """

    name = "stack"

    def __init__(
        self,
        services: Mapping[str, Service],
        *,
        env: Mapping[str, str] = {},
        client: Any = None,
        entry: str = "",
        level: str = "",
        directory: str | Path = ".",
    ) -> None:
        self.services = dict(services)
        self.env = dict(env)
        self.level = level
        self.client = client
        self.entry = entry
        self.directory = os.path.abspath(directory)
        if not services:
            raise RequestError("a stack needs at least one service")
        if entry and entry not in services:
            raise UnknownName("service in entry", entry, services)
        for name, service in services.items():
            if problem := next(_problems(name, service, services), None):
                raise RequestError(f"service {name!r}: {problem}")
            if service.passive and not listens(self, name):
                raise RequestError(
                    f"service {name!r}: it cannot be passive, because it does not use {{port}} and "
                    "so gets no requests"
                )
        predecessors = {name: service.after for name, service in services.items()}
        try:
            graphlib.TopologicalSorter(predecessors).prepare()
        except graphlib.CycleError as error:
            cycle = " after ".join(reversed(error.args[1]))
            raise RequestError(
                f"the services wait for each other: {cycle}. Remove one of these from after"
            ) from None
        self.__doc__ = f"A stack of {', '.join(services)}."

    @staticmethod
    def from_compose(
        *,
        entry: str,
        client: Any = None,
        level: str = "",
        faults: Mapping[str, bool | Collection[str]] = {},
        ignore: Collection[str] = (),
    ) -> ComposeStack:
        """Return a stack whose services are those of the running project in ``--compose``.

        Args:
            entry: the service that clients connect to.
            client: the client, as for any stack.
            level: the guarantee that the workload checks.
            faults: the argument ``faults`` of ``Service``, for any of the services.
            ignore: services that are no part of the test, such as jobs that may exit during it.
        """
        if isinstance(ignore, str):
            raise RequestError(f"ignore must be a list, such as [{ignore!r}]")
        for name, kinds in faults.items():
            if problem := next(_argument_problems(Service(faults=kinds), {}), None):
                raise RequestError(f"service {name!r}: {problem}")
        return ComposeStack(
            entry=entry, client=client, level=level, faults=faults, ignore=ignore
        )

    def __call__(self) -> Stack:
        """Return the stack, which is its own factory in ``SYSTEMS``."""
        return self


def _problems(name: str, service: object, services: Mapping[str, Service]) -> Iterator[str]:
    if not isinstance(service, Service):
        yield f"expected a splitbrain.Service, not {service!r}"
        return
    if not _NAME.fullmatch(name) or len(name) > _NAME_MAX:
        yield (
            f"a name has up to {_NAME_MAX} lowercase letters, digits and hyphens, and each of its "
            "words starts with a letter"
        )
    if name in _RESERVED:
        yield "this name is reserved for a target or a placeholder. Choose another one"
    for argument, command in (("command", service.command), ("setup", service.setup)):
        if not isinstance(command, Iterable):
            yield f"invalid {argument}: expected a string or a list of words, not {command!r}"
            return
        try:
            words_of(command)
        except ValueError as error:
            yield f"invalid {argument}: {error}"
    has_system = service.system is not None
    has_command = bool(words_of(service.command))
    if has_system == has_command:
        yield 'give either a system, as in Service("postgres"), or command="..."'
    if not isinstance(service.nodes, int) or service.nodes < 1:
        yield f"invalid value {service.nodes!r} for nodes: expected an integer of at least 1"
    yield from _argument_problems(service, services)


def _unused_arguments(service: Service) -> Iterator[str]:
    unused = ("options",) if service.command else ("image", "restart", "proxy_for", "passive")
    for argument in unused:
        if getattr(service, argument):
            yield f"{argument} does not apply to a {'command' if service.command else 'system'}"
    for argument in ("stop_signal", "stop_grace_s"):
        if getattr(service, argument) != getattr(Service, argument) and not service.command:
            yield f"{argument} does not apply to a system"
    for argument in ("env", "files"):
        if getattr(service, argument) and not (service.command or service.setup):
            yield f"{argument} applies only to command and setup. To configure a system, use options"


def _argument_problems(service: Service, services: Mapping[str, Service]) -> Iterator[str]:
    yield from _unused_arguments(service)
    if not isinstance(service.passive, bool):
        yield f"invalid value {service.passive!r} for passive: expected True or False"
    yield from _stop_problems(service)
    lists = (
        ("after", "service", service.after, list(services)),
        ("faults", "fault", service.faults, [kind.value for kind in Fault]),
        ("proxy_for", "service", service.proxy_for.split(), list(services)),
    )
    for argument, noun, values, known in lists:
        if isinstance(values, str):
            yield f"{argument} must be a list, such as [{values!r}]"
        if isinstance(values, bool):
            if values and argument == "after":
                yield "after must be a list of services"
            continue
        for value in values:
            if value not in known:
                yield str(UnknownName(f"{noun} in {argument}", value, known))
    for file, content in service.files.items():
        if not isinstance(content, str | bytes | Path):
            yield f"the content of the file {file} must be a string, bytes or a Path"
    behind = services.get(service.proxy_for)
    if behind and (behind.command or behind.nodes > 1):
        yield "proxy_for must name a system with one node"


def _stop_problems(service: Service) -> Iterator[str]:
    try:
        signal_named(service.stop_signal)
    except (KeyError, AttributeError):
        yield f"invalid value {service.stop_signal!r} for stop_signal: expected a name such as 'SIGINT'"
    grace_s = service.stop_grace_s
    if type(grace_s) not in (int, float) or not 0 <= grace_s < math.inf:
        yield f"invalid value {grace_s!r} for stop_grace_s: expected 0 or more seconds"


def signal_named(name: str) -> signal.Signals:
    """Accept the same spellings as Compose.

    >>> signal_named("quit").name, signal_named("SIGINT").name
    ('SIGQUIT', 'SIGINT')
    """
    return signal.Signals[f"SIG{name.upper().removeprefix('SIG')}"]


def nodes_of(stack: Stack, name: str) -> tuple[str, ...]:
    return tuple(f"{name}-{number + 1}" for number in range(stack.services[name].nodes))


def environment_of(stack: Stack, name: str) -> dict[str, str]:
    return {key: str(text) for key, text in {**stack.env, **stack.services[name].env}.items()}


def placeholders_of(stack: Stack, name: str, *, setup: bool = False) -> list[str]:
    """Return the placeholders that a service's command, or else its setup, receives."""
    service = stack.services[name]
    words = words_of(service.setup if setup else service.command)
    if not words:
        return []
    texts = (*words, *environment_of(stack, name).values(), *service.files.values())
    return [
        placeholder
        for text in texts
        if isinstance(text, str)
        for placeholder in placeholders(text)
    ]


def data_owner(stack: Stack, placeholder: str) -> str:
    """Return the command whose directory a placeholder such as ``web.data`` is, or else ""."""
    name, _, suffix = placeholder.partition(".")
    service = stack.services.get(name)
    return name if suffix == "data" and service and service.command else ""


def shared_data_of(stack: Stack, name: str) -> list[str]:
    """Return the other commands whose data directories a service or its setup receives."""
    received = (*placeholders_of(stack, name), *placeholders_of(stack, name, setup=True))
    owners = {data_owner(stack, placeholder) for placeholder in received}
    return [other for other in stack.services if other in owners and other != name]


def calls_of(stack: Stack, name: str) -> tuple[str, ...]:
    """Return the other services whose addresses a service's command receives."""
    named = {
        placeholder.partition(".")[0]
        for placeholder in placeholders_of(stack, name)
        if not data_owner(stack, placeholder)
    }
    return tuple(other for other in stack.services if other in named and other != name)


def listens(stack: Stack, name: str) -> bool:
    return not stack.services[name].command or "port" in placeholders_of(stack, name)


def entry_of(stack: Stack) -> str:
    """Return the service that clients connect to, or raise RequestError if that is unclear."""
    listeners = [name for name in stack.services if listens(stack, name)]
    if stack.entry in listeners:
        return stack.entry
    if stack.entry or not listeners:
        raise RequestError(
            f"service {stack.entry or next(iter(stack.services))!r}: clients cannot connect to "
            "it, because it does not use {port}"
        )
    commands = [name for name in listeners if stack.services[name].command] or listeners
    called = {callee for name in stack.services for callee in calls_of(stack, name)}
    candidates = [name for name in commands if name not in called] or commands
    if len(candidates) > 1:
        raise RequestError(
            f"clients could connect to {' or '.join(candidates)}. Choose one, as in "
            f'Stack(..., entry="{candidates[-1]}")'
        )
    return candidates[0]


def without_clients(stack: Stack) -> Stack:
    """Return a copy for a sweep, which needs neither a client nor a particular entry."""
    stack = copy.copy(stack)
    stack.client = {"kv": object}
    stack.level = ""  # it applies only to the workloads of the removed clients
    stack.entry = next((name for name in stack.services if listens(stack, name)), "")
    return stack
