"""Whether a failed request was certainly not carried out, or its outcome is unknown.

The text of an error decides.  The status code of gRPC is too coarse: ``UNAVAILABLE`` stands for a
refusal, a timeout and a broken connection alike.  A request has certainly failed only if the member
refused it *before* it proposed it to the cluster.  After these errors the outcome is unknown:

    etcdserver: mvcc: database space exceeded    the write that exceeds the quota is carried out, too
    etcdserver: request timed out                it was proposed, and may still be decided
    etcdserver: server stopped                   likewise
    etcdserver: leader changed                   only for reads, which change nothing
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import grpc

from splitbrain.errors import Definite, Undetermined

_DEFINITE: Final[Mapping[str, str]] = {
    "etcdserver: no leader": "no-leader",
    "raft proposal dropped": "no-leader",
    "etcdserver: too many requests": "too-many-requests",
    "etcdserver: not capable": "not-ready",
    "etcdserver: rpc not supported for learner": "not-supported",
    "etcdserver: key is not provided": "refused",
    "etcdserver: request is too large": "refused",
    "etcdserver: too many operations in txn request": "refused",
    "etcdserver: duplicate key given in txn request": "refused",
    "etcdserver: mvcc: required revision has been compacted": "collected",
    "etcdserver: mvcc: required revision is a future revision": "refused",
    "etcdserver: requested lease not found": "no-lease",
    "etcdserver: permission denied": "no-permission",
    "etcdserver: user name is empty": "no-login",
    "etcdserver: invalid auth token": "no-login",
    "etcdserver: revision of auth store is old": "no-login",
    "auth: revision in header is old": "no-login",
    "etcdserver: authentication failed, invalid user ID or password": "no-login",
    "etcdserver: authentication is not enabled": "no-login",
}
"""Error texts, with their codes in the history."""

_UNDETERMINED: Final[Mapping[str, str]] = {
    "etcdserver: mvcc: database space exceeded": "no-space",
    "etcdserver: leader changed": "leader-changed",
    "etcdserver: server stopped": "stopped",
}


def outcome(code: grpc.StatusCode, text: str) -> Definite | Undetermined:
    """The exception for a failed call.

    >>> outcome(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
    Definite('no-leader: etcdserver: no leader')
    >>> outcome(grpc.StatusCode.UNAVAILABLE, "Socket closed")
    Undetermined('connection-lost: Socket closed')
    """
    if text in _DEFINITE:
        return Definite(_DEFINITE[text], text)
    if code is grpc.StatusCode.UNIMPLEMENTED:  # no such method: another server, or an old one
        return Definite("not-supported", text)
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return Undetermined("timeout", "no answer in time")
    if text.startswith(("etcdserver: request timed out", "context deadline exceeded")):
        return Undetermined("timeout", text)
    connection_lost = code is grpc.StatusCode.UNAVAILABLE and not text.startswith(
        "etcdserver: "
    )
    return Undetermined(
        _UNDETERMINED.get(text, "connection-lost" if connection_lost else "unknown-error"), text
    )
