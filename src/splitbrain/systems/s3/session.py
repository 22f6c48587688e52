"""The ``objects`` vocabulary, under the run's prefix.

Bodies, keys and their order are passed on as the server sent them, for the workload to verify.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from splitbrain import Definite, ObjectPage, StoredObject, Undetermined
from splitbrain.systems.s3.cleanup import Leftovers

if TYPE_CHECKING:
    from splitbrain.systems.s3.connection import Connection

_EMPTY_ETAG: Final = '""'
"""Stands for a missing ETag. A server would take an empty header for the absence of a condition."""


class S3Session:
    """Implements ``contracts.objects.Objects``."""

    def __init__(self, connection: Connection, prefix: str, leftovers: Leftovers) -> None:
        self._connection = connection
        self._prefix = prefix
        self._leftovers = leftovers

    async def put_object(
        self,
        key: str,
        body: bytes,
        metadata: Mapping[str, str],
        *,
        if_match: str | None = None,
        if_absent: bool = False,
    ) -> str:
        return await self._write(
            "put_object", key, if_match, if_absent, Body=body, Metadata=dict(metadata)
        )

    async def put_object_partly(
        self, key: str, body: bytes, metadata: Mapping[str, str]
    ) -> None:
        await self._connection.send_partly(
            "put_object", Key=self._prefix + key, Body=body, Metadata=dict(metadata)
        )

    async def upload_object(
        self,
        key: str,
        parts: Sequence[bytes],
        metadata: Mapping[str, str],
        *,
        if_match: str | None = None,
        if_absent: bool = False,
    ) -> str:
        async with self._upload(key, metadata) as upload_id:
            completion = await self._send_parts(key, upload_id, enumerate(parts, 1))
            return await self._write(
                "complete_multipart_upload", key, if_match, if_absent, **completion
            )

    async def upload_with_resends(
        self, key: str, parts: Sequence[bytes], metadata: Mapping[str, str]
    ) -> str:
        """Send the last part cut off, then with other bytes, and then all parts in reverse order."""
        async with self._upload(key, metadata) as upload_id:
            last, other_bytes = len(parts), parts[-1][::-1]
            await self._connection.send_partly(
                "upload_part",
                Key=self._prefix + key,
                UploadId=upload_id,
                PartNumber=last,
                Body=other_bytes,
            )
            numbered = [*enumerate(parts, 1), (last, other_bytes)]
            completion = await self._send_parts(key, upload_id, reversed(numbered))
            return await self._write(
                "complete_multipart_upload", key, None, False, **completion
            )

    async def upload_and_abort(
        self, key: str, parts: Sequence[bytes], metadata: Mapping[str, str]
    ) -> None:
        async with self._upload(key, metadata) as upload_id:
            await self._send_parts(key, upload_id, enumerate(parts, 1))
            try:
                await self._request("abort_multipart_upload", key, UploadId=upload_id)
            except Definite as error:  # it does not describe the object
                raise Definite("abort-failed", str(error)) from error

    @contextlib.asynccontextmanager
    async def _upload(self, key: str, metadata: Mapping[str, str]) -> AsyncIterator[str]:
        """Yield the ID of a new upload, which is aborted if the block fails to finish it."""
        if not self._leftovers.can_abort:
            raise Definite("unsupported", "an unfinished upload could not be removed")
        self._leftovers.begin_upload(self._prefix + key)
        upload_id = await self._prepare(
            "create_multipart_upload", key, "UploadId", Metadata=dict(metadata)
        )
        try:
            yield upload_id
        except (Definite, Undetermined):
            with contextlib.suppress(Definite):
                await self._request("abort_multipart_upload", key, UploadId=upload_id)
                self._leftovers.end_upload(self._prefix + key)
            raise
        self._leftovers.end_upload(self._prefix + key)

    async def _send_parts(
        self, key: str, upload_id: str, numbered: Iterable[tuple[int, bytes]]
    ) -> dict[str, Any]:
        """Return the parameters of the upload's completion."""
        etags = {}
        for number, part in numbered:
            etags[number] = await self._prepare(
                "upload_part", key, "ETag", UploadId=upload_id, PartNumber=number, Body=part
            )
        uploaded = [{"PartNumber": number, "ETag": etags[number]} for number in sorted(etags)]
        return {"UploadId": upload_id, "MultipartUpload": {"Parts": uploaded}}

    async def _prepare(self, method: str, key: str, field: str, **parameters: Any) -> str:
        """Send a request before an upload's completion. Its errors do not describe the object."""
        try:
            response = await self._request(method, key, **parameters)
        except Definite as error:
            if error.code in ("no-such-key", "precondition-failed"):
                raise Definite("upload-failed", str(error)) from error
            raise
        if field == "UploadId" and response["ResponseMetadata"].get("RetryAttempts"):
            self._leftovers.begin_upload(self._prefix + key)  # that of an earlier attempt
        if not response.get(field):
            raise Definite("malformed-response", f"{method} returned no {field}")
        return str(response[field])

    async def copy_object(
        self, key: str, source: str, *, if_match: str | None = None, if_absent: bool = False
    ) -> str:
        location = {"Bucket": self._connection.bucket.name, "Key": self._prefix + source}
        return await self._write("copy_object", key, if_match, if_absent, CopySource=location)

    async def copy_onto_itself(self, key: str, metadata: Mapping[str, str]) -> None:
        location = {"Bucket": self._connection.bucket.name, "Key": self._prefix + key}
        replacement = {"MetadataDirective": "REPLACE", "Metadata": dict(metadata)}
        await self._write("copy_object", key, None, False, CopySource=location, **replacement)

    async def _write(
        self, method: str, key: str, if_match: str | None, if_absent: bool, **parameters: Any
    ) -> str:
        conditions = {"IfMatch": if_match, "IfNoneMatch": "*" if if_absent else None}
        try:
            response = await self._request(method, key, **conditions, **parameters)
        except Definite as error:
            needs_object = if_match is not None or method == "copy_object"
            if error.code == "no-such-key" and not needs_object:  # an internal failure
                raise Undetermined("NoSuchKey", error.detail) from error
            raise
        if response.get("VersionId", "null") not in ("", "null"):
            self._leftovers.has_versions = True
        etag = response.get("CopyObjectResult", response).get("ETag")
        # A server may send the status 200 before it has finished. SeaweedFS's folders have no ETag.
        if etag is None and not key.endswith("/"):
            raise Undetermined("malformed-response", f"{method} returned no ETag")
        return str(etag or _EMPTY_ETAG)

    async def get_object(
        self,
        key: str,
        *,
        if_match: str | None = None,
        if_none_match: str | None = None,
        byte_range: tuple[int, int] | None = None,
    ) -> StoredObject | None:
        header = f"bytes={byte_range[0]}-{byte_range[1]}" if byte_range else None
        start = byte_range[0] if byte_range else 0
        return await self._get(
            key, start, IfMatch=if_match, IfNoneMatch=if_none_match, Range=header
        )

    async def get_object_tail(self, key: str, start: int) -> StoredObject | None:
        return await self._get(
            key, start, Range=f"bytes={start}" if start < 0 else f"bytes={start}-"
        )

    async def _get(self, key: str, start: int, **parameters: Any) -> StoredObject | None:
        try:
            response = await self._request("get_object", key, **parameters)
        except Definite as error:
            if error.code == "no-such-key":
                return None
            raise
        if "ContentRange" in response:
            stored = _stored(response, response["ContentRange"].rpartition("/")[2])
            _check_positions(response, max(stored.size + start, 0) if start < 0 else start)
            return stored
        headers = response["ResponseMetadata"]["HTTPHeaders"]
        if "content-length" not in headers and "transfer-encoding" not in headers:
            # A lost connection would look like the end of the body.
            raise Definite("malformed-response", "get_object returned no length")
        return _stored(response, len(response["Body"]))

    async def head_object(
        self, key: str, *, if_match: str | None = None, if_none_match: str | None = None
    ) -> StoredObject | None:
        try:
            response = await self._request(
                "head_object", key, IfMatch=if_match, IfNoneMatch=if_none_match
            )
        except Definite as error:
            if error.code == "http-404":
                # The response has no body. This read fails if it is the bucket that is missing.
                await self.get_object("never-written")
            elif error.code != "no-such-key":
                raise
            return None
        return _stored(response, response.get("ContentLength"))

    async def delete_object(self, key: str, *, if_match: str | None = None) -> None:
        try:
            await self._request("delete_object", key, IfMatch=if_match)
        except Definite as error:
            if error.code != "no-such-key" or if_match is not None:
                raise

    async def delete_object_batch(self, prefix: str, names: Sequence[str]) -> None:
        batch = {"Objects": [{"Key": self._prefix + prefix + name} for name in names]}
        response = await self._connection.request("delete_objects", Delete=batch)
        for error in response.get("Errors", ()):
            if error.get("Code") != "NoSuchKey":
                raise Undetermined(
                    "batch-failed", f"{error.get('Code')} for {error.get('Key')}"
                )

    async def list_objects(
        self,
        prefix: str,
        *,
        delimiter: str | None = None,
        start_after: str | None = None,
        page_size: int | None = None,
        token: str | None = None,
    ) -> ObjectPage:
        is_directory_bucket = self._connection.bucket.is_directory_bucket
        if is_directory_bucket and (start_after or not (self._prefix + prefix).endswith("/")):
            raise Definite("unsupported", "a directory bucket lists only whole directories")
        response = await self._connection.request(
            "list_objects_v2",
            Prefix=self._prefix + prefix,
            Delimiter=delimiter,
            StartAfter=self._prefix + start_after if start_after else None,
            MaxKeys=page_size,
            ContinuationToken=token,
        )
        if "IsTruncated" not in response:  # an empty response is not an empty listing
            raise Definite("malformed-response", "the listing has no field IsTruncated")
        next_token = response.get("NextContinuationToken") if response["IsTruncated"] else None
        if response["IsTruncated"] and not next_token:
            raise Definite("malformed-listing", "a truncated page of a listing had no token")
        return ObjectPage(
            objects=[
                (self._relative(entry.get("Key", "")), _stored(entry, entry.get("Size")))
                for entry in response.get("Contents", ())
            ],
            prefixes=[
                self._relative(entry.get("Prefix", ""))
                for entry in response.get("CommonPrefixes", ())
            ],
            token=next_token,
            is_sorted=not is_directory_bucket,
        )

    def _relative(self, key: str) -> str:
        return key.removeprefix(self._prefix)

    async def _request(self, method: str, key: str, **parameters: Any) -> dict[str, Any]:
        return await self._connection.request(method, Key=self._prefix + key, **parameters)

    async def close(self) -> None:
        await self._connection.close()


def _check_positions(response: Mapping[str, Any], first: int) -> None:
    """The workload verifies the bytes of a range, but does not receive this header."""
    header, last = response["ContentRange"], first + len(response["Body"]) - 1
    if not header.startswith(f"bytes {first}-{last}/"):
        problem = f"the bytes {first} to {last} came with the Content-Range {header!r}"
        raise Definite("corrupt-object", problem)


def _stored(fields: Mapping[str, Any], size: object) -> StoredObject:
    if not str(size).isdecimal():
        raise Definite("malformed-response", f"the size of the object is {size!r}")
    return StoredObject(
        etag=fields.get("ETag") or _EMPTY_ETAG,
        size=int(str(size)),
        metadata=fields.get("Metadata", {}),
        body=fields.get("Body", b""),
    )
