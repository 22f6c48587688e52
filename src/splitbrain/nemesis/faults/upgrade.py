"""The rolling upgrade fault."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Any, Final

from splitbrain.checkers.bands import IDLENESS
from splitbrain.contracts.binaries import LAUNCH_ID, BinariesOptions
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, HostError, NodeFailed, Undetermined
from splitbrain.nemesis.base import FaultContext, FaultInjector
from splitbrain.nemesis.ledger import Harm

_POLL_S: Final = 0.1
_QUERY_S: Final = 2.0
_START_S: Final = 30.0
"""How long an upgraded server may take to respond."""
_DISTURBED_T: Final = 2.0
"""The shorter wait, in election timeouts, while another fault may prevent a response."""

_EXECUTABLES: Final = r"""
for file in $(grep -lsF "$1" /proc/[0-9]*/environ); do
    process=${file%/environ}
    server=$(tr '\0' '\n' <"$file" | sed -n 's/^SPLITBRAIN_SERVER_PROGRAM=//p')
    if [ "$process/exe" -ef "$server" ] ||
        tr '\0' '\n' <"$process/cmdline" | head -n 3 | grep -qxF "$server"; then
        [ "${server%/*}" = "$2" ] && echo "new $server"
    fi
    echo "other $(readlink "$process/exe")"
done 2>/dev/null
"""
"""Lists what the processes with the variable $1 run. The server in the directory $2 is "new"."""


class Upgrade(FaultInjector):
    """Shuts down one node cleanly, and restarts it on the version in ``upgrade-binaries``.

    Each injection upgrades the next node, so other faults occur while the versions are mixed.
    Followers are upgraded before the leader. A node that is killed or paused waits for a later
    injection. An upgraded node keeps its version in later restarts, and nothing is downgraded. When
    all nodes are upgraded, further injections do nothing.

    To confirm that the fault took effect, splitbrain checks that the server reports another version
    than before. Otherwise, it checks that the kernel shows an executable from the new directory.
    """

    name = "upgrade"
    description = "Restarts one node at a time on the version in the option upgrade-binaries."
    legend = "node upgraded"
    wording = FaultWording("upgrade", "{nodes} {was} upgraded")
    one_shot = True
    harm = Harm.ENDING
    slowness = 3
    optional_parameters = ()
    recorded_parameters = ("upgraded", "from", "to")

    def __init__(self, context: FaultContext) -> None:
        super().__init__(context)
        self._lock = asyncio.Lock()
        self._upgraded: set[str] = set()
        self._old_version = ""

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if BinariesOptions.of(spec).upgrade_binaries:
            return None
        return (
            "needs a second version of the server. Add --option upgrade-binaries=DIRECTORY. "
            "See docs/reference/versions.md"
        )

    def draw(self, stream: Stream) -> Injection:
        return Injection(self.name, aimed=True)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Upgrade the targets in turn. Without targets, upgrade the next node."""
        for name in ("from", "to"):  # the results of an earlier run, in a replay
            injection.parameters.pop(name, None)
        injection.parameters["upgraded"] = []
        async with self._lock:
            if injection.targets:
                await self.resolve_targets(injection)
            else:
                injection.targets = await self._next_node()
            proofs = [await self._upgrade(injection, name) for name in injection.targets]
        nothing_left = Proof(
            target="all", masked=IDLENESS, observed="every node was already upgraded"
        )
        return proofs or [nothing_left]

    def include_new_member(self, name: str) -> None:
        """Start a joining node on the new version if the upgrade has begun.

        While the node was not a member, the cluster may have completed the upgrade. It would then
        reject the old version.
        """
        if self._upgraded and name not in self._upgraded:
            node: Any = self.run.testbed.node(name)
            node.select_upgrade()
            self._upgraded.add(name)

    async def _next_node(self) -> tuple[str, ...]:
        leaders = await self.run.running.primaries()
        remaining = [
            name
            for name, node in self.run.testbed.nodes.items()
            if name not in self._upgraded and node.state().status != "new"
        ]
        remaining.sort(key=lambda name: (name in leaders, self.down(name) is not None))
        return tuple(remaining[:1])

    async def _upgrade(self, injection: Injection, name: str) -> Proof:
        if name in self._upgraded:
            return Proof(target=name, masked=IDLENESS, observed=f"{name} was already upgraded")
        if not self._old_version and not self.down(name):
            self._old_version = await self._version(name)
        if self.down(name):
            return self.proof(name, None, "")
        node: Any = self.run.testbed.node(name)
        entry = self.record(injection, nodes=(name,))
        try:
            launch_id, directory = node.select_upgrade()
            self._upgraded.add(name)
            await node.stop()
        finally:
            self.ledger.mark_ended(entry)
        with contextlib.suppress(NodeFailed):  # the exit is reported as a crash
            await self.restart_if_free(name)
        if self.ledger.disturbance((name,), Harm.PAUSED):  # a pause began during the shutdown
            await node.pause()
        elif node.state().status == "running":
            await self.ledger.heal_resumed(name)
        version = await self._await_version(name)
        if version and self._old_version and version != self._old_version:
            observed = f"the server reported {self._old_version}, and now reports {version}"
            proof = Proof(target=name, effective=True, observed=observed)
        else:
            proof = await self._proof_by_kernel(name, launch_id, directory)
        if proof.effective is not False:
            self._note(injection, name, version if proof.effective else "", directory)
        return proof

    def _note(self, injection: Injection, name: str, version: str, directory: str) -> None:
        """Record the versions, which the verdict and the report show."""
        parameters = injection.parameters
        parameters["upgraded"].append(name)
        if self._old_version:
            parameters["from"] = self._old_version
        if version or "to" not in parameters:
            parameters["to"] = version if version not in ("", self._old_version) else directory

    async def _version(self, name: str) -> str:
        """Return the version that the node's server reports, or "" if it reports none."""
        return await self._query(name) or ""

    async def _query(self, name: str) -> str | None:
        """Like ``_version``, but return None if the server does not respond."""
        try:
            async with asyncio.timeout(_QUERY_S):
                version = await self.run.running.version_on(name)
        except (OSError, Definite, Undetermined):
            return None
        return None if not version and self._old_version else version

    async def _await_version(self, name: str) -> str:
        """Wait until the server responds, so that the next node is not restarted too early."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        while not self.down(name):
            if (version := await self._query(name)) is not None:
                return version
            is_disturbed = bool(self.ledger.active_entries())
            limit_s = _DISTURBED_T * self.run.election_s if is_disturbed else _START_S
            if loop.time() - began_s > limit_s:
                break
            await asyncio.sleep(_POLL_S)
        return ""

    async def _proof_by_kernel(self, name: str, launch_id: str, directory: str) -> Proof:
        output = b""
        if not self.down(name):
            argv = ("sh", "-c", _EXECUTABLES, "sh", f"{LAUNCH_ID}={launch_id}", directory)
            with contextlib.suppress(HostError, TimeoutError):
                output = (await self.run.testbed.node(name).exec(argv)).out
        lines = [line.partition(" ") for line in output.decode(errors="replace").splitlines()]
        if new := [path for kind, _, path in lines if kind == "new"]:
            return Proof(target=name, effective=True, observed=f"the node runs {new[0]}")
        others = ", ".join(sorted({path for _, _, path in lines if path}))
        if faults := self.ledger.active_entries():
            cause = self.down(name) or faults[-1].fault
            observed = f"the server did not report a new version during the {cause} fault"
            return Proof(target=name, masked=cause, observed=observed)
        observed = f"the server reported no new version, and did not run from {directory}"
        return self.proof(name, False, observed + (others and f" (the node runs {others})"))


NEMESES = {"upgrade": Upgrade}
OPTIONS = BinariesOptions.declarations()
