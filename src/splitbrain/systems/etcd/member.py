"""A connection to one etcd member. Errors are classified strictly."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final

import grpc
import grpc.aio
import msgspec

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain import Definite, Grpc, Undetermined, proxied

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
    "etcdserver: not leader": "not-leader",
    "etcdserver: bad leader transferee": "refused",
    "etcdserver: unhealthy cluster": "refused",
    "etcdserver: re-configuration failed due to not enough started members": "refused",
    "etcdserver: permission denied": "no-permission",
    "etcdserver: user name is empty": "no-login",
    "etcdserver: invalid auth token": "no-login",
    "etcdserver: revision of auth store is old": "no-login",
    "auth: revision in header is old": "no-login",
    "etcdserver: authentication failed, invalid user ID or password": "no-login",
    "etcdserver: authentication is not enabled": "no-login",
}
"""Error messages that mean a definite failure, mapped to the codes used in histories."""

_UNDETERMINED: Final[Mapping[str, str]] = {
    "etcdserver: mvcc: database space exceeded": "no-space",
    "etcdserver: leader changed": "leader-changed",
    "etcdserver: server stopped": "stopped",
}


_METHODS: Final[Mapping[type, tuple[str, Any]]] = {
    pb.RangeRequest: ("/etcdserverpb.KV/Range", pb.RangeResponse),
    pb.PutRequest: ("/etcdserverpb.KV/Put", pb.PutResponse),
    pb.DeleteRangeRequest: ("/etcdserverpb.KV/DeleteRange", pb.DeleteRangeResponse),
    pb.TxnRequest: ("/etcdserverpb.KV/Txn", pb.TxnResponse),
    pb.StatusRequest: ("/etcdserverpb.Maintenance/Status", pb.StatusResponse),
    pb.AuthenticateRequest: ("/etcdserverpb.Auth/Authenticate", pb.AuthenticateResponse),
    pb.LeaseGrantRequest: ("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantResponse),
    pb.LeaseRevokeRequest: ("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeResponse),
    pb.LeaseLeasesRequest: ("/etcdserverpb.Lease/LeaseLeases", pb.LeaseLeasesResponse),
    pb.HashKVRequest: ("/etcdserverpb.Maintenance/HashKV", pb.HashKVResponse),
    pb.LockRequest: ("/v3lockpb.Lock/Lock", pb.LockResponse),
    pb.CompactionRequest: ("/etcdserverpb.KV/Compact", pb.CompactionResponse),
    pb.DefragmentRequest: ("/etcdserverpb.Maintenance/Defragment", pb.DefragmentResponse),
    pb.MoveLeaderRequest: ("/etcdserverpb.Maintenance/MoveLeader", pb.MoveLeaderResponse),
    pb.MemberListRequest: ("/etcdserverpb.Cluster/MemberList", pb.MemberListResponse),
    pb.MemberAddRequest: ("/etcdserverpb.Cluster/MemberAdd", pb.MemberAddResponse),
    pb.MemberRemoveRequest: ("/etcdserverpb.Cluster/MemberRemove", pb.MemberRemoveResponse),
}
_KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"
_WATCH: Final = "/etcdserverpb.Watch/Watch"
_RETRY_POLICY: Final = {
    "name": [
        {"service": "etcdserverpb.KV", "method": name}
        for name in ("Range", "Put", "DeleteRange")
    ],
    "waitForReady": True,
    "retryPolicy": {
        "maxAttempts": 5,
        "initialBackoff": "0.1s",
        "maxBackoff": "1s",
        "backoffMultiplier": 2,
        "retryableStatusCodes": ["UNAVAILABLE"],
    },
}
"""Transactions are not retried, because a failed comparison would not show which attempt failed."""
_RETRY_OPTIONS: Final = {
    "grpc.enable_retries": 1,
    "grpc.service_config": msgspec.json.encode({"methodConfig": [_RETRY_POLICY]}).decode(),
}
_Metadata = tuple[tuple[str, str], ...]
_NEEDS_LEADER: Final[_Metadata] = (("hasleader", "true"),)
"""Makes a leaderless member reject a request instead of waiting, which could leave it undecided."""


def outcome(code: grpc.StatusCode, text: str) -> Definite | Undetermined:
    """Convert a failed call to ``Definite`` or ``Undetermined``.

    The classification uses the error message. The gRPC status code is too coarse, because
    ``UNAVAILABLE`` covers rejections, timeouts and broken connections. A request has certainly
    failed only if the member rejected it *before* proposing it to the cluster. After the following
    errors, the outcome is unknown:

        etcdserver: mvcc: database space exceeded    the write that exceeds the quota is still
            applied
        etcdserver: request timed out                the request was proposed, and may still commit
        etcdserver: server stopped                   the request may have been proposed
        etcdserver: leader changed                   occurs only for reads, which change nothing

    >>> outcome(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
    Definite('no-leader: etcdserver: no leader')
    >>> outcome(grpc.StatusCode.UNAVAILABLE, "Socket closed")
    Undetermined('connection-lost: Socket closed')
    """
    if text in _DEFINITE:
        return Definite(_DEFINITE[text], text)
    if code is grpc.StatusCode.UNIMPLEMENTED:  # the server is too old, or is not etcd
        return Definite("not-supported", text)
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return Undetermined("timeout", "no response before the deadline")
    if text.startswith(("etcdserver: request timed out", "context deadline exceeded")):
        return Undetermined("timeout", text)
    connection_lost = code is grpc.StatusCode.UNAVAILABLE and not text.startswith(
        "etcdserver: "
    )
    return Undetermined(
        _UNDETERMINED.get(text, "connection-lost" if connection_lost else "unknown-error"), text
    )


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for connecting to members.

    Attributes:
        timeout_s: the timeout for one request.
        credentials: the gRPC channel credentials for TLS.
        user: the user to log in as, or "" to skip the login.
    """

    timeout_s: float
    credentials: Any = None
    user: str = ""
    password: str = ""


class Member:
    """Sends requests only to the member at ``address``."""

    def __init__(self, address: str, access: Access) -> None:
        self._address = address
        self._access = access
        self._token = ""
        self._channel: Any = None
        self._retries = False
        self._grows_window = True

    def enable_retries(self) -> None:
        """Let gRPC resend reads, puts and deletes. Call this before the first request."""
        self._retries = True

    def limit_buffering(self) -> None:
        """Keep gRPC's window small, so that a slow reader blocks the member. Call this first."""
        self._grows_window = False

    @property
    def retries(self) -> bool:
        return self._retries

    async def _open_channel(self) -> Any:
        """Return the channel. It is created on first use, so that it follows the caller's route."""
        if self._channel is None:
            target, access = await proxied(self._address), self._access
            options: dict[str, Any] = {
                **dict(Grpc.CHANNEL_OPTIONS),
                # Connecting can be slow (TLS to a busy member), so gRPC must wait for the timeout.
                "grpc.min_reconnect_backoff_ms": round(1000 * access.timeout_s),
                "grpc.default_authority": self._address,  # the name in the certificate
                **(_RETRY_OPTIONS if self._retries else {}),
                **({} if self._grows_window else {"grpc.http2.bdp_probe": 0}),
            }
            self._channel = self._channel or (
                grpc.aio.insecure_channel(target, tuple(options.items()))
                if access.credentials is None
                else grpc.aio.secure_channel(target, access.credentials, tuple(options.items()))
            )
        return self._channel

    async def ask(
        self, request: Any, *, leaderless: bool = False, timeout_s: float | None = None
    ) -> Any:
        """Send a request and return the response.

        A member that has no leader rejects the request, unless ``leaderless`` is set.

        Raises:
            Definite: the request had no effect.
            Undetermined: the outcome is unknown.
        """
        if self._access.user and not self._token:
            await self._log_in()
        try:
            return await self._send(
                request,
                () if leaderless else _NEEDS_LEADER,
                timeout_s or self._access.timeout_s,
            )
        except Definite as rejection:
            if rejection.code == "no-login":
                # The token has expired, so the next request must log in again.
                self._token = ""
            raise

    async def _log_in(self) -> None:
        login = pb.AuthenticateRequest(name=self._access.user, password=self._access.password)
        try:
            self._token = (await self._send(login, _NEEDS_LEADER, self._access.timeout_s)).token
        except Undetermined as error:  # only the login was sent, not the request
            raise Definite(error.code, error.detail) from None

    async def renew(self, lease: int, *, timeout_s: float | None = None) -> None:
        """Send one keep-alive for a lease. It raises the same errors as ``ask``."""
        if self._access.user and not self._token:
            await self._log_in()
        call = (await self._open_channel()).stream_stream(
            _KEEP_ALIVE,
            request_serializer=pb.LeaseKeepAliveRequest.SerializeToString,
            response_deserializer=pb.LeaseKeepAliveResponse.FromString,
        )(timeout=timeout_s or self._access.timeout_s, metadata=self._login())
        try:
            response = None
            # Either error means that the call has ended.
            with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
                await call.write(pb.LeaseKeepAliveRequest(id=lease))
                response = await call.read()
            if not isinstance(response, pb.LeaseKeepAliveResponse):
                raise outcome(await call.code(), await call.details() or "")
        finally:
            call.cancel()
        if response.ttl <= 0:
            raise Definite("no-lease", "the keep-alive did not find the lease")

    @contextlib.asynccontextmanager
    async def watch_stream(self) -> AsyncIterator[Any]:
        """Open a watch stream, which has no deadline and stays open if the member has no leader.

        Raises:
            Definite: the stream could not be opened, or it broke.
        """
        if self._access.user:  # a token may expire while a stream is open
            self._token = ""
            await self._log_in()
        call = (await self._connected(self._access.timeout_s)).stream_stream(
            _WATCH,
            request_serializer=pb.WatchRequest.SerializeToString,
            response_deserializer=pb.WatchResponse.FromString,
        )(metadata=self._login())
        try:
            yield call
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
            failure = outcome(await call.code(), await call.details() or "")
            raise Definite(failure.code, failure.detail) from None
        finally:
            call.cancel()

    async def _connected(self, timeout_s: float) -> Any:
        channel = await self._open_channel()
        try:
            await Grpc.wait_connected(channel, f"cannot connect to {self._address}", timeout_s)
        except ConnectionError as error:
            raise Definite("no-connection", str(error)) from None
        return channel

    async def _send(self, request: Any, metadata: _Metadata, timeout_s: float) -> Any:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        channel = await self._connected(timeout_s)
        path, response_type = _METHODS[type(request)]
        method = channel.unary_unary(
            path,
            request_serializer=type(request).SerializeToString,
            response_deserializer=response_type.FromString,
        )
        try:
            return await method(
                request, timeout=deadline - loop.time(), metadata=(*metadata, *self._login())
            )
        except grpc.aio.AioRpcError as error:
            failure = outcome(error.code(), error.details() or "")
            if self._retries and isinstance(request, pb.PutRequest | pb.DeleteRangeRequest):
                # gRPC does not report whether an earlier attempt was sent.
                failure = Undetermined(failure.code, failure.detail)
            raise failure from None

    def _login(self) -> _Metadata:
        return (("token", self._token),) if self._token else ()

    async def close(self) -> None:
        if self._channel is not None:
            await self._channel.close()
