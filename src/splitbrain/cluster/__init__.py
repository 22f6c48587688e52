"""minitikv, the bundled reference cluster: a small TiKV-like store, written for readability.

    raft       the consensus core
    storage    a store's log and a region's state machine
    store      the store, which combines Raft and storage
    mvcc       the transaction rules
    pd         the placement driver (PD)
    messages   requests, replies and messages between nodes
    client     the raw and transactional clients
    rpc        TiKV's protocol over gRPC
    frontends  the MySQL and MongoDB protocols
    edge       proxies for devices with an unreliable network link
    bugs       seeded bugs, which test splitbrain's checkers
    factory    creates a node for any Env
    node       runs a node as a real process

This package exports the client library (see ``connection``). The names are imported lazily, so that
simulations do not load gRPC.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from splitbrain.cluster.client.options import ClientOptions, TxnOptions
    from splitbrain.cluster.connection import Client, connect
    from splitbrain.env.grpc_channels import Tls

__all__ = ["Client", "ClientOptions", "Tls", "TxnOptions", "connect"]

_HOMES = {
    "Client": "splitbrain.cluster.connection",
    "ClientOptions": "splitbrain.cluster.client.options",
    "Tls": "splitbrain.env.grpc_channels",
    "TxnOptions": "splitbrain.cluster.client.options",
    "connect": "splitbrain.cluster.connection",
}


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module 'splitbrain.cluster' has no attribute {name!r}")
    import importlib

    return getattr(importlib.import_module(_HOMES[name]), name)
