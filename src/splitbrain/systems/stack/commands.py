"""Turns the commands of a stack into programs, with the addresses that each node must use."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from splitbrain.contracts.capabilities import Capabilities, SelfManaged
from splitbrain.contracts.declarations import FaultModel
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.services import HasUrl
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import Program, Testbed
from splitbrain.errors import RequestError, UnknownName
from splitbrain.masking import add_variables
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.tools.keeper import WORKING_DIRECTORY
from splitbrain.systems.stack.definition import (
    Stack,
    data_owner,
    environment_of,
    listens,
    nodes_of,
    placeholders_of,
)
from splitbrain.systems.stack.supervisor import supervised
from splitbrain.systems.stack.templates import (
    NODE_PLACEHOLDERS,
    REPLICATION_FIELDS,
    SERVICE_FIELDS,
    expand,
    placeholders,
    words_of,
)

_IN_DIRECTORY: Final = 'cd "$1" && shift && exec env "$@"'


class CommandSystem(SelfManaged):
    """The system of a service that is only a command. The stack starts its nodes."""

    name = "command"
    vocabularies = frozenset()
    capabilities = Capabilities(is_external=True)
    faults = FaultModel(kind for kind in FaultModel.DEFAULT if kind != Fault.DISK_SLOW)


def _url(system: SystemUnderTest, addresses: Sequence[str]) -> str:
    if isinstance(system, HasUrl):
        return system.connection_url(addresses)
    return f"http://{addresses[0]}"


def _fields(name: str, system: SystemUnderTest, nodes: int) -> list[str]:
    additional = ["data"] if isinstance(system, CommandSystem) else list(system.server.ports)
    if nodes > 1 and not isinstance(system, CommandSystem):
        additional += REPLICATION_FIELDS
    return [f"{name}.{suffix}" for suffix in (*SERVICE_FIELDS, *additional)]


def _check_data(name: str, system: SystemUnderTest, nodes: Sequence[str], remedy: str) -> None:
    """Raise RequestError unless ``{NAME.data}`` is one directory of a command."""
    problem = f"{{{name}.data}} has no value, because"
    if not isinstance(system, CommandSystem):
        raise RequestError(
            f"{problem} only a command can share its data directory. Connect to {{{name}}} instead"
        )
    if len(nodes) > 1:
        raise RequestError(f"{problem} each node of {name} has its own directory. {remedy}")


def check_placeholders(stack: Stack, systems: Mapping[str, SystemUnderTest], name: str) -> None:
    """Raise RequestError if a placeholder of a service has no value."""
    known = [*NODE_PLACEHOLDERS, *systems]
    for placeholder in (
        *placeholders_of(stack, name),
        *placeholders_of(stack, name, setup=True),
    ):
        other, dot, field = placeholder.partition(".")
        if other not in systems:
            if placeholder not in known:
                raise UnknownName("placeholder", placeholder, known)
            continue
        if field == "data" and field not in systems[other].server.ports:
            remedy = "Share the directory of a command with one node"
            _check_data(other, systems[other], nodes_of(stack, other), remedy)
            continue
        fields = _fields(other, systems[other], stack.services[other].nodes)
        if dot and placeholder not in fields:
            raise UnknownName("placeholder", placeholder, fields)
        if not listens(stack, other):
            raise RequestError(
                f"{{{placeholder}}} has no value, because {other} does not use {{port}}"
            )
        if not field and not _url(systems[other], ["host:1"] * stack.services[other].nodes):
            raise RequestError(
                f"one URL cannot stand for all nodes of {other}. Replace {{{other}}} with some "
                f"of {', '.join(fields)}"
            )


class Commands:
    """The commands of one run."""

    def __init__(
        self,
        stack: Stack,
        systems: Mapping[str, SystemUnderTest],
        spec: TestSpec,
        testbed: Testbed,
    ) -> None:
        self._stack = stack
        self._systems = systems
        self._testbed = testbed
        self._directory = stack.directory if spec.uses_local_programs else ""

    def program(self, name: str, node: str) -> Program:
        service = self._stack.services[name]
        argv = tuple(self._expand(node, word) for word in words_of(service.command))
        environment = self._environment(name, node)
        if self._directory:
            environment[WORKING_DIRECTORY] = self._directory
        return Program(
            name=name,
            argv=supervised(argv) if service.restart else argv,
            environment=environment,
            files=self.files(name, node),
            image=service.image,
        )

    def files(self, name: str, node: str) -> dict[str, bytes]:
        files = self._stack.services[name].files
        return {path: self._content(node, content) for path, content in files.items()}

    def config_dir(self, node: str) -> str:
        """Return the value of ``{config}``. A system's ``files`` must not replace its own ones."""
        service = self._stack.services[node.rpartition("-")[0]]
        directory = self._testbed.node(node).config_dir
        return f"{directory}/setup" if service.files and not service.command else directory

    def setup(self, name: str, node: str) -> tuple[str, ...]:
        variables = map("=".join, self._environment(name, node).items())
        argv = (self._expand(node, word) for word in words_of(self._stack.services[name].setup))
        return ("sh", "-c", _IN_DIRECTORY, "setup", self._directory or ".", *variables, *argv)

    def _environment(self, name: str, node: str) -> dict[str, str]:
        variables = environment_of(self._stack, name)
        environment = {key: self._expand(node, text) for key, text in variables.items()}
        add_variables(environment)
        return environment

    def _content(self, node: str, content: str | bytes | Path) -> bytes:
        if isinstance(content, Path):
            return Path(self._stack.directory, content).read_bytes()
        return self._expand(node, content).encode() if isinstance(content, str) else content

    def _expand(self, node: str, text: str) -> str:
        return expand(text, partial(self._value, node))

    def _value(self, name: str, placeholder: str) -> str:
        if owner := data_owner(self._stack, placeholder):
            return self._testbed.node(nodes_of(self._stack, owner)[0]).data_dir
        service, _, field = placeholder.partition(".")
        if service in self._systems:
            return self._service_value(name, service, field)
        node = self._testbed.node(name)
        host, port = split_address(node.address)
        return {
            "host": host,
            "port": str(port),
            "node": name,
            "data": node.data_dir,
            "config": self.config_dir(name),
            "python": node.python,
        }[placeholder]

    def _service_value(self, caller: str, service: str, field: str) -> str:
        system = self._systems[service]
        nodes = nodes_of(self._stack, service)
        own = self._testbed.node(caller)
        links = self._testbed.links(caller)
        if field in system.server.ports:
            return ",".join(links.at(field).get(node, own.ports[field]) for node in nodes)
        addresses = [links.get(node, own.address) for node in nodes]
        if isinstance(system, CommandSystem) and field != "addresses":
            # Spread the callers over equal nodes.
            caller_index = int(caller.rpartition("-")[2]) - 1
            addresses = [addresses[caller_index % len(nodes)]]
        return _field(system, addresses, field)


class OutsideView:
    """The placeholders of a stack for a caller that is none of its nodes.

    Args:
        addresses: by node and name of the port, which is "" for the main port.
    """

    def __init__(
        self,
        stack: Stack,
        systems: Mapping[str, SystemUnderTest],
        addresses: Mapping[tuple[str, str], str],
        testbed: Testbed,
    ) -> None:
        self._stack = stack
        self._systems = systems
        self._addresses = addresses
        self._testbed = testbed

    def value(self, placeholder: str) -> str:
        """Return a placeholder's value. It may also name a node in place of its service."""
        name, dot, field = placeholder.partition(".")
        nodes = {service: nodes_of(self._stack, service) for service in self._systems}
        service = next(
            (owner for owner in nodes if name == owner or name in nodes[owner]), None
        )
        if service is None:
            raise UnknownName("service", name, self._systems)
        system = self._systems[service]
        chosen = nodes.get(name, (name,))
        if field == "data" and field not in system.server.ports:
            _check_data(name, system, chosen, f"Name a node, as in {{{chosen[0]}.data}}")
            return self._testbed.node(chosen[0]).data_dir
        if not listens(self._stack, service):
            raise RequestError(f"{name} has no address, because it does not use {{port}}")
        if field in system.server.ports:
            return ",".join(self._addresses[node, field] for node in chosen)
        fields = _fields(name, system, len(chosen))
        if dot and placeholder not in fields:
            raise UnknownName("placeholder", placeholder, fields)
        value = _field(system, [self._addresses[node, ""] for node in chosen], field)
        if not (value or field):
            raise RequestError(
                f"one URL cannot stand for all nodes of {name}. Name one of them"
            )
        return value

    def environment(self) -> dict[str, str]:
        """Return those of the stack's variables that do not describe a node."""
        return {
            key: expand(str(text), self.value)
            for key, text in self._stack.env.items()
            if set(NODE_PLACEHOLDERS).isdisjoint(placeholders(str(text)))
        }


def _field(system: SystemUnderTest, addresses: Sequence[str], field: str) -> str:
    if field in REPLICATION_FIELDS:
        return _url(system, [addresses[REPLICATION_FIELDS.index(field)]])
    host, port = split_address(addresses[0])
    login = urlsplit(_url(system, addresses[:1]))
    return {
        "": _url(system, addresses),
        "addresses": ",".join(addresses),
        "host": host,
        "port": str(port),
        "user": unquote(login.username or ""),
        "password": unquote(login.password or ""),
    }[field]
