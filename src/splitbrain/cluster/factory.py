"""Builds a node for any Env: a store, a placement driver (PD) member, or both.

A store and a PD member on the same node share its Env. They use separate files, and each message is
routed to one of them by its type. A message that a node sends to itself bypasses the network and is
delivered in a later callback.

A seeded bug replaces a class, and the classes are chosen once, when the node is built. PD always
uses the correct Raft core, so a seeded Raft bug affects only the stores.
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
"""The role that a node reports in its status if it runs only a PD member."""
PD_VERB_PREFIX = "pd-"
"""The prefix of the control socket verbs that are addressed to the PD member."""


class SharedEnv:
    """The Env that a node's store and PD member share."""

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
    """A transport that delivers messages addressed to its own node through a callback."""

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
    """The store and the PD member of one node. Either may be absent.

    Args:
        make_store: creates the store, or None if the node has no store.
        make_pd: creates the PD member, or None if the node has no PD member.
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
        """Route a message to the store or PD member. Without a member, reject PD requests."""
        if type(message) not in PD_MESSAGES:
            if self._store is None:
                raise TypeError(
                    f"node {self._node} cannot handle a {type(message).__name__} message, "
                    "because it does not run a store"
                )
            self._store.on_message(sender, message)
        elif self._pd is not None:
            self._pd.on_message(sender, message)
        elif type(message) is not PdRaftBatch:
            Waiting(self._transport, sender, message).reject(PdNotLeader())

    def status(self) -> Mapping[str, Any]:
        """Return the store's status, with the PD member's status under ``member``.

        The result includes the bug probes of both. A node without a store reports the role
        ``NO_STORE`` and the PD leader.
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
        """Handle a control verb. Verbs with the prefix ``pd-`` go to the PD member."""
        if verb == "status":
            return self.status()
        if not verb.startswith(PD_VERB_PREFIX):
            if self._store is not None:
                return self._store.control(verb, arguments)
            if verb == "regions":
                return {"regions": []}
            raise ValueError(f"cannot run the command {verb}: this node does not run a store")
        if self._pd is None:
            raise ValueError(
                f"cannot run the command {verb}: this node is not a member of the placement "
                "driver"
            )
        return self._pd.control(verb.removeprefix(PD_VERB_PREFIX), arguments)


# -- choosing between correct classes and seeded bugs ---------------------------------------------


def build_store(config: StoreConfig, env: Env) -> Store:
    """Build a store without starting it.

    Raises:
        UnknownName: ``config.bugs`` names an unknown bug.
        ValueError: the configuration and the Env are for different nodes.
    """
    if config.node != env.node:
        raise ValueError(
            f"a store configured as {config.node!r} cannot run on node {env.node!r}"
        )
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
    """Build a PD member without starting it.

    Raises:
        UnknownName: ``config.bugs`` names an unknown bug.
        ValueError: the configuration and the Env are for different nodes.
    """
    if config.node != env.node:
        raise ValueError(
            f"a placement driver member configured as {config.node!r} cannot run on node "
            f"{env.node!r}"
        )
    bugs = config.bugs
    return PdNode(
        config, env, oracle_class=with_bugs(Oracle, bugs), tso_class=with_bugs(Tso, bugs)
    )


def build_node(store: StoreConfig | None, pd: PdConfig | None, env: Env) -> Shell:
    """Build a node's shell (a store, a PD member, or both) without starting it.

    Raises:
        UnknownName: a configuration names an unknown bug.
        ValueError: a configuration and the Env are for different nodes, or both configurations are
            None.
    """
    if store is not None and not store.pd:
        return build_store(store, env)
    if store is None and pd is None:
        raise ValueError(
            f"node {env.node} is configured as neither a store nor a placement driver member"
        )
    make_store = None if store is None else partial(build_store, store)
    make_pd = None if pd is None else partial(build_pd, pd)
    return Shells(env, make_store, make_pd)
