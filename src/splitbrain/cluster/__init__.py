"""minitikv, the bundled reference cluster: a small TiKV, written to be read.

    raft       the consensus core
    storage    a store's log, and the state machine of a region
    store      the store, which joins the two
    mvcc       the rules of transactions
    pd         the placement driver
    messages   requests, replies, and messages between nodes
    client     the client
    rpc        TiKV's protocol over gRPC
    frontends  MySQL's and MongoDB's protocols
    edge       proxies for devices with an unreliable link
    bugs       seeded bugs, which test splitbrain's checkers
    factory    creates a node for any Env
    node       the process of a real node

The public names are those of the client as a library (see ``connection``).  They are loaded lazily, so
that simulations do not load gRPC.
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
