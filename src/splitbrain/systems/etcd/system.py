"""The ``etcd`` system."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from splitbrain import (
    Driver,
    Evidence,
    Fault,
    FaultModel,
    Links,
    Node,
    OnlyIf,
    Program,
    Server,
    StandardOptions,
    SystemUnderTest,
    TestSpec,
    Timeouts,
    Variations,
    encode_value,
    may_have_fault,
    reads_own_node,
)
from splitbrain.systems.common.options import DISK_FAULTS, reject_read_from
from splitbrain.systems.etcd.config import for_version
from splitbrain.systems.etcd.deployment import EtcdDeployment
from splitbrain.systems.etcd.settings import (
    CONFIG_FILE,
    PEER,
    EtcdOptions,
    bug_behind,
    member_settings,
    reject_unused_options,
)
from splitbrain.systems.etcd.upgrade import reject_impossible_upgrade
from splitbrain.systems.etcd.watch_bugs import watch_bugs_behind

_STALE_READ_KINDS: Final = frozenset({"stale-read", "lost-write", "not-linearizable"})
_PROGRESS_INTERVAL_NS: Final = 100_000_000
_SNAPSHOT_SETTINGS: Final = ("snapshot-count", "snapshot-catchup-entries")
_MAX_TXN_OPS: Final = 4096
"""Raises etcd's default limit of 128, because a commit compares every key that was read."""
_HEARTBEATS_PER_ELECTION: Final = 10


def _watches(spec: TestSpec) -> bool:
    return spec.vocabulary == "watch"


def _typed(name: str, text: str) -> object:
    """Convert the value of a setting to the type that etcd's config file requires."""
    if name == "auto-compaction-retention":
        return text
    return int(text) if text.isdecimal() else {"true": True, "false": False}.get(text, text)


def _may_be_stale_read(spec: TestSpec, kind: str) -> bool:
    if (
        kind == "version-order"
    ):  # if values repeat, only the revision shows that a read is stale
        return spec.vocabulary == "kv"
    return kind in _STALE_READ_KINDS or kind.endswith(("-realtime", "-process"))


class EtcdSystem(SystemUnderTest):
    """An etcd cluster that splitbrain starts, or an existing one (--endpoints)."""

    name = "etcd"
    vocabularies = frozenset({"kv", "txn", "lock", "watch", "leased-keys"})
    server = Server(
        requires={"etcd": "etcd-server"},
        ports=(PEER,),
        same_addresses=True,
        data_files=("member/wal/*.wal", "member/snap/db"),
        native=True,
    )
    driver = Driver(
        isolation_levels=("serializable",),
        retries=("kv",),
        sticky=True,
        schemes=("http", "https"),
    )
    faults = FaultModel(
        (*FaultModel.DEFAULT, Fault.POWER, *DISK_FAULTS),
        also=("clock", "change-members", "transfer", "compact", "defragment", "upgrade"),
    )
    options = EtcdOptions
    Deployment = EtcdDeployment
    variations = Variations(
        options={
            "snapshot-entries": (1, 5, 20, 200),
            "compaction-batch-limit": (1, 10),
        },
        client_options={
            "watch-progress": OnlyIf(_watches, "none", "requested"),
            "watch-copies": OnlyIf(_watches, 5, 50),
        },
        # etcd ignores the settings that its version does not have.
        presets={
            "always": {"etcd.election-timeout": 500},
            "snapshots": {"snapshot-entries": 20},
        },
        settings={
            "election-timeout": (200, 300, 500),  # milliseconds
            "pre-vote": (True, False),  # the default changed in 3.5
            "initial-election-tick-advance": (False,),
            "backend-batch-limit": (1, 10),
            "backend-batch-interval": (1_000_000, 5_000_000_000),  # nanoseconds
            "auto-compaction-retention": ("1s", "3s"),
        },
    )

    def timeouts(self, spec: TestSpec) -> Timeouts:
        election_ms = self.variations.milliseconds(
            spec, "election-timeout", round(1000 * self.election_s)
        )
        return replace(super().timeouts(spec), election_s=election_ms / 1000)

    def validate(self, spec: TestSpec) -> None:
        from splitbrain.systems.etcd.existing import access_of, members_of

        reject_read_from(spec, "etcd")
        reject_unused_options(spec)
        for member in members_of(spec):
            access_of(member, timeout_s=0)
        reject_impossible_upgrade(spec)

    def consistency(self, spec: TestSpec) -> str:
        """Return the guarantee of watches or transactions. Stale reads weaken the latter."""
        if spec.vocabulary == "watch":
            return "atomic"
        return "serializable" if reads_own_node(spec) else "strong-serializable"

    def explain(
        self,
        spec: TestSpec,
        kind: str,
        settings: Mapping[str, str] | None = None,
        *,
        evidence: Evidence | None = None,
    ) -> str:
        """Explain an anomaly by the test's options."""
        if kind == "two-holders" and StandardOptions.of(spec).locks != "transactions":
            lease_s = StandardOptions.of(spec).lease_s
            return (
                f"an etcd lock is released when its lease expires ({lease_s} s after the "
                "last keep-alive), and a partitioned or paused client does not notice"
            )
        if EtcdOptions.of(spec).unsafe_no_fsync and may_have_fault(spec, "power"):
            return "with unsafe-no-fsync, etcd acknowledges writes before they reach the disk"
        if _may_be_stale_read(spec, kind) and reads_own_node(spec):
            return (
                "read-from=eventual uses etcd's serializable reads, which a member serves "
                "from its local state without contacting the leader"
            )
        return ""

    def similar_bugs(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str], evidence: Evidence
    ) -> str:
        version = settings["version"]
        retention = self.variations.settings_for(spec).get("auto-compaction-retention", "0")
        if bugs := watch_bugs_behind(spec, kind, version, evidence, retention != "0"):
            return bugs
        if _may_be_stale_read(spec, kind) and not reads_own_node(spec):
            return bug_behind(spec, version, evidence)
        return ""

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """Return the node's command. A restarted member rejoins its cluster from its data."""
        if PEER not in node.ports:  # an existing container, which runs its own command
            return Program(name=self.name)
        settings = member_settings(node, links, node.address, node.data_dir)
        settings["max-txn-ops"] = _MAX_TXN_OPS
        settings |= for_version(spec, self.server_tuning(spec))
        # A config file makes etcd ignore environment variables meant for the user's own cluster.
        return Program(
            name=self.name,
            argv=("etcd", "--config-file", f"{node.config_dir}/{CONFIG_FILE}"),
            files={CONFIG_FILE: encode_value(settings)},
        )

    def server_tuning(self, spec: TestSpec) -> dict[str, object]:
        """Return the settings that follow from the test's options, by their current names."""
        settings = {
            name: _typed(name, text)
            for name, text in self.variations.settings_for(spec).items()
        }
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
        if "change-members" in spec.fault_names:
            # By default, etcd rejects changes until 5 s after a partition, to stay available.
            settings["strict-reconfig-check"] = False
        return settings
