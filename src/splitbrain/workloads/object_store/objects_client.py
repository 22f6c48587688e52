"""The client of the workload ``objects``, which verifies every body that it reads."""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.object_store.requests import (
    ABANDONED,
    CORRUPT,
    DESTRUCTIVE_UPLOAD,
    MISSING_COPY,
    NO_ETAG,
    NO_SUCH_KEY,
    PART_BYTES,
    THROTTLED,
    ObjectRequest,
)
from splitbrain.checkers.result_text import excerpt
from splitbrain.contracts.objects import Objects, StoredObject
from splitbrain.errors import Definite, Undetermined
from splitbrain.history.op import Op
from splitbrain.workloads.clients import SessionClient
from splitbrain.workloads.object_store.bodies import VersionId
from splitbrain.workloads.object_store.responses import require_method, returned

_ETAGS_MAX: Final = 10_000
_THROTTLE_S: Final = 1.1
"""Some hosted stores accept one write a second to each key."""
_OPTIONAL_METHODS: Final = {
    "put-cut": "put_object_partly",
    "multipart-aborted": "upload_and_abort",
    "multipart-resent": "upload_with_resends",
    "copy-onto-itself": "copy_onto_itself",
    "get-suffix": "get_object_tail",
    "get-open-range": "get_object_tail",
    "delete-batch": "delete_object_batch",
}


class ObjectsClient(SessionClient):
    """All clients of a run share the ETags that they receive."""

    _session: Objects

    def __init__(self, opener: Callable[[str], Awaitable[Objects]]) -> None:
        super().__init__(opener)
        self._etags: OrderedDict[tuple[int, int], str] = OrderedDict()

    async def invoke(self, op: Op) -> Op:
        request = ObjectRequest.of(op)
        conditions = self._conditions(op.key, request)
        if method := _OPTIONAL_METHODS.get(request.variant or ""):
            require_method(self._session, method)
        if request.variant == "delete-batch":  # the other two objects never exist
            await self._session.delete_object_batch(_name(op), ("-before", "", "-after"))
            return replace(op, type="ok")
        if op.f == "delete":
            await self._session.delete_object(_name(op), **conditions)
            return replace(op, type="ok")
        if op.f == "put":
            assert request.version is not None
            assert request.size is not None
            version = VersionId(op.key, request.version, request.size)
            etag = await self._write(op, request, version, conditions)
            return replace(op, type="ok", ext=self._remember(version, etag))
        stored = await self._read(op, request, conditions)
        if stored is None:
            return replace(op, type="ok", value=None)
        version = _verify(op, request, returned(f"{op.f}_object", stored, StoredObject))
        # A copy may have another ETag than its source.
        ext = None if request.via else self._remember(version, stored.etag)
        return replace(op, type="ok", value=version.version, ext=ext)

    def _conditions(self, key: int, request: ObjectRequest) -> dict[str, Any]:
        conditions: dict[str, Any] = {"if_absent": True} if request.if_absent else {}
        versions = {"if_match": request.if_match, "if_none_match": request.if_none_match}
        for name, version in versions.items():
            if version is None:
                continue
            if (key, version) not in self._etags:
                raise Definite(NO_ETAG, f"no client has the ETag of version {version}")
            conditions[name] = self._etags[key, version]
        return conditions

    def _remember(self, version: VersionId, etag: str) -> dict[str, Any]:
        """Keep an ETag for later conditions, and return the completion's ``ext``."""
        if returned("ETag", etag, str).strip('"'):  # the checker reports an empty one
            self._etags[version.key, version.version] = etag
        if len(self._etags) > _ETAGS_MAX:
            self._etags.popitem(last=False)
        return {"etag": etag, "size": version.size}

    async def _write(
        self, op: Op, request: ObjectRequest, version: VersionId, conditions: dict[str, Any]
    ) -> str:
        session, body = self._session, version.body()
        if request.variant in ("put-cut", "multipart-aborted", "copy-onto-itself", "put-empty"):
            await self._try_alone(op, request, version)
        if request.variant in ("put-cut", "multipart-aborted"):
            await self._abandon(_name(op), request, version)
            raise Definite(ABANDONED, request.variant)
        if request.via is None:
            return await session.put_object(_name(op), body, version.metadata, **conditions)
        if request.via == "multipart":
            parts = _parts(body)
            if request.variant == "multipart-resent":
                return await session.upload_with_resends(_name(op), parts, version.metadata)
            return await session.upload_object(_name(op), parts, version.metadata, **conditions)
        source = _temporary_name(op, request)
        try:
            await session.put_object(source, body, version.metadata)
        except Undetermined as error:
            raise Definite(error.code, f"the source was not written: {error.detail}") from error
        try:
            etag = await session.copy_object(_name(op), source, **conditions)
        except Definite:
            await self._discard(source)
            raise
        await self._discard(source)
        return etag

    async def _abandon(self, name: str, request: ObjectRequest, version: VersionId) -> None:
        if request.via:
            await self._session.upload_and_abort(name, _parts(version.body()), version.metadata)
        else:
            await self._session.put_object_partly(name, version.body(), version.metadata)

    async def _try_alone(self, op: Op, request: ObjectRequest, version: VersionId) -> None:
        """Send a request for an object that no other client uses, so that damage has one cause."""
        session, name = self._session, f"trials/{op.key}-{request.version}"
        expected = original = version._replace(version=0)
        send: Callable[[], Awaitable[object]]
        if request.variant == "put-empty":
            expected = version._replace(size=0)
            send = partial(session.put_object, name, b"", expected.metadata)
            kind, action = CORRUPT, "an overwrite with an empty body"
        elif request.variant == "copy-onto-itself":
            send = partial(session.copy_onto_itself, name, original.metadata)
            kind, action = CORRUPT, "a copy onto itself"
        else:
            send = partial(self._abandon, name, request, version)
            kind = DESTRUCTIVE_UPLOAD
            action = "an aborted upload" if request.via else "a put that was cut off midway"
        try:
            await session.put_object(name, original.body(), original.metadata)
            before = await session.get_object(name)
            if damage := _damage(before, original):
                problem = f"after an acknowledged put, the object {name} {damage}"
                raise Definite(CORRUPT if before else MISSING_COPY, problem)
            await _despite_throttling(send)
            stored = await session.get_object(name)
        except Undetermined as error:  # the key's own object is unchanged
            raise Definite(error.code, error.detail) from error
        await self._discard(name)
        if damage := _damage(stored, expected):
            raise Definite(kind, f"after {action}, the object {name} {damage}")

    async def _read(
        self, op: Op, request: ObjectRequest, conditions: dict[str, Any]
    ) -> StoredObject | None:
        if op.f == "head":
            return await self._session.head_object(_name(op), **conditions)
        if request.via:
            return await self._read_copy(_name(op), _temporary_name(op, request))
        if request.tail is not None:
            return await self._session.get_object_tail(_name(op), request.tail)
        if request.byte_range:
            conditions["byte_range"] = request.byte_range
        return await self._session.get_object(_name(op), **conditions)

    async def _read_copy(self, name: str, copy: str) -> StoredObject | None:
        try:
            await self._session.copy_object(copy, name)
        except Definite as error:
            if error.code == NO_SUCH_KEY:
                return None
            raise
        except Undetermined as error:  # the object itself is unchanged
            raise Definite(error.code, error.detail) from error
        stored = await self._session.get_object(copy)
        await self._discard(copy)
        if stored is None:
            raise Definite(
                MISSING_COPY, "a copy of the object was acknowledged, but does not exist"
            )
        return stored

    async def _discard(self, name: str) -> None:
        """Delete one side of a copy. If the two share their data, the other must still keep it."""
        with contextlib.suppress(Definite, Undetermined):
            await self._session.delete_object(name)


def _name(op: Op) -> str:
    return f"objects/{op.key}"


def _temporary_name(op: Op, request: ObjectRequest) -> str:
    suffix = " +%41?é" if request.variant == "copy-escaped" else ""
    return f"copies/{op.key}-{request.version}{suffix}"


def _parts(body: bytes) -> list[bytes]:
    return [body[start : start + PART_BYTES] for start in range(0, len(body), PART_BYTES)]


async def _despite_throttling(send: Callable[[], Awaitable[object]]) -> None:
    try:
        await send()
    except Definite as error:
        if error.code != THROTTLED:
            raise
        await asyncio.sleep(_THROTTLE_S)
        await send()


def _damage(stored: StoredObject | None, expected: VersionId) -> str:
    """Describe how an object differs from a version, or return ""."""
    if stored is None:
        return "was missing"
    if problem := expected.difference(returned("get_object", stored, StoredObject).body, None):
        return f"had {problem}"
    if VersionId.of(stored) != expected:
        return f"had the wrong metadata {excerpt(dict(stored.metadata))}"
    return ""


def _verify(op: Op, request: ObjectRequest, stored: StoredObject) -> VersionId:
    """Return the version that a read received, or raise ``Definite`` if it is damaged."""
    method = request.variant or request.method(op.f)
    version = VersionId.of(stored)
    if version is None or version.key != op.key:
        metadata = excerpt(dict(stored.metadata))
        raise Definite(CORRUPT, f"{method} returned metadata that was not written: {metadata}")
    problem = ""
    if stored.size != version.size:
        problem = f"the size {stored.size} instead of {version.size}"
    elif op.f == "get":
        body = returned("get_object", stored.body, bytes)
        byte_range = request.byte_range
        if request.tail is not None:
            byte_range = range(version.size)[request.tail :].start, version.size
        problem = version.difference(body, byte_range)
    if problem:
        raise Definite(CORRUPT, f"{method} returned version {version.version} with {problem}")
    return version
