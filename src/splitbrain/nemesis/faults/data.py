"""Damaged data: a flipped bit, or a truncated file.

A node is killed, a file with its data is damaged, and the node is restarted.  Most databases refuse to
start on a flipped bit; that is expected, and not reported as a crash.  But a truncated log looks like
one with a torn last write.  A node that has lost acknowledged entries must not vote, or there may be a
majority without a committed entry.

So if the system's fault model includes these faults, the damaged node is *alone*: isolated from the
others until its original data are restored.  Otherwise it takes part as it is.

Parameters: where, the position of the damage as a share of the file, or of what was written to it if
it was allocated in advance; alone.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Sequence
from functools import partial
from typing import ClassVar

import msgspec

from splitbrain.checkers.bands import IDLENESS
from splitbrain.checkers.node_crash import lines_since_start
from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System
from splitbrain.env.random import Stream
from splitbrain.errors import HostError, NodeFailed, Unsupported
from splitbrain.nemesis.base import FaultInjector, gather_in_order
from splitbrain.nemesis.faults.links import links_of
from splitbrain.nemesis.ledger import Harm

_SETTLE_T = 1.0
_POLLS = 10
"""How many election timeouts a node has to notice the damage, and how often it is checked."""
_LOG_LINES = 40
_PAGE = 4096
_NAMES_MAX = 5


class _Damage(msgspec.Struct, frozen=True):
    """One damaged file, with its content before and after.

    Attributes:
        position: of the first byte that differs or is missing.
    """

    node: str
    path: str
    original: bytes
    damaged: bytes
    position: int

    def mend(self, content: bytes) -> bytes | None:
        """The file's current content with the damage undone; None if the node has written there.

        >>> damage = _Damage("n1", "log", b"a=1", b"a=5", 2)
        >>> damage.mend(b"a=5 b=2"), damage.mend(b"a=6"), damage.mend(b"")
        (b'a=1 b=2', None, None)
        >>> cut = _Damage("n1", "log", b"a=1 b=2", b"a=1", 3)
        >>> cut.mend(b"a=1"), cut.mend(b"a=1 c=3")
        (b'a=1 b=2', None)
        """
        if len(self.damaged) < len(self.original):
            return self.original if content == self.damaged else None
        start = self.position // _PAGE * _PAGE
        end = min(start + _PAGE, len(self.damaged))
        if content[start:end] != self.damaged[start:end]:
            return None
        return content[:start] + self.original[start:end] + content[end:]


class _DataFault(FaultInjector):
    """The stop restores the data and starts the node."""

    harm = Harm.FAILING

    _positions: ClassVar[tuple[float, float]]
    """The part of the file in which a random fault does its damage."""

    def _damaged(self, content: bytes, position: int) -> bytes:
        raise NotImplementedError

    @classmethod
    def missing(cls, spec: TestSpec, system: System) -> str | None:
        if not system.data_files:
            return (
                f"needs the names of the files with a node's data, which {spec.system} does not give; "
                'name them in its class: data_files = ("my.log",)'
            )
        for file in system.data_files:
            if ".." in file.split("/"):
                return (
                    f"damages files in a node's data directory, but data_files of {spec.system} names "
                    f"{file!r}, which may be outside it"
                )
        return None

    def draw(self, stream: Stream) -> Injection:
        """At most a minority, and a random position in the file."""
        position = round(stream.uniform(*self._positions), 3)
        target = stream.choice(("leader", "one", "minority"))
        return Injection(
            self.name, (target,), {"where": position, "alone": self.kind in self.world.limits}
        )

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Kill the node, damage its data, restart it, and check whether it runs."""
        names = await self.resolve_targets(injection, record_leader=True)
        proofs = {name: proof for name in names if (proof := self.proof(name, None, "")).masked}
        damaged_nodes = tuple(name for name in names if name not in proofs)
        isolate = bool(injection.parameters.get("alone", self.kind in self.world.limits))
        injection.parameters["alone"] = isolate
        damages: list[_Damage] = []
        repair = partial(self._repair, injection.id, isolate, damages)
        self.record(injection, nodes=damaged_nodes, undo=repair)
        if isolate and damaged_nodes:
            id_ = _isolation_id(injection.id)
            links = tuple(links_of(damaged_nodes, self.world.spec.nodes))
            self.ledger.record_start(id_, "partition", Harm.LINKS, links=links)
            await self.world.testbed.net.cut(id_, links)
        for proof in await gather_in_order(
            [self._damage(name, injection, damages) for name in damaged_nodes]
        ):
            proofs[proof.target] = proof
        return [proofs[name] for name in names]

    # --- damage -----------------------------------------------------------------------------------

    async def _damage(self, name: str, injection: Injection, damages: list[_Damage]) -> Proof:
        node = self.world.testbed.node(name)
        files = await self._files(name)
        await node.kill()
        file = await self._choose_file(name, injection, files)
        if file is None:
            await node.restart()
            return Proof(target=name, masked=IDLENESS, observed=self._no_file_reason(files))
        path, original = file
        position = int(float(injection.parameters.get("where", 0.4)) * _written_size(original))
        position = max(0, min(position, len(original) - 1))
        damaged = self._damaged(original, position)
        damages.append(_Damage(name, path, original, damaged, position))
        await node.put(path, damaged)
        content = await node.get(path)
        outcome = await self._restart(name)
        file_name = path.rpartition("/")[2]
        if content == original:
            return Proof(
                target=name, effective=False, observed=f"{file_name} is whole; it {outcome}"
            )
        verb = "differs" if len(content) == len(original) else "ends"
        difference = f"{verb} at byte {position}"
        observed = f"{file_name} of {len(original)} bytes {difference}; the node {outcome}"
        return Proof(target=name, effective=True, observed=observed)

    async def _files(self, name: str) -> tuple[str, ...]:
        """The files in the node's data directory; empty if no command can be run there.

        Links are not followed, so no file outside the directory is listed.
        """
        node = self.world.testbed.node(name)
        if not node.data_dir:
            return ()
        find = ("find", node.data_dir, "-type", "f", "-size", "+0")
        try:
            result = await node.exec(find)
        except (Unsupported, HostError, TimeoutError):
            return ()
        folder = f"{node.data_dir}/"
        return tuple(
            sorted(path.removeprefix(folder) for path in result.out.decode().splitlines())
        )

    async def _choose_file(
        self, name: str, injection: Injection, files: Sequence[str]
    ) -> tuple[str, bytes] | None:
        """A random file with the node's data, and its content."""
        node = self.world.testbed.node(name)
        folder = f"{node.data_dir}/" if node.data_dir else ""
        candidates: list[tuple[str, bytes]] = []
        for file in _expand_patterns(self.world.data_files, files):
            try:
                content = await node.get(folder + file)
            except (FileNotFoundError, HostError):
                continue  # not every node has every file
            if content:
                candidates.append((folder + file, content))
        stream = self.world.random.stream("damage", injection.id, name)
        return stream.choice(candidates) if candidates else None

    def _no_file_reason(self, files: Sequence[str]) -> str:
        if not files:
            return "it has written nothing yet"
        ellipsis = ", ..." if len(files) > _NAMES_MAX else ""
        return (
            f"data_files: nothing that it has written matches {', '.join(self.world.data_files)}; "
            f"it has {', '.join(files[:_NAMES_MAX])}{ellipsis}"
        )

    async def _restart(self, name: str) -> str:
        node = self.world.testbed.node(name)
        try:
            await node.restart()
            for _ in range(_POLLS):
                if node.state().status != "running":
                    break
                await asyncio.sleep(_SETTLE_T * self.world.election_s / _POLLS)
        except NodeFailed:
            pass  # its log is read below
        if node.state().status == "running":
            return "runs on it"
        tail = lines_since_start(await node.log_tail(_LOG_LINES))
        log = [line for line in tail if line.strip()]
        return f"ended: {log[-1].strip()[:300]}" if log else "ended"

    # --- repair -----------------------------------------------------------------------------------

    async def _repair(self, id_: str, isolated: bool, damages: list[_Damage]) -> None:
        """Undo the damage, unless the node has written to the damaged page since.

        If the node was isolated, its writes are discarded, because no other node has seen them.
        """
        for damage in damages:
            node = self.world.testbed.node(damage.node)
            if not isolated and damage.mend(await self._read(damage)) is None:
                continue
            await node.kill()
            repaired_content = (
                damage.original if isolated else damage.mend(await self._read(damage))
            )
            if repaired_content is not None:
                await node.put(damage.path, repaired_content)
        if isolated:
            await self.world.testbed.net.heal(_isolation_id(id_))
            await self.ledger.end("partition", _isolation_id(id_))
        for damage in damages:
            await self.restart_if_free(damage.node)

    async def _read(self, damage: _Damage) -> bytes:
        """The current content of the file; empty if there is none."""
        try:
            return await self.world.testbed.node(damage.node).get(damage.path)
        except (FileNotFoundError, HostError):
            return b""


class BitFlip(_DataFault):
    name = "bit-flip"
    description = "a node is restarted on data with a flipped bit"
    legend = "data with a flipped bit"
    kind = Fault.BIT_FLIP

    _positions = (0.02, 0.5)  # in old data

    def _damaged(self, content: bytes, position: int) -> bytes:
        flipped = content[position] ^ 1 << position % 8
        return content[:position] + bytes([flipped]) + content[position + 1 :]


class Truncate(_DataFault):
    name = "truncate"
    description = "a node is restarted on a truncated data file"
    legend = "data truncated"
    kind = Fault.TRUNCATE

    _positions = (0.3, 0.95)

    def _damaged(self, content: bytes, position: int) -> bytes:
        return content[:position]


def _isolation_id(id_: str) -> str:
    """The id of the partition that isolates the damaged node."""
    return f"{id_}-alone"


def _written_size(content: bytes) -> int:
    r"""The size of a file without the zeros at its end, if it was allocated in advance.

    >>> _written_size(b"log" + bytes(9000)), _written_size(b"0 and 0\0\0")
    (3, 9)
    """
    size = len(content.rstrip(b"\0"))
    return size if size and len(content) - size >= _PAGE else len(content)


def _expand_patterns(names: Sequence[str], existing_files: Sequence[str]) -> Iterator[str]:
    """The names, with each pattern replaced by the ``existing_files`` that match it.

    >>> files = ["a.log", "b/c.log", "b/d/e.log", "b/f"]
    >>> names = ("x.log", "*.log", "**/*.log", "b/**", "b/?")
    >>> [list(_expand_patterns([name], files)) for name in names]
    [['x.log'], ['a.log'], ['a.log', 'b/c.log', 'b/d/e.log'], ['b/c.log', 'b/d/e.log', 'b/f'], ['b/f']]
    """
    files: dict[str, None] = {}
    for name in names:
        if "*" not in name and "?" not in name:
            files[name] = None
            continue
        pattern = re.escape(name).replace(r"\*\*/", "(?:.*/)?").replace(r"\*\*", ".*")
        pattern = pattern.replace(r"\*", "[^/]*").replace(r"\?", "[^/]")
        files |= dict.fromkeys(file for file in existing_files if re.fullmatch(pattern, file))
    yield from files


NEMESES = {fault.name: fault for fault in (BitFlip, Truncate)}
