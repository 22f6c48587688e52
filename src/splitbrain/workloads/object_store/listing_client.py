"""The client of the workload ``listing``, which joins the pages and checks their form."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.object_store.requests import MALFORMED, ListingRequest
from splitbrain.checkers.result_text import show
from splitbrain.contracts.objects import ObjectPage, Objects, StoredObject
from splitbrain.errors import Definite, Undetermined
from splitbrain.history.op import Op
from splitbrain.workloads.clients import SessionClient
from splitbrain.workloads.object_store.bodies import VersionId
from splitbrain.workloads.object_store.responses import require_method, returned

_EMPTY_PAGES_MAX: Final = 100
"""Pages may be empty, for example while a server skips deleted versions."""


class ListingClient(SessionClient):
    _session: Objects

    async def invoke(self, op: Op) -> Op:
        request = ListingRequest.of(op)
        directory = f"listing/{op.key}/"
        if op.f == "list":
            listing = await self._list(directory, request)
            return listing.completion(op)
        if request.version is not None:
            body = VersionId(op.key, request.version, size=request.version).body()
            etags = await self._put(directory, request.names, body)
            return replace(op, type="ok", ext={"etags": etags})
        if request.others:
            require_method(self._session, "delete_object_batch")
            await self._session.delete_object_batch(directory, request.names)
        else:
            await self._session.delete_object(directory + request.name)
        return replace(op, type="ok")

    async def _put(self, directory: str, names: Iterable[str], body: bytes) -> dict[str, str]:
        etags: dict[str, str] = {}
        for name in names:
            try:
                etag = await self._session.put_object(directory + name, body, {})
            except Definite as error:
                if etags:  # the earlier objects were written
                    raise Undetermined(error.code, error.detail) from error
                raise
            etags[name] = returned("put_object", etag, str)
        return etags

    async def _list(self, directory: str, request: ListingRequest) -> _Listing:
        listing = _Listing(directory, request.page_size)
        start_after = directory + request.start_after if request.start_after else None
        token = None
        while listing.empty_pages < _EMPTY_PAGES_MAX:
            page = await self._session.list_objects(
                directory + request.prefix,
                delimiter=request.delimiter,
                start_after=start_after,
                page_size=request.page_size,
                token=token,
            )
            listing.add(returned("list_objects", page, ObjectPage))
            if page.token is None:
                return listing
            if page.token == token:
                raise Definite(MALFORMED, "a page of a listing named itself as the next page")
            token = page.token
        raise Definite("endless-listing", f"the listing has {_EMPTY_PAGES_MAX:,} empty pages")


class _Listing:
    """The pages so far. A wrong order is only recorded, so that the entries are still checked."""

    def __init__(self, directory: str, page_size: int | None) -> None:
        self._directory = directory
        self._page_size = page_size
        self._entries: dict[str, StoredObject | None] = {}
        """A common prefix has no object."""
        self._unsorted: list[str] = []
        self._is_sorted = True
        self._pages = self.empty_pages = 0

    def add(self, page: ObjectPage) -> None:
        self._pages += 1
        entries = [*page.objects, *((prefix, None) for prefix in page.prefixes)]
        self._is_sorted = page.is_sorted
        if not entries:
            self.empty_pages += 1
        if self._page_size and len(entries) > self._page_size:
            problem = f"had {len(entries)} entries, but its limit was {self._page_size}"
            raise Definite(MALFORMED, f"a page of a listing {problem}")
        self._check_order(self._name(key) for key, _ in page.objects)
        for key, stored in sorted(entries, key=lambda entry: entry[0]):
            name = self._name(key)
            if name in self._entries:
                raise Definite(MALFORMED, f"a listing showed {show(name)} twice")
            self._entries[name] = stored
        self._check_order(self._entries)

    def _name(self, key: str) -> str:
        if not key.startswith(self._directory):
            raise Definite(
                MALFORMED, f"a listing of {show(self._directory)} showed {show(key)}"
            )
        return key.removeprefix(self._directory)

    def _check_order(self, names: Iterable[str]) -> None:
        """Code points have the same order as the UTF-8 bytes by which S3 sorts."""
        for earlier, later in pairwise(names):
            if earlier > later:
                self._unsorted = [earlier, later]

    def completion(self, op: Op) -> Op:
        entries = sorted(self._entries.items())
        value = [[name, stored.size if stored else None] for name, stored in entries]
        ext: dict[str, Any] = {
            "etags": {name: stored.etag for name, stored in entries if stored}
        }
        ext["pages"] = self._pages
        if not self._is_sorted:
            ext["unordered"] = True
        elif self._unsorted:
            ext["unsorted"] = self._unsorted
        return replace(op, type="ok", value=value, ext=ext)
