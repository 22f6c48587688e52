"""Model stores and regions without data, which send heartbeats to PD's core and execute its steps.

As in TiKV, a region executes a step only if the step is valid and names the current epoch. Steps
that TiKV would reject are collected in ``refused``.
"""

from __future__ import annotations

from random import Random

import msgspec

from splitbrain.cluster.messages import pd, pd_types
from splitbrain.cluster.messages.pd import SetStoreState
from splitbrain.cluster.messages.pd_types import PeerChangeKind, StoreState
from splitbrain.cluster.messages.region import Epoch, Peer, PeerRole, Region
from splitbrain.cluster.pd.cluster import Cluster
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.cluster.pd.control import run_verb
from splitbrain.cluster.pd.operators import is_joint
from splitbrain.cluster.pd.state import Change, PdState, SaveRegions

VOTER, LEARNER = PeerRole.VOTER, PeerRole.LEARNER
INCOMING, DEMOTING = PeerRole.INCOMING_VOTER, PeerRole.DEMOTING_VOTER
SECOND = 1_000_000_000
MB = 1 << 20


def has_quorum(region: Region, alive: set[int]) -> bool:
    """Whether a majority of the voters is alive (of both halves, in a joint configuration)."""
    for roles in ((VOTER, INCOMING), (VOTER, DEMOTING)):
        voters = [peer.store_id in alive for peer in region.peers if peer.role in roles]
        if 2 * sum(voters) <= len(voters):
            return False
    return True


class Farm:
    """Equally sized regions that start on the first ``replicas`` stores, led by store 1."""

    def __init__(self, stores, regions, *, dcs=0, seed=1, loss=0.0, start=None, **options):
        self.config = PdConfig(node="n1", nodes=("n1",), **options)
        self.random = Random(seed)
        self.loss = loss
        self.now_ns = 0
        self.ids = 10_000
        self.alive = set(range(1, stores + 1))
        self.silent_s = dict.fromkeys(self.alive, 0.0)
        self.state = PdState(replicas=self.config.replicas)
        self.refused, self.moves, self.done_steps = [], 0, []
        store_ids = start or range(1, self.config.replicas + 1)
        self.regions, self.leaders, self.terms, self.lagging_peers = {}, {}, {}, {}
        for number in range(regions):
            first = b"" if number == 0 else b"%04d" % number
            last = b"" if number == regions - 1 else b"%04d" % (number + 1)
            peers = tuple(Peer(self.allocate_ids(1), store_id) for store_id in store_ids)
            self.add_region(
                Region(100 + number, first, last, Epoch(), peers), peers[0].store_id
            )
        first_region = msgspec.structs.replace(self.regions[100], start=b"", end=b"")
        for number in sorted(self.alive):
            labels = (("dc", f"dc{(number - 1) % dcs}"),) if dcs else ()
            meta = pd_types.StoreMeta(number, f"n{number}", labels=labels)
            bootstrap = pd.Bootstrap(meta, first_region)
            if not self.state.is_bootstrapped:
                assert self.state.apply(Change(bootstrap)).error is None
            else:
                self.state.apply(Change(pd.PutStore(meta)))
        self.size = 10 * MB
        self.replace_pd_leader()

    def replace_pd_leader(self) -> None:
        """Give PD a new leader, which has the replicated state but no heartbeats yet."""
        self.cluster = Cluster(self.config, self.state, 1, self.now_ns)

    def allocate_ids(self, count: int) -> int:
        self.ids += count
        return self.ids - 1

    def add_region(self, region: Region, leader: int, term: int = 6) -> None:
        self.regions[region.id] = region
        self.leaders[region.id] = leader
        self.terms[region.id] = term
        self.lagging_peers.setdefault(region.id, {})

    # -- time

    def run(self, seconds: int) -> None:
        """Run one round of heartbeats per second."""
        for _ in range(seconds):
            self.now_ns += SECOND
            for store_id in self.silent_s:
                is_alive = store_id in self.alive
                self.silent_s[store_id] = 0.0 if is_alive else self.silent_s[store_id] + 1
                if is_alive:
                    region_count = sum(
                        r.peer_on(store_id) is not None for r in self.regions.values()
                    )
                    stats = pd_types.StoreStats(region_count=region_count)
                    heartbeat = pd.StoreHeartbeat(store_id, stats)
                    self.cluster.store_heartbeat(heartbeat, self.now_ns)
            for change in self.cluster.schedule(self.now_ns, self.allocate_ids):
                assert isinstance(change, SetStoreState)
                self.state.apply(Change(change))
                self.cluster.changed(change)
            for region_id in sorted(self.regions):
                self.heartbeat(region_id)
            self.state.apply(SaveRegions(tuple(self.cluster.regions_to_save.values())))
            self.cluster.regions_to_save.clear()

    def settle(self, seconds_max: int = 400) -> None:
        """Run until nothing has moved for a minute. Fail if regions keep moving."""
        still_s = 0
        for _ in range(seconds_max):
            moves = self.moves
            self.run(1)
            still_s = still_s + 1 if self.moves == moves else 0
            if still_s == 60:
                return
        raise AssertionError(f"still moving after {seconds_max} s: {self.done_steps[-5:]}")

    def heartbeat(self, region_id: int) -> None:
        """Send a heartbeat, and another one after each step that was executed."""
        for _ in range(20):
            region = self.regions[region_id]
            self.elect(region)
            leader = region.peer_on(self.leaders[region_id])
            if leader is None or leader.store_id not in self.alive:
                return
            step = self.send_heartbeat(region, leader)
            if step is None or self.random.random() < self.loss:
                return
            self.execute(region, leader, step)

    def send_heartbeat(self, region, leader):
        lagging = self.lagging_peers[region.id]
        for peer in region.peers:
            if peer.id in lagging and peer.store_id in self.alive:
                lagging[peer.id] -= 1
                if lagging[peer.id] <= 0:
                    del lagging[peer.id]
        reply = self.cluster.region_heartbeat(
            pd.RegionHeartbeat(
                region,
                leader,
                self.terms[region.id],
                tuple(
                    pd_types.DownPeer(peer, self.silent_s[peer.store_id])
                    for peer in region.peers
                    if self.silent_s[peer.store_id] > 3
                ),
                tuple(peer for peer in region.peers if peer.id in lagging),
                self.size,
            ),
            self.now_ns,
        )
        assert reply.error is None, reply.error
        assert reply.epoch == region.epoch
        return reply.step

    def elect(self, region) -> None:
        """If the leader is dead and a majority is alive, make another voter the leader."""
        if self.leaders[region.id] not in self.alive and has_quorum(region, self.alive):
            candidates = [
                peer.store_id
                for peer in region.peers
                if peer.role in (VOTER, INCOMING) and peer.store_id in self.alive
            ]
            self.leaders[region.id] = candidates[0]
            self.terms[region.id] += 1

    # -- steps

    def execute(self, region, leader, step) -> None:
        if isinstance(step, pd_types.StepTransferLeader):
            peer = region.peer_on(step.peer.store_id)
            if peer is None or peer.role is not VOTER:
                self.refused.append((region, step))
                return
            if peer.store_id not in self.alive:
                return  # the target does not respond
            self.leaders[region.id] = peer.store_id
            self.terms[region.id] += 1
        elif isinstance(step, pd_types.StepSplit):
            self.split(region, step.keys[0])
        elif isinstance(step, pd_types.StepMerge):
            return  # as if one peer lagged forever
        else:
            if not has_quorum(region, self.alive):
                return  # the change is proposed, but never committed
            peers = self.peers_after(region, leader, step.changes)
            if peers is None:
                self.refused.append((region, step))
                return
            count = len(step.changes) or sum(
                peer.role in (INCOMING, DEMOTING) for peer in region.peers
            )
            epoch = Epoch(region.epoch.conf_version + count, region.epoch.version)
            self.regions[region.id] = msgspec.structs.replace(region, epoch=epoch, peers=peers)
            assert has_quorum(self.regions[region.id], self.alive), (
                "a step left the region without a majority"
            )
        self.moves += 1
        self.done_steps.append((self.now_ns // SECOND, region.id, step))

    def peers_after(self, region, leader, changes):
        """Return the peers after the changes, or None if TiKV would reject them."""
        peers = {peer.store_id: peer for peer in region.peers}
        if not changes:
            if not is_joint(region) or leader.role is DEMOTING:
                return None
            new_roles = {INCOMING: VOTER, DEMOTING: LEARNER}
            return tuple(
                msgspec.structs.replace(peer, role=new_roles.get(peer.role, peer.role))
                for peer in region.peers
            )
        if is_joint(region):
            return None
        is_joint_change = len(changes) > 1
        for change in changes:
            existing = peers.get(change.peer.store_id)
            if existing is not None and existing.id != change.peer.id:
                return None
            peer = self.peer_after(existing, leader, change, joint=is_joint_change)
            if peer == "refused":
                return None
            if peer is None:
                del peers[change.peer.store_id]
            else:
                peers[peer.store_id] = peer
                if existing is None:
                    self.lagging_peers[region.id][peer.id] = 2
        return tuple(peers.values())

    def peer_after(self, existing, leader, change, *, joint):
        kind, peer = change.kind, change.peer
        if kind is PeerChangeKind.REMOVE:
            is_voter = existing is not None and existing.role is VOTER
            if existing is None or peer.id == leader.id or (joint and is_voter):
                return "refused"
            return None
        if kind is PeerChangeKind.ADD_VOTER:
            if existing is not None and existing.role is VOTER:
                return "refused"
            role = INCOMING if joint else VOTER
        else:
            if existing is not None and (existing.role is not VOTER or not joint):
                return "refused"
            role = LEARNER if existing is None else DEMOTING
        return msgspec.structs.replace(peer, role=role)

    def split(self, region, key) -> None:
        epoch = Epoch(region.epoch.conf_version, region.epoch.version + 1)
        leader = self.leaders[region.id]
        peers = tuple(Peer(self.allocate_ids(1), p.store_id, p.role) for p in region.peers)
        left = Region(self.allocate_ids(1), region.start, key, epoch, peers)
        self.add_region(left, leader)
        self.regions[region.id] = msgspec.structs.replace(region, start=key, epoch=epoch)

    # -- observations

    def leaders_by_store(self) -> list[int]:
        """The number of regions that each store leads."""
        leaders = list(self.leaders.values())
        return [leaders.count(store_id) for store_id in sorted(self.silent_s)]

    def peers_by_store(self) -> list[int]:
        """The number of peers on each store."""
        store_ids = [peer.store_id for r in self.regions.values() for peer in r.peers]
        return [store_ids.count(store_id) for store_id in sorted(self.silent_s)]

    def whole(self) -> bool:
        """Whether every region has exactly the configured number of voters, and no other peers."""
        return all(
            [peer.role for peer in region.peers] == [VOTER] * self.config.replicas
            for region in self.regions.values()
        )

    # -- administration

    def order(self, verb: str, **arguments) -> bool:
        """Run a control verb, and return whether it was started."""
        result = run_verb(self.cluster, self.now_ns, 0, self.allocate_ids, verb, arguments)
        if isinstance(result, bool):
            return result
        self.state.apply(result)
        return True

    def offline(self, store_id: int) -> None:
        change = SetStoreState(store_id, StoreState.OFFLINE)
        assert self.state.apply(Change(change)).error is None
        self.cluster.changed(change)
