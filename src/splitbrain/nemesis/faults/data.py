"""Data corruption: a flipped bit, a truncated file, or a block that has lost its last write.

The node is killed, one of its data files is corrupted, and the node is restarted. Most databases
fail to start after a bit flip, which is expected and is not reported as a crash. A truncated log,
however, looks like a torn last write. A node that has lost acknowledged entries must not vote, or a
majority could form that is missing a committed entry.

If the system's fault model includes these faults, the corrupted node is therefore partitioned from
the others until its original data is restored. Otherwise it rejoins the cluster with the corrupted
data.

The parameter ``where`` is the position of the corruption, as a fraction of the file's size (or of
its written part, if it was preallocated). For ``stale-block``, it selects one of the blocks that
have changed. The parameter ``alone`` controls whether the node is partitioned.
"""

from __future__ import annotations

import asyncio
import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import ClassVar

import msgspec

from splitbrain.checkers.bands import IDLENESS
from splitbrain.checkers.runs.node_crash import lines_since_start
from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import ListsData, provides
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Stream
from splitbrain.errors import HostError, NodeFailed, Unsupported
from splitbrain.nemesis.base import FaultInjector, gather_in_order
from splitbrain.nemesis.data_commands import list_command, shares_files
from splitbrain.nemesis.faults.links import links_of
from splitbrain.nemesis.ledger import Harm

_SETTLE_T = 1.0
_POLLS = 10
"""How many election timeouts a node gets to detect the corruption, and how often to poll it."""
_AGE_T = 1.0
"""The age of a stale block, in election timeouts."""
_LOG_LINES = 40
_PAGE = 4096
_NAMES_MAX = 5


class _Damage(msgspec.Struct, frozen=True):
    """One corrupted file, with its contents before and after.

    Attributes:
        position: the offset of the first byte that differs or is missing.
    """

    node: str
    path: str
    original: bytes
    damaged: bytes
    position: int

    def repair(self, content: bytes) -> bytes | None:
        """Undo the corruption in ``content``, or return None if the node has overwritten it.

        >>> damage = _Damage("n1", "log", b"a=1", b"a=5", 2)
        >>> damage.repair(b"a=5 b=2"), damage.repair(b"a=6"), damage.repair(b"")
        (b'a=1 b=2', None, None)
        >>> cut = _Damage("n1", "log", b"a=1 b=2", b"a=1", 3)
        >>> cut.repair(b"a=1"), cut.repair(b"a=1 c=3")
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
    """Restarts nodes on corrupted data. The stop restores the data and restarts them again."""

    harm = Harm.FAILING
    optional_parameters = ("where", "alone")

    _positions: ClassVar[tuple[float, float]]
    """The range of relative positions at which a random fault corrupts the file."""

    def _damaged(self, content: bytes, position: int) -> bytes:
        raise NotImplementedError

    def _corrupt(self, content: bytes, earlier: bytes, where: float) -> tuple[bytes, int]:
        """Return the corrupted contents of a file, and the position of the corruption."""
        position = max(0, min(int(where * _written_size(content)), len(content) - 1))
        return self._damaged(content, position), position

    async def _earlier_versions(self, name: str) -> Mapping[str, bytes] | None:
        """Return the earlier contents of a node's data files, if the fault needs them."""
        return None

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if not system.server.data_files:
            return (
                f"needs to know which files hold a node's data, but {spec.system} does not "
                "list any. Add them to the system's class, as in "
                "server = Server(data_files=('my.log',))"
            )
        for file in system.server.data_files:
            if ".." in file.split("/"):
                return (
                    "only corrupts files inside a node's data directory, but the data_files "
                    f"of {spec.system} include {file!r}, which may be outside it"
                )
        return None

    def draw(self, stream: Stream) -> Injection:
        """Draw at most a minority of the nodes, and a random position in the file."""
        position = round(stream.uniform(*self._positions), 3)
        target = stream.choice(("leader", "one", "minority"))
        return Injection(
            self.name, (target,), {"where": position, "alone": self.kind in self.run.limits}
        )

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Kill each target, corrupt its data, restart it, and check whether it stays up."""
        names = await self.resolve_targets(injection, record_leader=True)
        versions = await gather_in_order([self._earlier_versions(name) for name in names])
        earlier = dict(zip(names, versions, strict=True))
        proofs = {name: proof for name in names if (proof := self.proof(name, None, "")).masked}
        damaged_nodes = tuple(name for name in names if name not in proofs)
        isolate = bool(injection.parameters.get("alone", self.kind in self.run.limits))
        injection.parameters["alone"] = isolate
        damages: list[_Damage] = []
        repair = partial(self._repair, injection.id, isolate, damages)
        self.record(injection, nodes=damaged_nodes, undo=repair)
        if isolate and damaged_nodes:
            id_ = _isolation_id(injection.id)
            links = tuple(links_of(damaged_nodes, self.run.spec.nodes))
            self.ledger.record_start(id_, "partition", Harm.LINKS, links=links)
            await self.run.testbed.net.cut(id_, links)
        for proof in await gather_in_order(
            [self._damage(name, injection, earlier[name], damages) for name in damaged_nodes]
        ):
            proofs[proof.target] = proof
        return [proofs[name] for name in names]

    # --- damage -----------------------------------------------------------------------------------

    async def _damage(
        self,
        name: str,
        injection: Injection,
        earlier: Mapping[str, bytes] | None,
        damages: list[_Damage],
    ) -> Proof:
        node = self.run.testbed.node(name)
        files = await self._files(name)
        await node.kill()
        contents = await self._data_files(name, files)
        candidates = [
            (path, content)
            for path, content in contents.items()
            if earlier is None or _changed_blocks(content, earlier.get(path, b""))
        ]
        if not candidates:
            await node.restart()
            reason = "no data file has changed" if contents else self._no_file_reason(files)
            return Proof(target=name, masked=IDLENESS, observed=reason)
        path, original = self.run.random.stream("damage", injection.id, name).choice(candidates)
        where = float(injection.parameters.get("where", 0.4))
        damaged, position = self._corrupt(original, (earlier or {}).get(path, b""), where)
        damages.append(_Damage(name, path, original, damaged, position))
        await node.put(path, damaged)
        content = await node.get(path)
        outcome = await self._restart(name)
        file_name = path.rpartition("/")[2]
        if content == original:
            return Proof(
                target=name,
                effective=False,
                observed=f"{file_name} is unchanged; the node {outcome}",
            )
        verb = "differs" if len(content) == len(original) else "ends"
        difference = f"{verb} at byte {position}"
        observed = f"{file_name} ({len(original)} bytes) {difference}; the node {outcome}"
        return Proof(target=name, effective=True, observed=observed)

    async def _files(self, name: str) -> tuple[str, ...]:
        """List the files in the node's data directory, if that is possible on this substrate.

        Files behind a link or a mount point are left out, because they may be the user's.
        """
        node = self.run.testbed.node(name)
        if not node.data_dir:
            return ()
        if provides(node, ListsData):
            return tuple(node.data_files())
        try:
            result = await node.exec(list_command(self.run.spec, node))
        except (Unsupported, HostError, TimeoutError):
            return ()
        folder = f"{node.data_dir}/"
        return tuple(
            sorted(path.removeprefix(folder) for path in result.out.decode().splitlines())
        )

    async def _data_files(self, name: str, files: Sequence[str]) -> dict[str, bytes]:
        """Return the contents of the node's non-empty data files, by path."""
        node = self.run.testbed.node(name)
        folder = f"{node.data_dir}/" if node.data_dir else ""
        contents = {}
        for file in _expand_patterns(self.run.data_files, files):
            if shares_files(self.run.spec) and posixpath.normpath(file) not in files:
                continue
            try:
                content = await node.get(folder + file)
            except (FileNotFoundError, HostError):
                continue  # not every node has every file
            if content:
                contents[folder + file] = content
        return contents

    def _no_file_reason(self, files: Sequence[str]) -> str:
        if not files:
            return "the node has not written any data yet"
        ellipsis = ", ..." if len(files) > _NAMES_MAX else ""
        return (
            f"no file matches data_files ({', '.join(self.run.data_files)}); the node has "
            f"{', '.join(files[:_NAMES_MAX])}{ellipsis}"
        )

    async def _restart(self, name: str) -> str:
        node = self.run.testbed.node(name)
        try:
            await node.restart()
            for _ in range(_POLLS):
                if node.state().status != "running":
                    break
                await asyncio.sleep(_SETTLE_T * self.run.election_s / _POLLS)
        except NodeFailed:
            pass  # the log is read below
        if node.state().status == "running":
            return "kept running"
        tail = lines_since_start(await node.log_tail(_LOG_LINES))
        log = [line for line in tail if line.strip()]
        return f"exited: {log[-1].strip()[:300]}" if log else "exited"

    # --- repair -----------------------------------------------------------------------------------

    async def _repair(self, id_: str, isolated: bool, damages: list[_Damage]) -> None:
        """Undo the corruption, unless the node has since written to the corrupted page.

        If the node was partitioned, its writes are discarded, because no other node has seen them.
        """
        for damage in damages:
            node = self.run.testbed.node(damage.node)
            if not isolated and damage.repair(await self._read(damage)) is None:
                continue
            await node.kill()
            repaired_content = (
                damage.original if isolated else damage.repair(await self._read(damage))
            )
            if repaired_content is not None:
                await node.put(damage.path, repaired_content)
        if isolated:
            await self.run.testbed.net.heal(_isolation_id(id_))
            await self.ledger.end("partition", _isolation_id(id_))
        for damage in damages:
            await self.restart_if_free(damage.node)

    async def _read(self, damage: _Damage) -> bytes:
        """Return the current contents of the file, or empty bytes if it does not exist."""
        try:
            return await self.run.testbed.node(damage.node).get(damage.path)
        except (FileNotFoundError, HostError):
            return b""


class BitFlip(_DataFault):
    """Kills each target node, flips one bit in one of its data files, and restarts the node.

    To confirm that the fault took effect, splitbrain reads the file back and checks that it has
    changed. If the system claims to tolerate this fault, splitbrain also partitions the node from
    the other nodes until the data is restored. This stops a node that has lost acknowledged writes
    from voting in an election.

    When the fault ends, splitbrain restores the original data and restarts the node. The repair is
    skipped if the node stayed connected to the cluster and has already overwritten the corrupted
    part of the file.
    """

    name = "bit-flip"
    description = "Flips one bit in a node's data file and restarts the node."
    legend = "bit flipped in a data file"
    wording = FaultWording("bit flip", "{nodes} {was} restarted with a flipped bit on disk")
    kind = Fault.BIT_FLIP

    _positions = (0.02, 0.5)  # in older data

    def _damaged(self, content: bytes, position: int) -> bytes:
        flipped = content[position] ^ 1 << position % 8
        return content[:position] + bytes([flipped]) + content[position + 1 :]


class Truncate(_DataFault):
    """Kills each target node, truncates one of its data files, and restarts the node.

    To confirm that the fault took effect, splitbrain reads the file back and checks that it is
    shorter than before. If the system claims to tolerate this fault, splitbrain also partitions the
    node from the other nodes until the data is restored. This stops a node that has lost
    acknowledged writes from voting in an election.

    When the fault ends, splitbrain restores the original file and restarts the node. The repair is
    skipped if the node stayed connected to the cluster and wrote to the truncated file, because
    other nodes may depend on those writes.
    """

    name = "truncate"
    description = "Truncates one of a node's data files and restarts the node."
    legend = "data file truncated"
    wording = FaultWording("truncated file", "{nodes} {was} restarted with truncated data")
    kind = Fault.TRUNCATE

    _positions = (0.3, 0.95)

    def _damaged(self, content: bytes, position: int) -> bytes:
        return content[:position]


class StaleBlock(_DataFault):
    """Kills each target node, restores an earlier version of one block of its data, and restarts it.

    This simulates a disk that acknowledges a write but never performs it. splitbrain copies the
    node's data files, lets the node run for one election timeout, and then reverts one 4096-byte
    block that has changed. Bytes that were appended in the meantime become zeros, and the file
    keeps its length. Unlike a flipped bit, a stale block can have a correct checksum.

    To confirm that the fault took effect, splitbrain reads the file back and checks that it has
    changed. If the system claims to tolerate this fault, splitbrain also partitions the node from
    the other nodes until the data is restored.

    When the fault ends, splitbrain restores the current version of the block and restarts the node.
    The repair is skipped if the node stayed connected to the cluster and has overwritten the block.
    """

    name = "stale-block"
    description = (
        "Restores an earlier version of one block of a node's data, and restarts the node."
    )
    legend = "stale block in a data file"
    wording = FaultWording(
        "stale block", "{nodes} {was} restarted with an earlier version of a block on disk"
    )
    kind = Fault.STALE_BLOCK

    _positions = (0.0, 1.0)

    async def _earlier_versions(self, name: str) -> Mapping[str, bytes]:
        contents = await self._data_files(name, await self._files(name))
        await asyncio.sleep(_AGE_T * self.run.election_s)
        return contents

    def _corrupt(self, content: bytes, earlier: bytes, where: float) -> tuple[bytes, int]:
        starts = _changed_blocks(content, earlier)
        start = starts[max(0, min(int(where * len(starts)), len(starts) - 1))]
        end = min(start + _PAGE, len(content))
        damaged = content[:start] + earlier[start:end].ljust(end - start, b"\0") + content[end:]
        return damaged, next(i for i in range(start, end) if damaged[i] != content[i])


def _changed_blocks(content: bytes, earlier: bytes) -> list[int]:
    """Return the offsets of the blocks that differ from an earlier version, padded with zeros.

    >>> _changed_blocks(b"a" * 4096 + b"b" * 4096 + b"c" + bytes(9000), b"a" * 5000)
    [4096, 8192]
    """
    earlier = earlier[: len(content)].ljust(len(content), b"\0")
    starts = range(0, len(content), _PAGE)
    return [i for i in starts if content[i : i + _PAGE] != earlier[i : i + _PAGE]]


def _isolation_id(id_: str) -> str:
    """Return the id of the partition that isolates the corrupted node."""
    return f"{id_}-alone"


def _written_size(content: bytes) -> int:
    r"""Return the size of a file, excluding trailing zeros if it was preallocated.

    >>> _written_size(b"log" + bytes(9000)), _written_size(b"0 and 0\0\0")
    (3, 9)
    """
    size = len(content.rstrip(b"\0"))
    return size if size and len(content) - size >= _PAGE else len(content)


def _expand_patterns(names: Sequence[str], existing_files: Sequence[str]) -> Iterator[str]:
    """Yield the names, expanding each glob pattern against ``existing_files``.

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


NEMESES = {fault.name: fault for fault in (BitFlip, Truncate, StaleBlock)}
