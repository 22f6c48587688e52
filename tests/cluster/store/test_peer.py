"""A single peer, which processes events at given times and emits effects."""

from __future__ import annotations

from types import SimpleNamespace

from splitbrain.cluster import messages as m
from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.storage.logfile import Stored
from splitbrain.cluster.store import effects
from splitbrain.cluster.store.peer import Peer
from splitbrain.cluster.store.regions import first_region, pack_metadata
from splitbrain.cluster.store.views import RegionView, StoreView
from splitbrain.env.random import Random


def test_write_to_a_single_peer_region_emits_the_expected_effects():
    config = StoreConfig(node="n1", nodes=("n1",))
    store = StoreView(
        config,
        SimpleNamespace(random=Random(1), clock=SimpleNamespace(monotonic_ns=int)),
        Mvcc(),
    )
    emitted = []
    peer = Peer(RegionView(store, 1, 1), lambda peer, effect: emitted.append(effect))
    peer.recover(Stored(metadata=pack_metadata(1, first_region([1]))), Raft)

    def take_effects():
        """Return the emitted effects, except those that only report something."""
        observed = effects.Event, effects.Log, effects.ReportRegion, effects.Wake
        actions = [effect for effect in emitted if not isinstance(effect, observed)]
        emitted.clear()
        return actions

    peer.raft.campaign()
    for _ in range(3):  # its own vote, then the first entry of its term
        peer.work(now_ns=0)
        for effect in take_effects():
            peer.on_persisted(effect.ready)
    assert peer.raft.is_caught_up_leader
    take_effects()

    peer.on_request("client", m.RawPut(b"k", b"1"), now_ns=1)
    assert take_effects() == [effects.Flush()]
    peer.propose_queued(now_ns=1)
    peer.work(now_ns=1)
    (write,) = take_effects()
    assert [entry.index for entry in write.ready.entries] == [2]
    peer.on_persisted(write.ready)
    peer.work(now_ns=2)
    assert effects.Send("client", m.RawPutReply()) in take_effects()
