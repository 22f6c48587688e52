"""A small simulated cluster of stores, whose messages a test can inspect and hold back.

    cluster = new_cluster(snapshot_every=10)    # any option of StoreConfig
    cluster.start()
    cluster.call(cluster.leader(), m.RawPut(b"k", b"1"))
    cluster.power("n1")
    cluster.run_ms(500)

Messages between nodes and disk syncs each take one millisecond. Messages are only lost on cut
links.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any

from splitbrain.cluster import messages as m
from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.factory import Shells, build_pd, build_store
from splitbrain.cluster.messages import pd, txn
from splitbrain.cluster.messages.pd_types import compose_ts
from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.contracts.testbed import Program
from splitbrain.env.coverage import Visits
from splitbrain.env.random import Random
from splitbrain.substrates.sim.disk import SimDisk
from splitbrain.substrates.sim.loop import SimLoop
from splitbrain.substrates.sim.network import Envelope, SimNet
from splitbrain.substrates.sim.node import Logbook, SimNode
from splitbrain.systems.minitikv.replicas import ReplicaCheck

MS = 1_000_000


class Host(SimNode):
    """A node whose messages can be held back, and whose replies to clients go to the cluster."""

    cluster: StoreCluster

    def deliver(self, envelope: Envelope) -> None:
        if self.cluster.must_hold(self.name, envelope[4]):
            self.cluster.held_messages.append((self, envelope))
        else:
            super().deliver(envelope)
            self.cluster.check_condition()

    def _complete(self, completion: Any) -> None:
        super()._complete(completion)
        self.cluster.check_condition()

    def answer(self, token: str, message: Any) -> None:
        assert token not in self.cluster.replies, "the request received two replies"
        self.cluster.replies[token] = message
        self.cluster.check_condition()

    def crash(self, error: BaseException) -> None:
        super().crash(error)
        self.cluster.stores.pop(self.name, None)
        self.cluster.errors.append(error)
        self.cluster.check_condition()


class StoreCluster:
    """A cluster of stores on one virtual clock.

    Attributes:
        stores: the running stores.
        members: the most recently started instance of each placement driver member.
        cut_links: the directed links that lose all messages.
        replies: the replies, keyed by the token that ``send`` returned.
        must_hold: returns whether a message to a node is kept in ``held_messages`` until
            ``release_messages`` is called.
    """

    def __init__(
        self,
        nodes: tuple[str, ...] = ("n1", "n2", "n3"),
        *,
        seed: int = 1,
        make: Callable[[StoreConfig, Any], Any] = build_store,
        pd_options: Mapping[str, Any] = {},
        **options: Any,
    ) -> None:
        self.nodes = nodes
        self.make = make
        self.pd_options = pd_options
        self.options = {"scale": 1 / 3, **options}
        self.request_count = 0
        self.stores: dict[str, Any] = {}
        self.members: dict[str, Any] = {}
        self.cut_links: set[tuple[str, str]] = set()
        self.replies: dict[str, Any] = {}
        self.events: list[tuple[str, str, Mapping[str, Any]]] = []
        self.errors: list[BaseException] = []
        self._condition: Callable[[], bool] | None = None
        self._condition_met: asyncio.Future[bool] | None = None
        self.must_hold: Callable[[str, Any], bool] = lambda node, message: False
        self.held_messages: list[tuple[Host, Envelope]] = []
        self.loop = loop = SimLoop()
        random = Random(seed)
        self.logbook = Logbook(nodes, lambda: self.now, self._note, None)
        self.net = net = SimNet(loop, random, delay_ns=MS, jitter_ns=0)
        self.disks = {
            name: SimDisk(loop, random.child("disk", name), fsync_ns=MS, jitter_ns=0)
            for name in nodes
        }
        self.hosts = net.nodes = {
            name: Host(
                name,
                loop=loop,
                net=net,
                disk=self.disks[name],
                random=random.child("node", name),
                logbook=self.logbook,
                visits=Visits(),
            )
            for name in nodes
        }
        for name, host in self.hosts.items():
            host.cluster = self
            host.links = {to: net.open(name, to, other) for to, other in self.hosts.items()}

    def _note(self, event: Mapping[str, Any]) -> None:
        fields = {key: value for key, value in event.items() if key not in ("node", "kind")}
        self.events.append((event["node"], event["kind"], fields))

    # -- time --------------------------------------------------------------------------------------

    @property
    def now(self) -> int:
        return self.loop.now_ns

    def run_ms(self, milliseconds: float, condition: Callable[[], bool] | None = None) -> bool:
        """Run until ``condition`` is met or the time is up. Return whether it was met."""
        is_met: bool = self._run(self._pass_time(self.now + int(milliseconds * MS), condition))
        if self.errors:
            raise self.errors.pop(0)
        return is_met

    async def _pass_time(self, end_ns: int, condition: Callable[[], bool] | None) -> bool:
        await self.net.cut("test", tuple(self.cut_links))
        self._condition = condition
        self._condition_met = condition_met = self.loop.create_future()
        timer = self.loop.schedule_ns(
            end_ns, lambda: condition_met.done() or condition_met.set_result(False)
        )
        self.check_condition()
        try:
            return await condition_met or (condition is not None and condition())
        finally:
            timer.cancel()

    def check_condition(self) -> None:
        """Stop ``run_ms`` if its condition is met. Called after every event."""
        if self._condition_met is None or self._condition_met.done():
            return
        if self.errors or (self._condition is not None and self._condition()):
            self._condition_met.set_result(True)

    def _run(self, work: Any) -> Any:
        return self.loop.run_until_complete(work)

    # -- nodes -------------------------------------------------------------------------------------

    def start(self, *names: str) -> None:
        for name in names or self.nodes:
            assert name not in self.stores, f"{name} is already running"
            self._run(self.hosts[name].start(Program(name="store", build=self._build)))

    def _build(self, env: Any) -> Any:
        """Build a store and, on the nodes listed in the ``pd`` option, a placement driver member."""
        config = StoreConfig(node=env.node, nodes=self.nodes, **self.options)

        def make_store(env: Any) -> Any:
            store = self.stores[env.node] = self.make(config, env)
            return store

        def make_pd(env: Any) -> Any:
            names = {"node": env.node, "nodes": config.pd, "scale": config.scale}
            self.members[env.node] = member = build_pd(
                PdConfig(**names, **self.pd_options), env
            )
            return member

        if not config.pd:
            return make_store(env)
        return Shells(env, make_store, make_pd if env.node in config.pd else None)

    def start_and_heal(self) -> None:
        """Start the stopped nodes, and restore all links."""
        self.cut_links.clear()
        for name in self.nodes:
            if name not in self.stores:
                self.start(name)

    def kill(self, *names: str) -> None:
        for name in names:
            self.stores.pop(name, None)
            self._run(self.hosts[name].kill())

    def power(self, *names: str) -> None:
        """Simulate a power loss on these nodes. Some of their unsynced bytes may survive."""
        for name in names:
            self.stores.pop(name, None)
            self._run(self.hosts[name].power())

    def isolate(self, name: str) -> None:
        for other in self.nodes:
            if other != name:
                self.cut_links |= {(name, other), (other, name)}

    def delay_ms(self, milliseconds: int) -> None:
        """Set the delay of messages between nodes."""
        for host in self.hosts.values():
            for link in host.links.values():
                link.delay_ns = milliseconds * MS

    def release_messages(self, limit: int = 1 << 30) -> None:
        """Deliver up to ``limit`` of the held messages, and drop the rest."""
        messages, self.held_messages = self.held_messages[:limit], []
        self.must_hold = lambda node, message: False
        for host, envelope in messages:
            host.deliver(envelope)

    # -- clients -----------------------------------------------------------------------------------

    def send(self, node: str, request: Any) -> str:
        """Send a client request, and return the token under which ``replies`` gets its reply."""
        self.request_count += 1
        token = f"client-{self.request_count}"
        self.loop.post_ns(self.now, self._deliver_request, (token, node, request))
        return token

    def _deliver_request(self, request_to_node: tuple[str, str, Any]) -> None:
        token, node, request = request_to_node
        if node in self.stores:
            self.hosts[node]._pass_message(token, request)

    def call(self, node: str, request: Any, milliseconds: float = 5000) -> Any:
        """Send a request, and run until the reply has arrived."""
        token = self.send(node, request)
        self.run_ms(milliseconds, lambda: token in self.replies)
        return self.replies.get(token)

    # -- observations ------------------------------------------------------------------------------

    def leader(self, milliseconds: float = 10_000) -> str:
        """Run until the store with the highest term is a ready leader, and return its name."""

        def find() -> str:
            states = [(s.status(), n) for n, s in self.stores.items()]
            terms = [
                (state.get("term", 0), state["role"] == "leader", n) for state, n in states
            ]
            _, is_leader, name = max(terms)
            status = self.stores[name].status()
            return name if is_leader and status["applied"] == status["last"] else ""

        assert self.run_ms(milliseconds, lambda: bool(find())), "no leader"
        return find()

    @property
    def sent(self) -> int:
        """The number of messages sent between nodes so far."""
        return sum(link.sent for host in self.hosts.values() for link in host.links.values())

    def digests(self) -> set[str]:
        return {store.control("dump", {})["digest"] for store in self.stores.values()}

    def lines(self, node: str) -> tuple[str, ...]:
        """Return the lines of a store's log."""
        return self.logbook.tail(node, 2000)


# -- regions ---------------------------------------------------------------------------------------


def leader_of(cluster: StoreCluster, number: int = 1) -> Any:
    """Return the region's leader with the highest term, or None if there is none."""
    peers = [store.peers[number] for store in cluster.stores.values() if number in store.peers]
    leaders = [peer for peer in peers if peer.raft.is_caught_up_leader]
    return max(leaders, key=lambda peer: peer.raft.term, default=None)


def peer_of(cluster: StoreCluster, number: int = 1) -> Any:
    """Wait until the region has a leader, and return that peer."""
    assert cluster.run_ms(10_000, lambda: leader_of(cluster, number) is not None), (
        f"region {number} has no leader"
    )
    return leader_of(cluster, number)


def leading_store(cluster: StoreCluster, number: int = 1) -> tuple[str, Region]:
    """Return the name of the store that leads the region, and its copy of the region."""
    peer = peer_of(cluster, number)
    return peer.raft.node, peer.region


def begin_merge(cluster: StoreCluster, source: int, target: int) -> str:
    """Propose the merge as soon as no peer lags. Return the store that leads the source."""
    peer = peer_of(cluster, source)
    store = cluster.stores[peer.raft.node]
    assert cluster.run_ms(3000, lambda: peer.changes.merge_into(target) is None)
    store.work()
    return store.env.node


def run_verb(cluster: StoreCluster, verb: str, number: int = 1, **arguments: Any) -> None:
    """Run one of ``verbs`` on the region's leader, and wait for it to finish."""
    name, _ = leading_store(cluster, number)
    answer = cluster.stores[name].control(verb, {"region": number, **arguments})
    assert answer["started"], answer
    cluster.run_ms(1500)


def split(cluster: StoreCluster, key: bytes | str, new_id: int, number: int = 1) -> None:
    """Split off the keys below ``key`` as region ``new_id``, with peers 10 * new_id + 1 and so on."""
    ids = [
        10 * new_id + position
        for position, _ in enumerate(leading_store(cluster, number)[1].peers, 1)
    ]
    run_verb(cluster, "split", number, key=key, id=new_id, peers=ids)


def regions(cluster: StoreCluster) -> dict[str, list[int]]:
    """Return the region ids on each store."""
    return {name: sorted(store.peers) for name, store in cluster.stores.items()}


def count_equal_replicas(cluster: StoreCluster, number: int = 1) -> int:
    """Assert that all replicas of the region are equal, and return their number."""
    dumps = [
        store.control("dump", {"region": number})
        for store in cluster.stores.values()
        if number in store.peers
    ]
    assert len({(dump["applied"], dump["digest"]) for dump in dumps}) == 1, dumps
    return len(dumps)


def compare(cluster: StoreCluster, safe_point: int = 0) -> Any:
    """Run splitbrain's replica consistency check, and return its result."""

    async def current_safe_point() -> int:
        return safe_point

    pacer: Any = SimpleNamespace(monotonic_ns=lambda: cluster.now, sleep=asyncio.sleep)
    testbed: Any = SimpleNamespace(node=cluster.hosts.__getitem__)
    check = ReplicaCheck(
        testbed, cluster.nodes, pacer, limit_s=5.0, poll_s=0.05, safe_point=current_safe_point
    )
    return cluster.loop.run_until_complete(check.run())


# -- clients ---------------------------------------------------------------------------------------


def serve(cluster: StoreCluster, key: bytes, make: Callable[[m.Context], Any]) -> Any:
    """Send a request to the leader of the key's region, retrying until it succeeds."""
    transactional = cluster.options.get("mode") == "txn"
    stored_key = encode_key(key) if transactional else key
    for _ in range(50):
        holders = [
            peer
            for store in cluster.stores.values()
            for peer in store.peers.values()
            if peer.raft.is_caught_up_leader and peer.region.covers(stored_key)
        ]
        if holders:
            peer = max(holders, key=lambda holder: holder.raft.term)
            epoch = peer.region.epoch
            context = m.Context(peer.region_id, epoch.conf_version, epoch.version)
            reply = cluster.call(peer.raft.node, make(context), 2000)
            if reply is not None:
                error = reply.region_error if transactional else reply.error
                if error is None:
                    return reply
        cluster.run_ms(200)
    raise AssertionError(f"no store serves {key!r}")


def put(cluster: StoreCluster, key: bytes, value: bytes = b"v") -> None:
    serve(cluster, key, lambda at: m.RawPut(key, value, at))


def get(cluster: StoreCluster, key: bytes) -> bytes | None:
    value: bytes | None = serve(cluster, key, lambda at: m.RawGet(key, at)).value
    return value


def prewrite(key: bytes, value: bytes | None, start: int, **options: Any) -> txn.Prewrite:
    """Build a prewrite of one key. A value of None deletes the key."""
    kind = txn.MutationKind.DELETE if value is None else txn.MutationKind.PUT
    return txn.Prewrite((txn.Mutation(kind, key, value or b""),), key, start, **options)


def commit(cluster: StoreCluster, key: bytes, start: int, at_ts: int) -> Any:
    return serve(cluster, key, lambda at: txn.Commit((key,), start, at_ts, context=at))


def write(
    cluster: StoreCluster, key: bytes, value: bytes | None, start: int, at_ts: int
) -> None:
    """Run a single-key transaction with two-phase commit."""
    reply = serve(cluster, key, lambda at: prewrite(key, value, start, context=at))
    assert reply.errors == ()
    assert commit(cluster, key, start, at_ts).error is None


def call_pd(cluster: StoreCluster, request: Any) -> Any:
    """Send a request to the placement driver's leader, and return its reply."""
    for name in cluster.options["pd"]:
        reply = cluster.call(name, request, 1000)
        if reply is not None and reply.error is None:
            return reply
    return None


def allocate_ts(cluster: StoreCluster) -> int:
    """Allocate a timestamp from the placement driver."""
    reply = call_pd(cluster, pd.Tso())
    return compose_ts(reply.physical, reply.logical)


def read(cluster: StoreCluster, key: bytes, version: int) -> txn.GetReply:
    reply: txn.GetReply = serve(cluster, key, lambda at: txn.Get(key, version, at))
    return reply
