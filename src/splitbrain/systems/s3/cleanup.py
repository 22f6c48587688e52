"""Removes a run's objects, versions, delete markers and unfinished uploads from a bucket.

Each step lists and deletes until the listing is empty, which also confirms the result. Every listed
key is compared with the prefix, because the server's listings are under test.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, Any, Final

from splitbrain import Definite, HostError, Undetermined

if TYPE_CHECKING:
    from splitbrain.systems.s3.connection import Connection

_LISTS: Final = ("Contents", "Versions", "DeleteMarkers", "Uploads")
_IDENTIFIERS: Final = ("Key", "VersionId", "UploadId")
_MARKERS: Final = ("ContinuationToken", "KeyMarker", "VersionIdMarker", "UploadIdMarker")
_PASSES: Final = 3
_PAUSE_S: Final = 0.3


class Leftovers:
    """What the sessions of a run may have left that a listing of objects does not show.

    Attributes:
        uploads: the number of unfinished uploads by key. MinIO lists them only for an exact key.
        has_versions: whether the server has returned the ID of a version.
        can_abort: whether the run can remove an unfinished upload. Otherwise it begins none.
    """

    def __init__(self) -> None:
        self.uploads: Counter[str] = Counter()
        self.has_versions = False
        self.can_abort = True

    def begin_upload(self, key: str) -> None:
        self.uploads[key] += 1

    def end_upload(self, key: str) -> None:
        self.uploads[key] -= 1
        if not self.uploads[key]:
            del self.uploads[key]


async def remove_prefix(connection: Connection, prefix: str, leftovers: Leftovers) -> None:
    """Remove as much as possible, and raise HostError if anything may remain."""
    problems = []
    exact_keys = () if connection.bucket.is_directory_bucket else leftovers.uploads
    try:
        for each in (*exact_keys, prefix):
            await _remove_listed(connection, "list_multipart_uploads", each)
    except (Definite, Undetermined) as error:
        if leftovers.uploads or error.code not in ("unsupported", "AccessDenied"):
            problems.append(f"unfinished uploads ({error})")
    with contextlib.suppress(Definite, Undetermined):  # this step is repeated below
        await _remove_listed(connection, "list_object_versions", prefix)
    try:
        await _remove_listed(connection, "list_objects_v2", prefix)
    except (Definite, Undetermined) as error:
        problems.append(f"objects ({error})")
    # Deleting an object that is still listed creates a new delete marker.
    try:
        await _remove_listed(connection, "list_object_versions", prefix)
    except (Definite, Undetermined) as error:
        # Garage returns the IDs of versions, but does not keep old ones.
        if leftovers.has_versions and error.code != "unsupported":
            problems.append(f"versions and delete markers ({error})")
    if problems:
        raise HostError(
            f"could not delete the test's {', or its '.join(problems)}. Delete what remains "
            f"under {prefix} in the bucket {connection.bucket.name} yourself."
        )


async def _remove_listed(connection: Connection, listing: str, prefix: str) -> None:
    """A faulty listing may end early, so only an entry that keeps reappearing ends the attempts."""
    attempts: Counter[str] = Counter()
    while True:
        repeats = None
        async with contextlib.aclosing(_pages(connection, listing, prefix)) as pages:
            async for entries in pages:
                repeats = attempts[str(entries[0])]
                if repeats == _PASSES:
                    raise Definite("still-listed", entries[0]["Key"])
                attempts[str(entries[0])] += 1
                await _remove(connection, entries, may_batch=not repeats)
        if repeats is None:
            return
        await asyncio.sleep(repeats * _PAUSE_S)


async def _pages(
    connection: Connection, listing: str, prefix: str
) -> AsyncGenerator[list[dict[str, str]], None]:
    """Yield the entries of each page that has any under the prefix."""
    markers: dict[str, Any] = {}
    while True:
        page = await connection.request(listing, Prefix=prefix, **markers)
        entries = [
            {name: entry[name] for name in _IDENTIFIERS if entry.get(name)}
            for field in _LISTS
            for entry in page.get(field, ())
            if entry.get("Key", "").startswith(prefix)
        ]
        if entries:
            yield entries
        if not page.get("IsTruncated"):
            return
        following = {name: page.get(f"Next{name}") or None for name in _MARKERS}
        if following == markers:
            raise Definite("malformed-listing", "the listing does not advance")
        markers = following


async def _remove(
    connection: Connection, entries: list[dict[str, str]], *, may_batch: bool
) -> None:
    is_upload = "UploadId" in entries[0]
    if may_batch and not is_upload:
        with contextlib.suppress(Definite, Undetermined):  # some servers have no batches
            batch = {"Objects": entries, "Quiet": True}
            response = await connection.request("delete_objects", Delete=batch)
            if not response.get("Errors"):
                return
    method = "abort_multipart_upload" if is_upload else "delete_object"
    for entry in entries:
        try:
            await connection.request_patiently(method, **entry)
        except (Definite, Undetermined) as error:
            if error.code not in ("NoSuchUpload", "NoSuchVersion", "no-such-key"):
                raise
