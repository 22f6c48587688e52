"""The ``SystemUnderTest`` of a system file."""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from splitbrain.contracts.declarations import FaultModel, Server, Timeouts
from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import Links, Node, Program
from splitbrain.contracts.variation import Variations, setting_text
from splitbrain.errors import RequestError
from splitbrain.substrates.docker.options import DockerOptions, is_project_name
from splitbrain.substrates.tools.keeper import WORKING_DIRECTORY
from splitbrain.systems.client_program.command import has_client_program
from splitbrain.systems.installation import Installation
from splitbrain.systems.stack.templates import words_of
from splitbrain.systems.toml.form import Command, SystemForm, named_nodes, read_form
from splitbrain.systems.toml.operations import deployment_class, operations_of
from splitbrain.systems.toml.placeholders import Placeholders

_EXECUTE_COPY: Final = 'chmod +x "$0" && exec "$0" "$@"'
"""Runs one of a program's files, which are not executable."""


def system_class(path: Path) -> type[TomlSystem]:
    """Return the class that a plugin would define for the system in a file."""
    form = read_form(path)
    presets = {
        preset: {f"{form.name}.{name}": value for name, value in values.items()}
        for preset, values in form.presets.items()
    }
    members = {
        "__doc__": f"The system in {path.name}.",
        "form": form,
        "path": path,
        "directory": path.absolute().parent,
        "name": form.name,
        "election_s": form.election_seconds,
        "server": Server(ports=form.ports, same_addresses=form.same_addresses),
        "variations": Variations(
            settings={name: values[1:] for name, values in form.settings.items()},
            presets=presets,
        ),
        "Deployment": deployment_class(form),
    }
    return type(TomlSystem.__name__, (TomlSystem,), members)


class TomlSystem(SystemUnderTest):
    """The base class of the systems in system files.

    Attributes:
        path: the file, as the user named it.
        directory: the absolute path of its directory, to which its own paths are relative.
    """

    form: SystemForm
    path: Path
    directory: Path

    @classmethod
    def run_settings(cls) -> dict[str, Any]:
        """Return the flags that the file replaces, by the names of their settings."""
        form = cls.form
        client = words_of(form.client)
        if not form.client_service:
            client = tuple(map(cls._relocated, client))
        compose = form.compose
        if compose and not is_project_name(compose):
            compose = ",".join(str(cls.path.parent / file) for file in compose.split(","))
        settings = {
            "client_program": shlex.join(client),
            "compose": compose,
            "nodes": form.nodes,
        }
        return {name: value for name, value in settings.items() if value}

    @classmethod
    def run_options(cls) -> dict[str, Scalar]:
        form = cls.form
        docker = DockerOptions.named(
            node_services=",".join(form.services),
            port=",".join(map(str, form.port)) if isinstance(form.port, tuple) else form.port,
            client_service=form.client_service,
        )
        return {**form.options, **{name: value for name, value in docker.items() if value}}

    @classmethod
    def _relocated(cls, word: str) -> str:
        """Make an argument that names a file beside the system file valid in the current directory."""
        if cls.path.parent == Path() or not cls._is_own_file(word):
            return word
        return str(cls.path.parent / word)

    @classmethod
    def _is_own_file(cls, word: str) -> bool:
        return not os.path.isabs(word) and os.path.isfile(cls.directory / word)

    def validate(self, spec: TestSpec) -> None:
        if not has_client_program(spec):
            raise RequestError(f"{self.path} has no client. Add one, or pass --client-program")
        has_containers = DockerOptions.of(spec).attached
        if not (self.form.command or has_containers):
            raise RequestError(f"{self.path} has no servers. Add command or compose to it")
        if has_containers and self.form.command:
            raise RequestError(
                f"{self.path} has a command, but the containers of --compose and --container keep "
                "their own. Use a file without command"
            )
        for node in sorted(named_nodes(self.form).difference(spec.nodes)):
            raise RequestError(
                f"a placeholder in {self.path} names the node {node}, which this test does not "
                "have. Use more nodes",
                setting="nodes",
            )
        keys, commands = self.form.local_keys, self.form.commands
        if spec.uses_local_programs:
            keys.append("command")
        for key in keys:
            for program in words_of(commands[key])[:1]:
                self._require_program(spec, key, program)

    def _require_program(self, spec: TestSpec, key: str, program: str) -> None:
        if "/" in program:
            exists = bool(shutil.which(self.directory / program))
        else:
            exists = bool(Installation(spec).find(program))
        if not exists:
            raise RequestError(
                f"{self.path}: cannot execute {program!r} in {key}. Build or install the "
                "program. If it is beside the file, start its name with ./"
            )

    def timeouts(self, spec: TestSpec) -> Timeouts:
        election_s = RunOptions.of(spec).election_seconds or self.election_s
        return Timeouts(election_s=election_s, operation_s=2 * election_s)

    def faults(self, spec: TestSpec) -> FaultModel:
        form = self.form
        limits = {
            kind: Limit(nodes="minority" if kind in form.minority else "any")
            for kind in form.fault_kinds
        }
        keeps_data = not limits.keys().isdisjoint((Fault.KILL, Fault.POWER))
        restarts = keeps_data and bool(form.command)
        return FaultModel(limits, also=operations_of(form), restarts=restarts)

    def placeholders(
        self,
        spec: TestSpec,
        node: Node,
        address_of: Callable[[str, str], str],
        second: Mapping[str, str],
    ) -> Placeholders:
        chosen = self.variations.settings_for(spec)
        settings = {
            name: _as_declared(chosen.get(name), values)
            for name, values in self.form.settings.items()
        }
        return Placeholders(
            node=node,
            nodes=spec.nodes,
            member=self.form.member,
            settings=settings,
            address_of=address_of,
            second=second,
        )

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        role = self.form.bootstrap if node.name == spec.nodes[0] else self.form.join
        return self.program_with(role, spec, node, links, {})

    def program_with(
        self, role: Command, spec: TestSpec, node: Node, links: Links, second: Mapping[str, str]
    ) -> Program:
        """Return a node's program, with the arguments for its role in the cluster."""

        def address_of(name: str, port: str) -> str:
            if name == node.name:
                return node.ports[port] if port else node.address
            return links.at(port)[name] if port else links[name]

        form = self.form
        if not form.command:  # a container keeps its own
            return Program(name=self.name)
        values = self.placeholders(spec, node, address_of, second)
        argv = values.argv(form.command_with(role))
        environment = {name: values.text(setting_text(text)) for name, text in form.env.items()}
        files = {name: values.text(text).encode() for name, text in form.files.items()}
        if spec.uses_local_programs:
            environment[WORKING_DIRECTORY] = str(self.directory)
            if "/" in argv[0]:
                argv[0] = str(self.directory / argv[0])
        else:
            argv, copies = self._with_copies(argv, node.config_dir)
            files |= copies
        return Program(name=self.name, argv=tuple(argv), environment=environment, files=files)

    def _with_copies(
        self, argv: Sequence[str], config_dir: str
    ) -> tuple[list[str], dict[str, bytes]]:
        """Return a command for another machine, and the files in it that must be copied there."""
        remote, copies = list(argv), {}
        for index, word in enumerate(argv):
            if self._is_own_file(word):
                name = f"program/{index}-{Path(word).name}"
                copies[name] = (self.directory / word).read_bytes()
                remote[index] = f"{config_dir}/{name}"
        if remote[0] != argv[0]:
            remote = ["sh", "-c", _EXECUTE_COPY, *remote]
        return remote, copies


def _as_declared(chosen: str | None, values: Sequence[Scalar]) -> str:
    """Return a setting as the file spells it, because options convert numbers and booleans.

    >>> _as_declared("1.1", ["1.9", "1.10"]), _as_declared(None, [True]), _as_declared("5", [1])
    ('1.10', 'true', '5')
    """
    texts = list(map(setting_text, values))
    if chosen is None:
        return texts[0]
    if chosen in texts:
        return chosen
    for text in texts:
        with contextlib.suppress(ValueError):
            if text.lower() == chosen or float(text) == float(chosen):
                return text
    return chosen
