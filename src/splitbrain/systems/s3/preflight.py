"""Proves that a run can remove its data from an existing bucket, and that it goes nowhere else.

The steps are ordered by what a failure leaves behind: reads, deletions of things that do not exist,
and finally one small object and one empty upload.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any, Final

from splitbrain import Definite, HostError, Undetermined
from splitbrain.systems.common.side_effects import side_effect_error

if TYPE_CHECKING:
    from splitbrain.systems.s3.cleanup import Leftovers
    from splitbrain.systems.s3.connection import Connection

_logger = logging.getLogger(__name__)

_DENIALS: Final = ("AccessDenied", "http-403")
_PAUSES_S: Final = (0.0, 0.5, 1.5, 3.0)
"""A deletion that takes effect late is an anomaly for the workload to report."""
_SETTINGS: Final = {
    "get_object_lock_configuration": "GetBucketObjectLockConfiguration",
    "get_bucket_versioning": "GetBucketVersioning",
    "get_bucket_replication": "GetReplicationConfiguration",
    "get_bucket_notification_configuration": "GetBucketNotification",
}
"""The requests that read a bucket's settings, with their permissions."""
_FORWARDING: Final = {
    "ReplicationConfiguration": "replication",
    "TopicConfigurations": "notifications",
    "QueueConfigurations": "notifications",
    "LambdaFunctionConfigurations": "notifications",
    "EventBridgeConfiguration": "notifications",
}
"""The settings that pass changes on to other services."""


def transient_remedy(code: str) -> str | None:
    """Return advice for an error that says nothing about the bucket or the credentials."""
    if code in ("throttled", "SlowDown"):
        return "The server is limiting requests, so reduce the bucket's load or try again later"
    if code in ("InternalError", "ServiceUnavailable") or code.startswith("http-5"):
        return "The server failed, so check its log or try again later"
    if code in ("timeout", "connection-failed", "incomplete-body"):
        return "Check the URL, and that the server is running and reachable"
    return None


async def reject_side_effects(connection: Connection) -> None:
    """Raise HostError unless the bucket's settings are readable, and forward no changes."""
    bucket, settings = connection.bucket, dict[str, Any]()
    for method, permission in _SETTINGS.items():
        try:
            settings |= await connection.request_patiently(method)
        except Definite as error:  # any other error means that there is no such setting
            is_denied = error.code in _DENIALS
            if (
                remedy := f"Grant s3:{permission}"
                if is_denied
                else transient_remedy(error.code)
            ):
                risk = f"the settings of the bucket {bucket.name} are unknown ({error})"
                raise side_effect_error(bucket.address, f"{risk}. {remedy}") from error
    for name, feature in _FORWARDING.items():
        if name in settings and (settings[name] or name == "EventBridgeConfiguration"):
            raise side_effect_error(
                bucket.address,
                f"the {feature} of the bucket {bucket.name} would pass the test's objects on to "
                "other services. Use another bucket",
            )


class RemovalProof:
    """The public methods raise HostError if data under ``prefix`` could not be removed."""

    def __init__(self, connection: Connection, prefix: str, leftovers: Leftovers) -> None:
        self._connection = connection
        self._prefix = prefix
        self._probe = f"{prefix}probe"
        self._leftovers = leftovers

    async def inspect(self) -> None:
        """Read the bucket's configuration, as far as the credentials allow. This changes nothing."""
        lock = await self._attempt("get_object_lock_configuration")
        if lock.get("ObjectLockConfiguration", {}).get("Rule", {}).get("DefaultRetention"):
            raise self._refusal(
                "Object Lock retains every new object",
                "Use a bucket without a default retention",
            )
        if await self._is_versioned():
            await self._require(
                "list_object_versions", "ListBucketVersions", Prefix=self._prefix
            )

    async def remove_object(self) -> None:
        if await self._is_versioned() and await self._is_denied(
            "delete_object", Key=self._probe, VersionId="null"
        ):
            raise self._refusal("deleting a version is denied", "Grant s3:DeleteObjectVersion")
        await self._delete(f"{self._prefix}never-written")
        written = await self._connection.request_patiently(
            "put_object", Key=self._probe, Body=b"probe"
        )
        if not await self._delete_version(self._probe, written):
            await self._delete(self._probe)
            if version := written.get("VersionId"):
                await self._reject_unlisted_version(version)
        for pause_s in _PAUSES_S:
            await asyncio.sleep(pause_s)
            listing = await self._attempt("list_objects_v2", Prefix=self._prefix)
            if not (
                listing.get("Contents") and await self._attempt("head_object", Key=self._probe)
            ):
                return
        raise self._refusal(
            f"{self._probe} still exists after its deletion", "Use another bucket"
        )

    async def _reject_unlisted_version(self, version: str) -> None:
        """The server cannot list versions, so the cleanup would not find any that it keeps."""
        if await self._attempt("head_object", Key=self._probe, VersionId=version):
            await self._error_of("delete_object", Key=self._probe, VersionId=version)
            raise self._refusal(
                "the server keeps old versions, but cannot list them",
                "Use a bucket without versioning",
            )

    async def remove_upload(self) -> None:
        """Without the permissions to remove uploads, the run continues and begins none."""
        if await self._is_denied(
            "list_multipart_uploads", Prefix=self._prefix
        ) or await self._is_denied("abort_multipart_upload", Key=self._probe, UploadId="none"):
            self._leftovers.can_abort = False
            _logger.warning(
                "splitbrain: warning: the test sends no multipart uploads, because it could not "
                "remove them. Grant s3:ListBucketMultipartUploads and s3:AbortMultipartUpload."
            )
            return
        upload = await self._attempt("create_multipart_upload", Key=self._probe)
        if upload_id := upload.get("UploadId"):
            self._leftovers.begin_upload(self._probe)
            await self._require(
                "abort_multipart_upload",
                "AbortMultipartUpload",
                Key=self._probe,
                UploadId=upload_id,
            )
            await self._await_abort()
            self._leftovers.end_upload(self._probe)

    async def _await_abort(self) -> None:
        for pause_s in _PAUSES_S:
            await asyncio.sleep(pause_s)
            listing = await self._attempt("list_multipart_uploads", Prefix=self._probe)
            if not listing.get("Uploads"):
                return
        raise self._refusal("an aborted upload is still listed", "Use another bucket")

    async def _delete(self, key: str) -> None:
        marker = await self._require("delete_object", "DeleteObject", Key=key)
        await self._delete_version(key, marker)

    async def _delete_version(self, key: str, response: dict[str, Any]) -> bool:
        """Delete the version or delete marker that a response names, and return whether it does."""
        version = response.get("VersionId")
        if not version:
            return False
        if await self._error_of("list_object_versions", Prefix=self._prefix) == "unsupported":
            return False  # Garage returns the IDs of versions, but does not keep old ones
        self._leftovers.has_versions = True
        await self._require("delete_object", "DeleteObjectVersion", Key=key, VersionId=version)
        await self._require("list_object_versions", "ListBucketVersions", Prefix=self._prefix)
        return True

    async def _is_versioned(self) -> bool:
        return (await self._attempt("get_bucket_versioning")).get("Status") in (
            "Enabled",
            "Suspended",
        )

    async def _attempt(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Return the response, or an empty one if the request fails."""
        try:
            return await self._connection.request_patiently(method, **parameters)
        except Definite:
            return {}

    async def _error_of(self, method: str, **parameters: Any) -> str:
        try:
            await self._connection.request_patiently(method, **parameters)
        except (Definite, Undetermined) as error:
            return error.code
        return ""

    async def _is_denied(self, method: str, **parameters: Any) -> bool:
        return await self._error_of(method, **parameters) in _DENIALS

    async def _require(self, method: str, permission: str, **parameters: Any) -> dict[str, Any]:
        try:
            return await self._connection.request_patiently(method, **parameters)
        except (Definite, Undetermined) as error:
            if error.code in ("no-such-key", "NoSuchVersion", "NoSuchUpload"):
                return {}
            remedy = transient_remedy(error.code) or "Use a bucket that does not retain objects"
            if error.code in _DENIALS:  # a retention causes the same error
                remedy = f"Grant s3:{permission}, and use a bucket that does not retain objects"
            raise self._refusal(f"{method} failed ({error})", remedy) from error

    def _refusal(self, problem: str, remedy: str) -> HostError:
        return HostError(
            f"the test could not remove its data from the bucket {self._connection.bucket.name}, "
            f"because {problem}. {remedy}."
        )
