"""The ``minitikv`` system: its configuration, fault model, seeded bugs and schedules."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping, Sequence
from typing import TYPE_CHECKING

import msgspec

from splitbrain.checkers.kinds import REPLICAS
from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.coverage import COVERAGE_POINTS
from splitbrain.cluster.pd.config import PD_LOG_FILE, PdConfig
from splitbrain.cluster.storage.logfile import LOG_FILE
from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.declarations import Driver, FaultModel, Server, Timeouts
from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.instrumented import Bug, Instrumented
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.shared_options import ConsistencyOptions, RunOptions
from splitbrain.contracts.spec import Scalar, ScheduledFault, TestSpec
from splitbrain.contracts.system import op_timeout_of
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.variation import Variations
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, Unsupported
from splitbrain.history.history import History
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.systems.minitikv.knobs import (
    RACE_OPTIONS,
    drawn_knobs,
    drawn_options,
    hunt_nodes,
    hunt_options,
)
from splitbrain.systems.minitikv.node_roles import (
    MEMBERS,
    ZONE,
    RoleOptions,
    check_roles,
    has_pd,
    has_pd_nodes,
    labels_of,
    members_of,
    replicas_of,
    spares_of,
    stores_of,
)
from splitbrain.systems.minitikv.options import (
    InvariantOptions,
    PdOptions,
    ResilienceOptions,
    SessionOptions,
    StoreOptions,
    check_client_options,
    check_outside,
)
from splitbrain.systems.minitikv.probes import probe_options
from splitbrain.systems.minitikv.workloads.front_ends import MONGODB, MYSQL, check_installed

if TYPE_CHECKING:  # imported lazily, so that listing systems stays fast
    from splitbrain.systems.minitikv.running import NodePlan

OPTIONS = {
    **RoleOptions.declarations(),
    **StoreOptions.declarations(),
    **PdOptions.declarations(),
    **SessionOptions.declarations(),
    **ResilienceOptions.declarations(),
    **InvariantOptions.declarations(),
}

SCALE = 1 / 3
"""The default time scale, for an election timeout of 1 s. ``scale=1`` roughly matches TiKV."""

READ_FROM = {
    "kv": ("leader", "follower", "eventual"),
    "txn": ("leader", "follower", "closest", "stale"),
}
"""Valid values of ``read-from``. Raw keys have no versions, and transactions need a snapshot."""
_KINDS = {"kv": "raw keys", "txn": "transactions"}

_TOLERATED_FAULTS = (
    Fault.PARTITION,
    Fault.ONE_WAY,
    Fault.KILL,
    Fault.POWER,
    Fault.PAUSE,
    Fault.OOM,
    Fault.CPU,
    Fault.DELAY,
    Fault.RATE,
    Fault.LOSS,
    Fault.DUPLICATION,
    Fault.REORDERING,
    Fault.CORRUPTION,
    Fault.STALE,
    Fault.CLOCK_JUMP,
    Fault.CLOCK_STROBE,
    Fault.DISK_SLOW,
    Fault.DISK_ERROR,
    Fault.DISK_FULL,
    Fault.CLIENT_LINKS,
)

_STALE_READ_KINDS = ("lost-update", "wrong-total", "G-single", "G-nonadjacent")
"""Prefixes of the anomaly kinds that occur when a transaction's writes depend on stale reads."""

DRIFT_MAX = 0.1
"""The default maximum clock drift. The lease tolerates more than this."""


class MinitikvSystem(SelfManaged, Instrumented):
    """The bundled Raft key-value cluster, modeled on TiKV."""

    name = "minitikv"
    vocabularies = frozenset({"kv", "txn", "front-end"})
    checks = frozenset({"replicas"})
    faults_of = "minitikv"
    admin_actions = frozenset(
        {
            "transfer-leader",
            "campaign",
            "compact",
            "status",
            "peers",
            "split",
            "merge",
            "pd-transfer-leader",
            "pd-split-region",
            "pd-merge-region",
            "pd-move-peer",
            "pd-evict-leader",
            "pd-set-store",
            "add-store",
            "gc",
            "client-arm",
            "client-disarm",
            "client-steps",
            "failpoint-arm",
            "failpoint-list",
            "pd-failpoint-arm",
            "pd-failpoint-list",
        }
    )
    variations = Variations(
        presets={
            "always": {"scale": 0.2},
            "snapshots": {"snapshot-every": 10, "snapshot-tail": 0},
            "small-batches": {"entries-per-append": 1, "inflight": 1},
            "retries": {"clients": "cut"},
            "leases": {"lease-reads": True},
        },
        nodes=hunt_nodes,
    )
    component_workloads = ("edge", MYSQL, MONGODB)
    race_options = RACE_OPTIONS
    uses_sites = True
    places = COVERAGE_POINTS
    faults = FaultModel(
        {
            **{fault: Limit() for fault in _TOLERATED_FAULTS},
            Fault.CLOCK_DRIFT: Limit(size=DRIFT_MAX),
            **dict.fromkeys((Fault.BIT_FLIP, Fault.TRUNCATE), Limit(nodes="minority")),
        }
    )
    driver = Driver(timestamps=True, proxied=False)
    server = Server(data_files=(LOG_FILE, PD_LOG_FILE))

    @property
    def bugs(self) -> Mapping[str, Bug]:  # type: ignore[override] # imported lazily
        from splitbrain.systems.minitikv.bugs import BUGS

        return BUGS

    def config(self, spec: TestSpec, node: str) -> StoreConfig:
        from splitbrain.systems.minitikv.garbage import garbage_times

        config = _store_config(spec, node)
        if garbage_times(spec, op_timeout_of(self, spec)).any:
            return config
        return msgspec.structs.replace(config, gc_poll_s=0.0)  # the safe point never advances

    def pd_config(self, spec: TestSpec, node: str) -> PdConfig | None:
        """Return the configuration of the PD member on ``node``, or None if it runs none."""
        if not has_pd(spec) or node not in members_of(spec):
            return None
        return _pd_config(spec, node)

    def further_nodes(self, spec: TestSpec) -> tuple[str, ...]:
        """Return the dedicated placement driver nodes, which are added to the stores."""
        return MEMBERS if has_pd_nodes(spec) else ()

    def client_nodes(self, spec: TestSpec) -> tuple[str, ...]:
        return stores_of(spec)

    def timeouts(self, spec: TestSpec) -> Timeouts:
        return Timeouts(election_s=_store_config(spec, spec.nodes[0]).election_timeout_s)

    def times(self, spec: TestSpec) -> Mapping[str, float]:
        """Return the protocol's timeouts and intervals, in seconds."""
        config = self.config(spec, spec.nodes[0])
        return {
            "election_timeout": round(config.election_timeout_s, 4),
            "heartbeat": round(config.heartbeat_s * config.scale, 4),
            "lease": round(config.lease_s * config.scale, 4),
            "operation_timeout": round(op_timeout_of(self, spec), 4),
        }

    def validate(self, spec: TestSpec) -> None:
        """Raise RequestError for invalid options."""
        if DockerOptions.of(spec).attached:
            raise RequestError(
                "the test has no client for the containers in --compose or --container. Add "
                "--client-program COMMAND, or name their system with --system",
                setting="client-program",
            )
        check_roles(spec)
        if spec.vocabulary not in READ_FROM:  # a client program may declare further operations
            raise Unsupported(
                f"minitikv has no {spec.vocabulary} operations", setting="workload"
            )
        mode, modes = ConsistencyOptions.of(spec).read_from, READ_FROM[spec.vocabulary]
        if mode not in modes:
            raise RequestError(
                f"invalid value {mode} for option read-from: expected one of "
                f"{', '.join(modes)}, because the workload {spec.workload} uses "
                f"{_KINDS[spec.vocabulary]}",
                option="read-from",
            )
        check_client_options(spec, op_timeout_of(self, spec))
        check_outside(spec)
        # The nodes of one role have the same settings, and each configuration checks all of them.
        self.config(spec, stores_of(spec)[0])
        self.pd_config(spec, members_of(spec)[0])
        check_installed(spec)

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Describe the option that explains an anomaly of this kind, or return ""."""
        options = ConsistencyOptions.of(spec)
        reads_snapshots = options.txn_mode != "optimistic" and not options.locking_reads
        if reads_snapshots and kind.startswith(_STALE_READ_KINDS):
            return (
                "locking-reads=false lets pessimistic transactions read a snapshot without "
                "locks, and then overwrite writes that other transactions committed later"
            )
        return ""

    def draws(self, spec: TestSpec) -> Mapping[str, Scalar]:
        """Return the options that a run with ``--nemesis all`` draws from its seed."""
        return drawn_options(spec, stores_of(spec), self.timeouts(spec).election_s)

    def draw_options(self, spec: TestSpec, choices: SettingChoices) -> Mapping[str, Scalar]:
        is_probed = spec.is_simulated and "composed-faults" in spec.sequences
        if is_probed and spec.vocabulary == "kv":
            return probe_options(spec, stores_of(spec), choices)
        return hunt_options(spec, stores_of(spec), choices, SCALE)

    def replica_nodes(self, history: History) -> Mapping[int, Sequence[str]]:
        """Return the stores of each region, according to the last comparison of replicas."""
        comparisons = (op for op in reversed(history) if op.f == REPLICAS and op.type == "ok")
        regions = next((op.value for op in comparisons), None) or ()
        return {each["region"]: [*each["roots"], *each["skipped"]] for each in regions}

    def schedule(self, name: str) -> Sequence[ScheduledFault]:
        """Return a directed schedule by name, or raise KeyError."""
        from splitbrain.systems.minitikv.bugs import SCHEDULES

        return SCHEDULES[name]

    def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> Awaitable[RunningSystem]:
        """Start a store, a placement driver member, or both on every node."""
        from splitbrain.systems.minitikv.running import start_nodes

        plans = {node: self._plan(spec, node) for node in spec.nodes}
        return start_nodes(spec, testbed, random, pacer, plans, op_timeout_of(self, spec))

    def _plan(self, spec: TestSpec, node: str) -> NodePlan:
        from splitbrain.systems.minitikv.running import NodePlan

        stores = stores_of(spec)
        store = self.config(spec, node) if node in stores else None
        is_spare = node in spares_of(spec)
        return NodePlan(store, self.pd_config(spec, node), stores, is_spare=is_spare)


def _scale(spec: TestSpec) -> float:
    return RunOptions.of(spec).scale or SCALE


def _pd_config(spec: TestSpec, node: str) -> PdConfig:
    stores = len(stores_of(spec)) - len(spares_of(spec))
    base = PdConfig(
        node=node,
        nodes=members_of(spec),
        scale=_scale(spec),
        replicas=replicas_of(spec, stores),
        location_labels=(ZONE,) if spec.topology else (),
        bugs=spec.bugs,
    )
    return base.with_options(spec.options)


def _store_config(spec: TestSpec, node: str) -> StoreConfig:
    stores, members = stores_of(spec), members_of(spec)
    driver = _pd_config(spec, members[0])
    base = StoreConfig(
        node=node,
        nodes=stores,
        scale=_scale(spec),
        mode="txn" if spec.vocabulary == "txn" else "raw",
        pd=members if has_pd(spec) else (),
        region_heartbeat_s=driver.region_heartbeat_s,
        first_stores=stores[: driver.replicas] if has_pd(spec) else (),
        labels={store: labels_of(spec, store) for store in stores} if spec.topology else {},
        bugs=spec.bugs,
    )
    knobs = drawn_knobs(spec) if spec.is_simulated else {}
    return base.with_options({**knobs, **spec.options})


SYSTEMS = {"minitikv": MinitikvSystem}
