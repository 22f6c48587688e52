"""The routine operations of a system file. Each of its tables adds methods to the deployment."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from typing import Final

from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.routine import maintenance, operation
from splitbrain.contracts.testbed import Links, Node, Program
from splitbrain.errors import Definite, Undetermined
from splitbrain.systems.toml.deployment import DeploymentWithLeader, TomlDeployment
from splitbrain.systems.toml.form import SystemForm

_EXCERPT_MAX: Final = 100


@contextlib.contextmanager
def _uncertain_failure() -> Iterator[None]:
    """A command that fails may still have changed the cluster, for example after a timeout."""
    try:
        yield
    except Definite as error:
        raise Undetermined(error.code, error.detail) from None


def _wrong_output(key: str, node: str, output: str, expected: str) -> Undetermined:
    return Undetermined(
        "wrong-output",
        f"the {key} command for {node} printed {output[:_EXCERPT_MAX]!r}. It must print {expected}",
    )


class _Transfers(TomlDeployment):
    async def transfer_leader(self, leader: str, to: str) -> None:
        with _uncertain_failure():
            await self._output_of("transfer.command", leader, second={"to": to}, subject=to)


class _Snapshots(TomlDeployment):
    async def _snapshot_probe(self, node: str) -> float:
        with _uncertain_failure():
            output = (await self._output_of("snapshot.probe", node)).strip()
        with contextlib.suppress(ValueError):
            return int(output)
        with contextlib.suppress(ValueError):
            if math.isfinite(float(output)):
                return float(output)
        raise _wrong_output("snapshot.probe", node, output, "one number")

    @maintenance(
        probe=_snapshot_probe,
        keeps_data=True,
        wording=FaultWording("snapshot", "{nodes} took a snapshot"),
    )
    async def snapshot(self, node: str) -> None:
        """Makes a node take a snapshot."""
        with _uncertain_failure():
            await self._output_of("snapshot.command", node)


class _Members(TomlDeployment):
    async def members(self, node: str) -> list[str]:
        """Understand every word, because a node that seems to have left loses its data."""
        with _uncertain_failure():
            output = await self._output_of("membership.list", node)
        members = []
        for word in output.replace(",", " ").split() or [""]:
            names = [
                each for each in self.spec.nodes if self._identifies(word.strip('"'), each)
            ]
            if len(names) != 1:
                expected = "only the name, number or address of each member"
                raise _wrong_output("membership.list", node, word, expected)
            members += names
        return members

    async def remove_node(self, node: str, via: str) -> None:
        with _uncertain_failure():
            await self._output_of("membership.remove", node, second={"via": via}, subject=node)

    async def add_node(self, node: str, via: str) -> None:
        with _uncertain_failure():
            await self._output_of("membership.add", node, second={"via": via}, subject=node)

    def joining_program(self, node: Node, links: Links) -> Program:
        others = [name for name in self.spec.nodes if name != node.name]
        running = [
            name for name in others if self.testbed.node(name).state().status == "running"
        ]
        role, second = self.system.form.membership.join, {"via": (running or others)[0]}
        program: Program = self.system.program_with(role, self.spec, node, links, second)
        return program


class _MembersThatStartFirst(_Members):
    @operation(start_first=True)
    async def add_node(self, node: str, via: str) -> None:
        await super().add_node(node, via)


def operations_of(form: SystemForm) -> dict[str, type[TomlDeployment]]:
    """Return the faults that a file's tables enable, each with the class that has its methods."""
    operations: dict[str, type[TomlDeployment]] = {}
    if form.transfer:
        operations["transfer"] = _Transfers
    if form.membership:
        starts_first = form.membership.start_first
        operations["change-members"] = _MembersThatStartFirst if starts_first else _Members
    if form.snapshot:
        operations["snapshot"] = _Snapshots
    return operations


def deployment_class(form: SystemForm) -> type[TomlDeployment]:
    """Return a class with only the methods for the file's commands, since support follows from them."""
    base = DeploymentWithLeader if form.leader else TomlDeployment
    bases = (*operations_of(form).values(), base)
    return type(base.__name__, bases, {"__module__": __name__})
