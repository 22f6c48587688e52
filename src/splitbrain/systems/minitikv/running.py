"""A running minitikv cluster: readiness, leaders and client sessions."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import PurePosixPath
from typing import Any

import msgspec

import splitbrain
from splitbrain.checkers.transactions.evidence import Part
from splitbrain.cluster.bugs import with_bugs
from splitbrain.cluster.client.backoff import RetriesExhausted
from splitbrain.cluster.client.commit import Committer
from splitbrain.cluster.client.gc import GarbageDriver, Holder
from splitbrain.cluster.client.group_commit import Coordinator
from splitbrain.cluster.client.options import ClientOptions
from splitbrain.cluster.client.raw import RawClient, RawOptions
from splitbrain.cluster.client.resolver import Resolver
from splitbrain.cluster.client.snapshot import Snapshot
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.client.txn_state import ClientFailpoints, StepFault
from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.factory import build_node
from splitbrain.cluster.messages.pd import AllocId
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.shared_options import ConsistencyOptions, OutsideOptions, RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Node, Program, Testbed, site_of
from splitbrain.contracts.workload import Kv, Transactions
from splitbrain.env import Caller, Pacer
from splitbrain.env.coverage import watched
from splitbrain.env.random import Random, Stream
from splitbrain.errors import Definite, NodeFailed
from splitbrain.systems.minitikv.garbage import GarbageCollector, garbage_times
from splitbrain.systems.minitikv.gauges import (
    BUCKET_MS,
    CountingCaller,
    Load,
    ReaderSession,
    Retention,
    conflict_gauges,
)
from splitbrain.systems.minitikv.node_roles import labels_of
from splitbrain.systems.minitikv.options import (
    InvariantOptions,
    ResilienceOptions,
    SessionOptions,
)
from splitbrain.systems.minitikv.records import Records
from splitbrain.systems.minitikv.replicas import ReplicaCheck
from splitbrain.systems.minitikv.sessions import (
    KvSession,
    OutsideTxnSession,
    RecentKeys,
    RecordTxn,
    SessionTxn,
    SharedCaller,
    TxnSession,
    VariedKvSession,
    VariedTxn,
    raw_client,
)

CLIENT_ACTIONS = ("client-arm", "client-disarm", "client-steps")


_READY_TIMEOUTS = 20
"""How many election timeouts to wait for a leader."""
_SIMULATED_READY_MIN_S = 10.0
_REAL_READY_MIN_S = 60.0
"""On real nodes, the wait includes the start of their processes, which is slow on a busy machine."""

_PRIMARY_TIMEOUT_S = 0.25


class NodePlan(msgspec.Struct, frozen=True):
    """The roles of one node: a store, a placement driver member, or both.

    Attributes:
        stores: the names of all stores. A store's id is its position in this tuple, starting at 1.
        is_spare: the node starts only when the action ``add-store`` requests it.
    """

    store: StoreConfig | None
    pd: PdConfig | None
    stores: tuple[str, ...]
    is_spare: bool = False


class RunningMinitikv(RunningSystem):
    """A started cluster, and the clients that have been created for it."""

    def __init__(
        self,
        spec: TestSpec,
        testbed: Testbed,
        random: Random,
        pacer: Pacer,
        plans: Mapping[str, NodePlan],
        op_timeout_s: float,
    ) -> None:
        self._spec = spec
        self._testbed = testbed
        self._random = random
        self._pacer = pacer
        self._plans = plans
        self.openers = {"kv": self.kv, "txn": self.txn}
        self._config = next(plan.store for plan in plans.values() if plan.store is not None)
        self._stores = self._config.nodes
        self._options = options = SessionOptions.of(spec)
        self._resilience = ResilienceOptions.of(spec)
        self._raw_options = RawOptions(
            op_timeout_s=op_timeout_s,
            prefer=options.route,
            read_from=ConsistencyOptions.of(spec).read_from,
            retry=self._resilience.retry_policy,
            attempt_timeout_s=self._resilience.call_timeout,
        )
        self._load = Load(testbed.time_ns)
        self._op_timeout_s = op_timeout_s
        self._lock_ttl_ms = int(options.lock_ttl_ms or op_timeout_s * 500)
        self._failpoints = ClientFailpoints(pacer)
        self._sessions: list[RawClient | TxnClient] = []
        self._group_client: TxnClient | None = None
        self._readers = self._varied_sessions = self._kv_sessions = 0
        varied = options.requests == "varied"
        self._requests_random = random.child("requests") if varied else None
        self._callers: dict[str, Caller] = {}
        self._shared_clients: dict[str, TxnClient] = {}
        self._shared_raw_clients: dict[str, RawClient] = {}
        self._garbage_times = garbage_times(spec, op_timeout_s)
        self._garbage_collector: GarbageCollector | None = None
        self._retention = (
            Retention(testbed.time_ns, pacer, self._statuses)
            if options.gc_life_s is not None
            else None
        )
        self._records = Records(testbed, self._stores, self._shared_caller, op_timeout_s)

    async def ready(self) -> None:
        """Wait until a leader has applied an entry of its term, or serves a read.

        Then start garbage collection, if the test uses it.
        """
        await self._wait_for_leader()
        if self._garbage_times.life_s:
            self._get_garbage_collector().start()
        if self._retention is not None:
            self._retention.start()

    async def server_versions(self) -> Sequence[str]:
        return [f"minitikv {splitbrain.__version__}"]

    async def _wait_for_leader(self) -> None:
        config = self._config
        is_simulated = self._spec.is_simulated
        least_s = _SIMULATED_READY_MIN_S if is_simulated else _REAL_READY_MIN_S
        limit_s = max(least_s, _READY_TIMEOUTS * config.election_timeout_s)
        deadline_ns = self._pacer.monotonic_ns() + int(limit_s * 1e9)
        while self._pacer.monotonic_ns() < deadline_ns:
            for name, status in (await self._statuses()).items():
                if status.get("role") == "leader" and (
                    (not config.pd and status.get("applied", 0) > 0)
                    or await self._serves(name, config)
                ):
                    return
            for crash in self._testbed.crashes():
                raise NodeFailed(crash.node, crash.reason, crash.log)
            await self._pacer.sleep(config.tick_ns / 1e9)
        node = self._testbed.node(self._stores[0])
        raise NodeFailed(
            node.name, f"no leader was elected within {limit_s:g} s", await node.log_tail()
        )

    async def _serves(self, leader: str, config: StoreConfig) -> bool:
        """Return whether a read with a short timeout succeeds."""
        if config.mode == "txn":
            try:
                reader = self._txn_client(0.5 * config.election_timeout_s)
                await (await reader.begin()).get(b"ready")
            except Definite:
                return False
            return True
        limit_s = 0.5 * config.election_timeout_s if config.pd else 3 * config.tick_ns / 1e9
        client = raw_client(
            with_bugs(RawClient, self._spec.bugs),
            self._shared_caller(),
            self._pacer,
            self._stores,
            self._random.stream("ready"),
            node=leader,
            options=RawOptions(op_timeout_s=limit_s),
            members=config.pd,
        )
        try:
            await client.get(b"ready")
        except Definite:
            return False
        return True

    async def _statuses(self) -> Mapping[str, Mapping[str, Any]]:
        nodes = self._testbed.nodes
        statuses = await asyncio.gather(*map(self._status, nodes.values()))
        return {name: status for name, status in zip(nodes, statuses, strict=True) if status}

    async def _status(self, node: Node) -> Mapping[str, Any]:
        if node.state().status != "running":
            return {}
        try:
            return await node.control("status", {}, timeout_s=_PRIMARY_TIMEOUT_S)
        except (ConnectionError, TimeoutError):
            return {}

    async def primaries(self) -> Sequence[str]:
        """Return the nodes that consider themselves leaders, the latest term first."""
        statuses = await self._statuses()
        leaders = [
            (s["term"], name) for name, s in statuses.items() if s.get("role") == "leader"
        ]
        return [name for _, name in sorted(leaders, reverse=True)]

    async def kv(self, node: str) -> Kv:
        """Open a raw-key session that contacts ``node`` first."""
        number, self._kv_sessions = self._kv_sessions, self._kv_sessions + 1
        client = self._shared_raw_clients.get(node)
        if client is None:
            client = raw_client(
                with_bugs(RawClient, self._spec.bugs),
                self._shared_caller(node),
                self._pacer,
                self._stores,
                self._random.stream("client", number),
                node=node,
                options=self._raw_options,
                members=self._config.pd,
            )
            self._sessions.append(client)
        if self._options.share_client:
            self._shared_raw_clients[node] = client
        if self._requests_random is not None:
            return VariedKvSession(
                client, self._compare, self._requests_random.stream("kv", number)
            )
        return KvSession(client, self._compare)

    async def txn(self, node: str) -> Transactions:
        """Open a transactional session. Its requests go to region leaders, regardless of ``node``."""
        if self._group_client is None:  # all sessions share the commit groups
            stream = self._random.stream("groups")
            self._group_client = self._txn_client(self._op_timeout_s, stream)
        coordinator = self._group_client.coordinator
        retries = self._options.conflict_retries
        limit_s = self._garbage_times.limit_s
        client = self._shared_clients.get(node)
        if client is None:
            client = self._txn_client(self._op_timeout_s, home=node, coordinator=coordinator)
            self._sessions.append(client)
            if self._options.follow_topology:
                client.regions.follow()
        if self._options.share_client:
            self._shared_clients[node] = client
        is_outside = OutsideOptions.of(self._spec).outside
        session = (OutsideTxnSession if is_outside else TxnSession)(
            client,
            partial(self._dump, node),
            node=node,
            lock_ttl_ms=self._lock_ttl_ms,
            # Retries must finish before the harness's time limit for the operation.
            limit_s=min(limit_s, 3 * self._op_timeout_s) if retries else limit_s,
            compare=self._compare,
            shared=self._options.share_client,
            retries=retries,
            tuning={
                "batch_bytes": self._options.prewrite_bytes,
                "wait_ms": self._options.lock_wait_ms,
            },
            record=SessionTxn
            if self._requests_random is None
            else self._varied_txns(self._requests_random),
        )
        hold_s = self._garbage_times.hold_s
        if not hold_s and self._retention is None:
            return session
        self._readers += 1
        holder = Holder(client, f"reader-{self._readers}", ttl_s=hold_s) if hold_s else None
        return ReaderSession(session, self._retention, holder)

    def _varied_txns(self, random: Random) -> RecordTxn:
        self._varied_sessions += 1
        recent_keys = RecentKeys(random.stream("txn", self._varied_sessions))
        return partial(VariedTxn, recent_keys=recent_keys)

    def _get_garbage_collector(self) -> GarbageCollector:
        """Return the garbage collector, creating it on first use."""
        if self._garbage_collector is None:
            client = self._txn_client(self._op_timeout_s, self._random.stream("garbage"))
            driver_class = with_bugs(GarbageDriver, self._spec.bugs)
            self._garbage_collector = GarbageCollector(
                client, driver_class, self._garbage_times, self._records.all
            )
        return self._garbage_collector

    async def _compare(self, recovery: bool = False) -> list[dict[str, Any]]:
        """Compare the replicas of each region. With ``recovery``, first wait for it to recover."""
        safe_point = (
            self._get_garbage_collector().safe_point if self._garbage_times.any else None
        )
        return await ReplicaCheck(
            self._testbed,
            self._stores,
            self._pacer,
            limit_s=max(2 * self._op_timeout_s, 4 * self._config.election_timeout_s),
            poll_s=self._config.tick_ns / 1e9,
            growing=RunOptions.given(self._spec).compare_every_s is not None,
            recovery=recovery,
            target_replicas=max(
                plan.pd.replicas if plan.pd else 0 for plan in self._plans.values()
            ),
            allocates_ids=self._pd_allocates_ids if self._config.pd else None,
            safe_point=safe_point,
        ).run()

    async def _pd_allocates_ids(self) -> bool:
        client = self._txn_client(self._op_timeout_s)
        try:
            await client.regions.pd.ask(AllocId(), client.regions.new_budget())
        except RetriesExhausted:
            return False
        finally:
            await client.close()
        return True

    async def _dump(self, node: str) -> list[Part]:
        """Return the contents of the regions that ``node`` leads, including archived versions."""
        parts = await self._records.led_by(node)
        collector = self._garbage_collector
        if collector is None:
            return parts
        return [
            msgspec.structs.replace(part, archive=collector.archive(part)) for part in parts
        ]

    def _txn_client(
        self,
        op_timeout_s: float,
        stream: Stream | None = None,
        *,
        home: str = "",
        coordinator: Coordinator | None = None,
    ) -> TxnClient:
        bugs = self._spec.bugs
        return with_bugs(TxnClient, bugs)(
            SharedCaller(self._shared_caller(home)),
            self._pacer,
            self._config.pd,
            stream or self._random.stream("client", len(self._sessions)),
            options=ClientOptions(
                op_timeout_s=op_timeout_s,
                home=home,
                labels=labels_of(self._spec, home) if home else (),
                safe_window_ms=self._options.safe_window_ms,
                commit_keys_max=self._options.commit_keys,
                group_members_max=self._options.commit_group_size,
                **self._resilience.client_fields(),
            ),
            committer=with_bugs(Committer, bugs),
            resolver=with_bugs(Resolver, bugs),
            reader=with_bugs(Snapshot, bugs),
            hook=self._failpoints.hook,
            coordinator=coordinator,
        )

    def _shared_caller(self, node: str = "") -> Caller:
        """Return the caller shared by the clients of a site, or by all if there are no sites."""
        site = site_of(self._spec, node) if node else ""
        if site not in self._callers:
            name, near = (f"clients-{site}", node) if site else ("clients", "")
            caller = self._testbed.caller(name, near=near) or self._grpc_caller(near)
            self._callers[site] = CountingCaller(caller, self._load)
        return self._callers[site]

    def _grpc_caller(self, near: str) -> Caller:
        from splitbrain.cluster.rpc.grpc_caller import GrpcCaller

        testbed = self._testbed
        addresses = {node: testbed.client_address(node, near=near) for node in testbed.nodes}
        return GrpcCaller(addresses, self._stores)

    async def admin(self, action: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Run an admin action on the node ``arguments["node"]``.

        ``add-store`` starts a spare. ``gc`` and the ``client-*`` actions need no node.
        """
        if action == "gc":
            life_s = float(arguments.get("life_s", 0.0))
            return await self._get_garbage_collector().round(life_s, force=life_s > 0)
        if action == "add-store":
            node = self._testbed.node(str(arguments["node"]))
            if node.state().status == "new":
                plan = self._plans[node.name]
                await node.start(_program(self._testbed, node, plan, self._random))
            return {"started": True}
        if action in CLIENT_ACTIONS:
            return act_on_clients(self._failpoints, self._lock_ttl_ms, action, arguments)
        node_arguments = {name: value for name, value in arguments.items() if name != "node"}
        return await self._testbed.node(str(arguments["node"])).control(action, node_arguments)

    async def probes(self) -> Mapping[str, int]:
        """Return how many times each seeded bug's code path ran, in running stores and in clients."""
        total: dict[str, int] = {}
        statuses = await self._statuses()
        if self._retention is not None:
            self._retention.record(statuses)
        counts = [s.get("probes", {}) for s in statuses.values()]
        counts += [client.probes for client in (*self._sessions, self._group_client) if client]
        counts += [] if self._garbage_collector is None else [self._garbage_collector.probes]
        for probes in counts:
            for bug, count in probes.items():
                total[bug] = total.get(bug, 0) + int(count)
        return total

    def events(self) -> Sequence[Mapping[str, Any]]:
        """Return events for the load on the nodes, and for the cost of conflicts and old versions."""
        load = {"kind": "load", "bucket_ms": BUCKET_MS, "counts": self._load.counts}
        version_gauges = () if self._retention is None else self._retention.events()
        return [load, *conflict_gauges(self._sessions), *version_gauges]

    async def stop(self) -> None:
        """Close the clients' connections, and stop the nodes."""
        if self._retention is not None:
            await self._retention.close()
        if self._garbage_collector is not None:
            await self._garbage_collector.close()
        if self._group_client is not None:
            await self._group_client.close()
        for client in self._shared_clients.values():
            await client.close()
        for caller in self._callers.values():
            await caller.close()
        await asyncio.gather(*(node.stop() for node in self._testbed.nodes.values()))


async def start_nodes(
    spec: TestSpec,
    testbed: Testbed,
    random: Random,
    pacer: Pacer,
    plans: Mapping[str, NodePlan],
    op_timeout_s: float,
) -> RunningMinitikv:
    """Start every node according to its plan. At least one plan must have a store."""
    if (visits := watched()) is not None:
        visits.is_thorough = InvariantOptions.of(spec).thorough_invariants
    nodes = [node for node in testbed.nodes.values() if not plans[node.name].is_spare]
    await asyncio.gather(
        *(node.start(_program(testbed, node, plans[node.name], random)) for node in nodes)
    )
    return RunningMinitikv(spec, testbed, random, pacer, plans, op_timeout_s)


def _program(testbed: Testbed, node: Node, plan: NodePlan, random: Random) -> Program:
    settings = {
        "store": msgspec.to_builtins(plan.store),
        "pd": msgspec.to_builtins(plan.pd),
        "stores": plan.stores,
        "addresses": {name: other.address for name, other in testbed.nodes.items()},
        "dial": dict(testbed.links(node.name)),
        "data_dir": node.data_dir,
        "seed": random.draw("node", node.name) % (1 << 53),
    }
    path = str(PurePosixPath(node.config_dir) / "node.json")
    return Program(
        name="minitikv",
        argv=(node.python, "-m", "splitbrain.cluster.node", path),
        files={"node.json": msgspec.json.encode(settings)},
        control=True,
        build=lambda env: build_node(plan.store, plan.pd, env),
    )


def act_on_clients(
    steps: ClientFailpoints, ttl_ms: int, action: str, arguments: Mapping[str, Any]
) -> Mapping[str, Any]:
    """Pause or drop the transactions of the run's clients at named steps.

    client-arm     {id, do, steps, [count], [ttls | seconds]}
                   pause or drop the next transactions that reach one of the steps
    client-disarm  {[id]}     remove one rule, or all rules if there is no id
    client-steps   {}         return ``ClientFailpoints.counts`` and the lock TTL, ``ttl_ms``

    ``ttls`` is a multiple of the lock TTL. For example, 1.5 pauses a transaction until its locks
    have expired.

    Raises:
        ValueError: an argument is invalid.
    """
    if action == "client-arm":
        seconds = float(arguments.get("seconds", arguments.get("ttls", 0.0) * ttl_ms / 1000))
        fault = StepFault(
            arguments["do"],
            tuple(arguments.get("steps", ())),
            pause_s=seconds,
            count=int(arguments.get("count", 1)),
        )
        steps.arm(str(arguments.get("id", "")), fault)
    elif action == "client-disarm":
        steps.disarm(arguments.get("id"))
    return {**steps.counts(), "ttl_ms": ttl_ms}
