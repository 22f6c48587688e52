"""The ``mongodb`` system."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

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
    SystemUnderTest,
    TestSpec,
    Timeouts,
    Variations,
)
from splitbrain.systems.common.pods import has_existing_replicas
from splitbrain.systems.mongodb import servers
from splitbrain.systems.mongodb.deployment import MongoDBDeployment
from splitbrain.systems.mongodb.settings import (
    MongoOptions,
    explanation_of,
    level_of,
    reject_invalid_settings,
    similar_bug,
)

_ELECTION: Final = "electionTimeoutMillis"
_CATCH_UP: Final = "catchUpTimeoutMillis"
_POD_ELECTION_S: Final = 6.0
"""Three of these outlast MongoDB's default election timeout of 10 s, and the election."""
_DEFAULT_TIMEOUT_MS: Final = 1000
"""Elections are 10 times as fast as by default."""


def _has_transactions(spec: TestSpec) -> bool:
    return spec.vocabulary == "txn"


def _is_replica_set(spec: TestSpec) -> bool:
    return not MongoOptions.of(spec).shards and not spec.has_endpoints


def _has_one_snapshot(spec: TestSpec) -> bool:
    """Whether a transaction reads from one snapshot with every read concern."""
    return _has_transactions(spec) and _is_replica_set(spec)


def _shard_counts(spec: TestSpec) -> Sequence[int | None]:
    """Favor shards for transactions, which otherwise never use two-phase commit.

    A sharded cluster must be small, because each node runs up to four servers.
    """
    if len(spec.nodes) > 3 or MongoOptions.of(spec).read_concern not in (None, "snapshot"):
        return ()
    return (None, 2, 2) if _has_transactions(spec) else (None, None, None, 2)


class MongoDBSystem(SystemUnderTest):
    """A MongoDB replica set or sharded cluster, started by splitbrain or existing (--endpoints)."""

    name = "mongodb"
    vocabularies = frozenset({"kv", "txn", "watch"})
    election_s = 2.0
    server = Server(
        requires={"mongod": "mongodb-org"},
        check_installation=servers.reject_unusable_servers,
        ports=(servers.CONFIG, *servers.SHARDS),
        same_addresses=True,
        data_files=("*/journal/WiredTigerLog.*", "*/collection-*.wt"),
        native=True,
    )
    driver = Driver(
        requires={"pymongo": "splitbrain[mongodb]"},
        isolation_levels=("snapshot",),
        retries=vocabularies,
        schemes=("mongodb", "mongodb+srv"),
    )
    faults = FaultModel(
        (*FaultModel.DEFAULT, Fault.POWER),
        also=("transfer", "change-members", "move-chunk", "upgrade"),
    )
    options = MongoOptions
    Deployment = MongoDBDeployment
    variations = Variations(
        options={"shards": _shard_counts},
        client_options={
            # Applications normally leave retries on, and MongoDB applies a retried write only once.
            "driver-retries": (None, True, True),
            "read-concern": OnlyIf(_has_one_snapshot, "local", "majority"),
        },
        presets={
            "shards": {"shards": 2},
            "snapshots": {"mongodb.syncdelay": 1},
            "small-batches": {
                "mongodb.replBatchLimitOperations": 1,
                "mongodb.bgSyncOplogFetcherBatchSize": 2,
            },
        },
        # The first two belong to the replica set's configuration. The others are server parameters.
        # Those that add much work would overload a sharded cluster.
        settings={
            _ELECTION: (600,),
            _CATCH_UP: (10,),  # causes more rollbacks
            "enableElectionHandoff": (False,),
            "enableFlowControl": (False,),
            "syncdelay": OnlyIf(_is_replica_set, 1),  # seconds between checkpoints
            "replBatchLimitOperations": OnlyIf(_is_replica_set, 1, 5),
            "replWriterThreadCount": (1, 2),
            "bgSyncOplogFetcherBatchSize": OnlyIf(_is_replica_set, 2, 10),
            "internalQueryExecYieldIterations": (1, 2),
            "wiredTigerCursorCacheSize": (0,),
            "logicalSessionRefreshMillis": OnlyIf(_is_replica_set, 1000),
            "periodicNoopIntervalSecs": (1,),
            "maxNumberOfTransactionOperationsInSingleOplogEntry": OnlyIf(
                _has_transactions, 1, 2
            ),
            "maxTransactionLockRequestTimeoutMillis": OnlyIf(_has_transactions, 1, 100),
            "transactionLifetimeLimitSeconds": OnlyIf(_has_transactions, 1, 2),
        },
        nodes=(3, 3, 3, 3, 3, 5),
    )

    def timeouts(self, spec: TestSpec) -> Timeouts:
        election_s = self.election_s * self.timeouts_ms(spec)[_ELECTION] / _DEFAULT_TIMEOUT_MS
        if has_existing_replicas(spec):
            election_s = _POD_ELECTION_S
        return Timeouts(election_s=election_s, operation_s=2 * self.election_s)

    def validate(self, spec: TestSpec) -> None:
        reject_invalid_settings(spec)

    def timeouts_ms(self, spec: TestSpec) -> Mapping[str, int]:
        """Return the settings that belong to the configuration of each replica set."""
        names = (_ELECTION, _CATCH_UP)
        return {
            name: self.variations.milliseconds(spec, name, _DEFAULT_TIMEOUT_MS)
            for name in names
        }

    def consistency(self, spec: TestSpec) -> str:
        return level_of(spec)

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        return explanation_of(spec, kind, settings or {})

    def similar_bugs(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str], evidence: Evidence
    ) -> str:
        return similar_bug(spec, kind, settings)

    def server_parameters(self, spec: TestSpec) -> Mapping[str, str]:
        settings, timeouts = self.variations.settings_for(spec), self.timeouts_ms(spec)
        return {name: value for name, value in settings.items() if name not in timeouts}

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        return servers.program_of(spec, node, links, self.server_parameters(spec))

    def connection_url(self, addresses: Sequence[str]) -> str:
        query = "" if addresses[1:] else "?directConnection=true"
        return f"mongodb://{','.join(addresses)}/{query}"
