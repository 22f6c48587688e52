"""The ``etcd`` system."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Mapping, Sequence
from email.utils import parsedate_to_datetime
from typing import Final

import msgspec

from splitbrain.contracts.fault import DISK_FAULTS, Fault, Limit
from splitbrain.contracts.routine import maintenance, operation
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.test import RunContext
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.contracts.variation import OnlyIf, Preset, Values
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.substrates.addresses import split_address
from splitbrain.systems.endpoints import has_endpoints
from splitbrain.systems.etcd.config import for_version, logged_settings
from splitbrain.systems.etcd.settings import (
    PEER,
    EtcdOptions,
    bug_behind,
    peer_url,
    reject_unused_options,
)
from splitbrain.systems.etcd.upgrade import reject_impossible_upgrade
from splitbrain.systems.etcd.watch_bugs import watch_bugs_behind
from splitbrain.systems.existing_system import (
    DatabaseSystem,
    may_have_failed,
    reads_own_node,
    reject_faults,
    reject_read_from,
)
from splitbrain.systems.program import fault_names
from splitbrain.systems.read_back import Setting
from splitbrain.systems.sessions import encoded
from splitbrain.workloads.lock import LockOptions

_SETTINGS: Final = "etcd.yaml"
_STALE_READ_KINDS: Final = frozenset({"stale-read", "lost-write", "not-linearizable"})
_PROGRESS_INTERVAL_NS: Final = 100_000_000
_SNAPSHOT_SETTINGS: Final = ("snapshot-count", "snapshot-catchup-entries")
_MAX_TXN_OPS: Final = 4096
"""Raises etcd's default limit of 128, because a commit compares every key that was read."""
_STARTUP_LINES: Final = 1000
_HEARTBEATS_PER_ELECTION: Final = 10


def _watches(spec: TestSpec) -> bool:
    return spec.vocabulary == "watch"


def _typed(name: str, text: str) -> object:
    """Convert the value of a setting to the type that etcd's config file requires."""
    if name == "auto-compaction-retention":
        return text
    return int(text) if text.isdecimal() else {"true": True, "false": False}.get(text, text)


class Etcd(DatabaseSystem):
    """An etcd cluster that splitbrain starts, or an existing one (--endpoints)."""

    name = "etcd"
    vocabularies = frozenset({"kv", "txn", "lock", "watch"})
    retried_vocabularies = frozenset({"kv"})
    isolation = ("serializable",)
    ports = (PEER,)
    same_addresses = True
    needs: Mapping[str, str] = {"etcd": "etcd-server"}
    data_files = ("member/wal/*.wal", "member/snap/db")
    bound = True
    fault_model: Mapping[Fault, Limit] = {
        **DatabaseSystem.fault_model,
        **dict.fromkeys((Fault.POWER, *DISK_FAULTS), Limit()),
    }
    also_withstands = (
        "clock",
        "change-members",
        "transfer",
        "compact",
        "defragment",
        "upgrade",
    )
    hunt_options: Mapping[str, Values] = {
        "snapshot-entries": (1, 5, 20, 200),
        "compaction-batch-limit": (1, 10),
    }
    hunt_client_options: Mapping[str, Values] = {
        "watch-progress": OnlyIf(_watches, "none", "requested"),
        "watch-copies": OnlyIf(_watches, 5, 50),
    }
    # etcd ignores the settings that its version does not have.
    hunt_presets: Mapping[str, Preset] = {
        "always": {"etcd.election-timeout": 500},
        "snapshots": {"snapshot-entries": 20},
    }
    hunt_settings: Mapping[str, Values] = {
        "election-timeout": (200, 300, 500),  # milliseconds
        "pre-vote": (True, False),  # the default changed in 3.5
        "initial-election-tick-advance": (False,),
        "backend-batch-limit": (1, 10),
        "backend-batch-interval": (1_000_000, 5_000_000_000),  # nanoseconds
        "auto-compaction-retention": ("1s", "3s"),
    }

    def election_timeout_s(self, spec: TestSpec) -> float:
        return (
            self._milliseconds(spec, "election-timeout", round(1000 * self.election_s)) / 1000
        )

    def level(self, spec: TestSpec) -> str:
        """Return the guarantee of watches or transactions. Stale reads weaken the latter."""
        if spec.vocabulary == "watch":
            return "atomic"
        return "serializable" if reads_own_node(spec) else "strong-serializable"

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Explain an anomaly by the test's options, or by a known bug of the etcd version."""
        if kind == "two-holders" and LockOptions.of(spec).locks != "transactions":
            lease_s = EtcdOptions.of(spec).lease_s
            return (
                f"an etcd lock is released when its lease expires ({lease_s} s after the "
                "last keep-alive), and a partitioned or paused client does not notice"
            )
        if EtcdOptions.of(spec).unsafe_no_fsync and may_have_failed(spec, "power"):
            return "with unsafe-no-fsync, etcd acknowledges writes before they reach the disk"
        if settings and (bugs := watch_bugs_behind(spec, kind, settings["version"])):
            return bugs
        if kind == "version-order" and spec.vocabulary == "kv":
            kind = (
                "stale-read"  # if values repeat, only the revision shows that a read is stale
            )
        if kind not in _STALE_READ_KINDS and not kind.endswith(("-realtime", "-process")):
            return ""
        if reads_own_node(spec):
            return (
                "read-from=eventual uses etcd's serializable reads, which a member serves "
                "from its local state without contacting the leader"
            )
        return bug_behind(spec, settings["version"]) if settings else ""

    def validate(self, spec: TestSpec) -> None:
        """Reject an invalid test before anything is started.

        Raises:
            RequestError: an address is invalid or contains a password, or the value of read-from is
                not supported.
            NotInstalled: etcd is missing.
            Unsupported: a requested fault cannot be injected.
        """
        from splitbrain.systems.etcd.cluster import access_of, members_of

        reject_read_from(spec, "etcd")
        reject_unused_options(self._for_builtins(spec))
        self._reject_unused_settings(spec)
        self.election_timeout_s(spec)
        members = members_of(spec)
        for member in members:
            access_of(member, self.op_timeout_s(spec))
        if members:
            reject_faults(spec)
        else:
            super().validate(spec)
            reject_impossible_upgrade(self._for_builtins(spec))

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """Return the node's command. A restarted member rejoins its cluster from its data."""
        if PEER not in node.ports:  # an existing container, which runs its own command
            return Program(name=self.name)
        client_url = f"http://{node.address}"
        peer_addresses = links.at(PEER) if links else {}
        peers = {name: f"http://{address}" for name, address in peer_addresses.items()}
        peers[node.name] = peer_url(node)
        settings: dict[str, object] = {
            "name": node.name,
            "data-dir": node.data_dir,
            "listen-client-urls": client_url,
            "advertise-client-urls": client_url,
            "listen-peer-urls": peer_url(node),
            "initial-advertise-peer-urls": peer_url(node),
            "initial-cluster": ",".join(f"{name}={url}" for name, url in peers.items()),
            "max-txn-ops": _MAX_TXN_OPS,
        }
        settings |= for_version(self._for_builtins(spec), self._server_tuning(spec))
        # A config file makes etcd ignore environment variables meant for the user's own cluster.
        return Program(
            name=self.name,
            argv=("etcd", "--config-file", f"{node.config_dir}/{_SETTINGS}"),
            files={_SETTINGS: encoded(settings)},
        )

    def _server_tuning(self, spec: TestSpec) -> dict[str, object]:
        """Return the settings that follow from the test's options, by their current names."""
        settings = {name: _typed(name, text) for name, text in self.settings_for(spec).items()}
        if isinstance(election_ms := settings.get("election-timeout"), int):
            settings["heartbeat-interval"] = election_ms // _HEARTBEATS_PER_ELECTION
        if "auto-compaction-retention" in settings:
            settings["auto-compaction-mode"] = "periodic"
        options = EtcdOptions.of(spec)
        if options.unsafe_no_fsync:
            settings["unsafe-no-fsync"] = True
        if options.snapshot_entries:
            settings |= dict.fromkeys(_SNAPSHOT_SETTINGS, options.snapshot_entries)
        if options.compaction_batch_limit:
            settings["compaction-batch-limit"] = options.compaction_batch_limit
        if spec.vocabulary == "watch":  # the default is 10 minutes
            settings["watch-progress-notify-interval"] = _PROGRESS_INTERVAL_NS
        if "change-members" in fault_names(spec):
            # By default, etcd rejects changes until 5 s after a partition, to stay available.
            settings["strict-reconfig-check"] = False
        return settings

    async def _read_back_settings(
        self, spec: TestSpec, testbed: Testbed, node: str
    ) -> Sequence[Setting]:
        log = await testbed.node(node).log_tail(_STARTUP_LINES)
        return logged_settings(self._server_tuning(spec), log)

    async def server_time(self, address: str) -> int | None:
        """Return the ``Date`` header of an HTTP response."""
        reader, writer = await asyncio.open_connection(*split_address(address))
        writer.write(b"GET /version HTTP/1.0\r\n\r\n")
        try:
            date = re.search(rb"\nDate: (.*)\r", await reader.read())
        finally:
            writer.close()
        return int(parsedate_to_datetime(date[1].decode()).timestamp()) if date else None

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        from splitbrain.systems.etcd.cluster import Cluster, Started, start_first_member

        if has_endpoints(spec):
            return Cluster(self._for_builtins(spec), self.op_timeout_s(spec))
        await start_first_member(self, spec, testbed)
        await self.launch(spec, testbed)
        return Started(self, self._for_builtins(spec), testbed)

    # -- routine operations. They import gRPC only when they are called. ---------------------------

    @operation
    async def transfer_leader(self, run: RunContext, leader: str, to: str) -> None:
        from splitbrain.systems.etcd import operations

        await operations.move_leader(run, leader, to)

    @operation
    async def members(self, run: RunContext, node: str) -> Sequence[str]:
        from splitbrain.systems.etcd import operations

        return await operations.members(run, node)

    @operation
    async def remove_node(self, run: RunContext, node: str, via: str) -> None:
        from splitbrain.systems.etcd import operations

        await operations.remove(run, node, via)

    @operation
    async def add_node(self, run: RunContext, node: str, via: str) -> None:
        from splitbrain.systems.etcd import operations

        await operations.add(run, node, via)

    @operation
    def joining_program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        program = self.program(spec, node, links)
        settings = {**json.loads(program.files[_SETTINGS]), "initial-cluster-state": "existing"}
        files = {**program.files, _SETTINGS: encoded(settings)}
        return msgspec.structs.replace(program, files=files)

    async def _oldest_readable_revision(self, run: RunContext, node: str) -> int:
        from splitbrain.systems.etcd import operations

        return await operations.oldest_revision(run, node)

    @maintenance(probe=_oldest_readable_revision)
    async def compact(self, run: RunContext, node: str) -> None:
        """Discards all revisions of all keys but the latest."""
        from splitbrain.systems.etcd import operations

        await operations.compact(run, node)

    def _defragmentation_count(self, run: RunContext, node: str) -> int:
        from splitbrain.systems.etcd import operations

        return operations.defragmentations(run, node)

    @maintenance(probe=_defragmentation_count, keeps_data=True)
    async def defragment(self, run: RunContext, node: str) -> None:
        """Rewrites the database file of one etcd member, which blocks its requests."""
        from splitbrain.systems.etcd import operations

        await operations.defragment(run, node)
