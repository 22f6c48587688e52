"""Makes the shells of a node for any Env: a store, a member of the placement driver, or both.

Both share the node's Env.  They have different files, and the type of a message decides which one
receives it.  A message to the same node does not use the network: it is delivered in a later callback.

A seeded bug replaces a class; the classes are chosen here, once, when the node is made.  The placement
driver always has the correct Raft core, so that a bug in the stores' core affects only the stores.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from splitbrain.cluster.bugs import with_bugs
from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.messages import PdRaftBatch
from splitbrain.cluster.messages.pd_types import PdNotLeader
from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.pd.cluster import PD_MESSAGES, Waiting
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.cluster.pd.node import PdNode
from splitbrain.cluster.pd.oracle import Oracle, Tso
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.store.changes import Changes
from splitbrain.cluster.store.peer import Peer
from splitbrain.cluster.store.reads import Reads
from splitbrain.cluster.store.store import Store
from splitbrain.env import Env, Shell, Transport

Receive = Callable[[str, Any], None]

NO_STORE = "pd"
"""The role in the status of a node that has no store, only a member of the placement driver."""
PD_VERB_PREFIX = "pd-"
"""The prefix of verbs of the control socket for the placement driver's member."""


class SharedEnv:
    """The Env of one of a node's shells."""

    def __init__(self, env: Env, receive: Receive) -> None:
        self.node = env.node
        self.peers = env.peers
        self.clock = env.clock
        self.random = env.random
        self.disk = env.disk
        self.transport: Transport = _LoopbackTransport(env, receive)
        self.event = env.event
        self.log = env.log


class _LoopbackTransport:
    """Sends to other nodes; messages to the same node are delivered by a callback."""

    def __init__(self, env: Env, receive: Receive) -> None:
        self._node = env.node
        self._clock = env.clock
        self._send_to_peer = env.transport.send
        self._receive = receive

    def send(self, to: str, message: Any) -> None:
        if to == self._node:
            now_ns = self._clock.monotonic_ns()
            self._clock.call_at(now_ns, partial(self._receive, to, message))
        else:
            self._send_to_peer(to, message)


class Shells:
    """The store and the member of the placement driver of a node; one of them may be missing.

    Args:
        make_store: makes the store; None: the node has none.
        make_pd: makes the member of the placement driver; None: the node has none.
    """

    def __init__(
        self,
        env: Env,
        make_store: Callable[[Env], Shell] | None,
        make_pd: Callable[[Env], Shell] | None,
    ) -> None:
        self._transport = env.transport
        self._node = env.node
        shared = SharedEnv(env, self.on_message)
        self._pd = None if make_pd is None else make_pd(shared)
        self._store = None if make_store is None else make_store(shared)

    def start(self) -> None:
        if self._pd is not None:
            self._pd.start()
        if self._store is not None:
            self._store.start()

    def on_message(self, sender: str, message: Any) -> None:
        """Pass a message to its receiver; requests to a missing member of PD are refused."""
        if type(message) not in PD_MESSAGES:
            if self._store is None:
                raise TypeError(f"{self._node} has no store for a {type(message).__name__}")
            self._store.on_message(sender, message)
        elif self._pd is not None:
            self._pd.on_message(sender, message)
        elif type(message) is not PdRaftBatch:
            Waiting(self._transport, sender, message).refuse(PdNotLeader())

    def status(self) -> Mapping[str, Any]:
        """The store's status, with that of the PD member as ``member``, and the probes of both.

        Without a store: the role ``NO_STORE``, and the leader of the placement driver.
        """
        member = {} if self._pd is None else dict(self._pd.status())
        if self._store is None:
            status = {"node": self._node, "role": NO_STORE, "leader": member.get("leader", "")}
        else:
            status = dict(self._store.status())
        if self._pd is not None:
            status["probes"] = {**status.get("probes", {}), **member.pop("probes", {})}
            status["member"] = member
        return status

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Serve a verb of the store or, with the prefix ``pd-``, of the PD member."""
        if verb == "status":
            return self.status()
        if not verb.startswith(PD_VERB_PREFIX):
            if self._store is not None:
                return self._store.control(verb, arguments)
            if verb == "regions":
                return {"regions": []}
            raise ValueError(f"{verb}: this node has no store")
        if self._pd is None:
            raise ValueError(f"{verb}: this node has no member of the placement driver")
        return self._pd.control(verb.removeprefix(PD_VERB_PREFIX), arguments)


# -- correct classes, or those with seeded bugs ----------------------------------------------------


def build_store(config: StoreConfig, env: Env) -> Store:
    """One store, not yet started.

    Raises:
        UnknownName: ``config.bugs`` has an unknown bug.
        ValueError: configuration and Env have different nodes.
    """
    if config.node != env.node:
        raise ValueError(f"store configured as {config.node!r} is to run as node {env.node!r}")
    bugs = config.bugs
    return Store(
        config,
        env,
        raft_class=with_bugs(Raft, bugs),
        peer_class=with_bugs(Peer, bugs),
        reads_class=with_bugs(Reads, bugs),
        changes_class=with_bugs(Changes, bugs),
        mvcc_class=with_bugs(Mvcc, bugs),
    )


def build_pd(config: PdConfig, env: Env) -> PdNode:
    """One member of the placement driver, not yet started.

    Raises:
        UnknownName: ``config.bugs`` has an unknown bug.
        ValueError: configuration and Env have different nodes.
    """
    if config.node != env.node:
        raise ValueError(f"pd configured as {config.node!r} is to run as node {env.node!r}")
    bugs = config.bugs
    return PdNode(
        config, env, oracle_class=with_bugs(Oracle, bugs), tso_class=with_bugs(Tso, bugs)
    )


def build_node(store: StoreConfig | None, pd: PdConfig | None, env: Env) -> Shell:
    """The shell of a node, not yet started: a store, a member of the placement driver, or both.

    Raises:
        UnknownName: a configuration has an unknown bug.
        ValueError: configuration and Env have different nodes, or neither role is configured.
    """
    if store is not None and not store.pd:
        return build_store(store, env)
    if store is None and pd is None:
        raise ValueError(f"{env.node} is to run nothing: neither a store nor a member of PD")
    make_store = None if store is None else partial(build_store, store)
    make_pd = None if pd is None else partial(build_pd, pd)
    return Shells(env, make_store, make_pd)
