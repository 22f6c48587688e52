"""The cached index of a results directory, for search, single entries and series of runs.

The results directory remains the only source of truth. A cached entry is valid only while the
fingerprint of its directory is unchanged, and a cache file that is damaged or from another version
is ignored. The file is replaced atomically, so it needs no lock. If it cannot be written, the next
process reads the results directory again.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import threading
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Final

import msgspec

import splitbrain
from splitbrain.errors import HostError
from splitbrain.results.runs import is_at_work, write_bytes
from splitbrain.results.store_index.entries import StoreEntry, read_entry
from splitbrain.results.store_index.query import BadQuery, matches, parse, text_of
from splitbrain.results.store_index.walk import Location, Walk, leads_out
from splitbrain.substrates.wheels import cache_directory

_UNUSED_S: Final = 90 * 86400
_DIGEST_BYTES: Final = 32


class IndexedEntry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A location, the entry that was read from it, and the entry's searchable text."""

    location: Location
    entry: StoreEntry
    text: str


class Cache:
    """The cache file for one results directory.

    Args:
        store: the results directory.
        directory: where cache files are kept, or None for the user's cache directory.
    """

    def __init__(self, store: Path, directory: Path | None) -> None:
        name = hashlib.sha256(os.fsencode(store.resolve())).hexdigest()[:32]
        self._directory = cache_directory() / "stores" if directory is None else directory
        self._file = self._directory / f"{name}.index"

    def read(self) -> Sequence[IndexedEntry]:
        """Return the cached entries, or nothing if the file is not valid."""
        try:
            data = self._file.read_bytes()
            content = memoryview(data)[_DIGEST_BYTES:]
            if data[:_DIGEST_BYTES] != _digest(content):
                return ()
            return msgspec.msgpack.decode(content, type=list[IndexedEntry])
        except (OSError, msgspec.MsgspecError):
            return ()

    def write(self, items: Sequence[IndexedEntry]) -> None:
        """Replace the file if possible, and remove cache files that have long been unused."""
        content = msgspec.msgpack.encode(items)
        with contextlib.suppress(OSError, HostError):
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_bytes(self._file, _digest(content) + content)
            now_s = self._file.stat().st_mtime
            for file in self._directory.glob("*.index*"):
                if now_s - file.stat().st_mtime > _UNUSED_S:
                    file.unlink()


def _digest(content: bytes | memoryview) -> bytes:
    digest = hashlib.sha256(_version())
    digest.update(content)
    return digest.digest()


@cache
def _version() -> bytes:
    """Hash the code that reads entries, so that a change to it invalidates the cache."""
    sources = (file.read_bytes() for file in sorted(Path(__file__).parent.glob("*.py")))
    return hashlib.sha256(b"".join([splitbrain.__version__.encode(), *sources])).digest()


class SearchPage(msgspec.Struct, frozen=True, kw_only=True):
    """One page of search results, newest first.

    Attributes:
        total: the number of entries on all pages.
        page: the number of this page, starting at 1.
        pages: the number of pages, at least 1.
        problem: the error if the query is invalid, in which case there are no entries.
    """

    entries: tuple[StoreEntry, ...]
    total: int
    page: int
    pages: int
    problem: str = ""


class _LazyEntry:
    """An entry of the list, which is read on first use."""

    __slots__ = ("_indexed", "_store", "location")

    def __init__(
        self, store: Path, location: Location, indexed: IndexedEntry | None = None
    ) -> None:
        self._store = store
        self.location = location
        self._indexed = indexed

    def indexed(self) -> IndexedEntry:
        """Return the entry as it was when first read."""
        if self._indexed is None:
            entry = read_entry(self._store, self.location)
            self._indexed = IndexedEntry(self.location, entry, text_of(entry))
        return self._indexed

    def current(self) -> IndexedEntry:
        """Return the entry, checking whether one without a verdict is still running."""
        indexed = self.indexed()
        entry = indexed.entry
        if entry.verdict or entry.kind not in ("run", "drill", "experiment", "sweep"):
            return indexed
        directory = self._store / entry.path
        locks = (directory / "logs", directory / "runs")
        if any(leads_out(self._store, lock) for lock in locks) or not is_at_work(directory):
            return indexed
        entry = msgspec.structs.replace(entry, running=True, problem="")
        return IndexedEntry(self.location, entry, text_of(entry))


def _age_order(lazy_entry: _LazyEntry) -> tuple[float, str]:
    return lazy_entry.location.time_s, lazy_entry.location.path


class StoreIndex:
    """Finds the entries of a results directory, such as runs and drills. It is thread-safe.

    Listing the first page requires only directory names. A search reads all new entries, and caches
    them for the next process.

    Args:
        store: the results directory, which is never modified.
        cache: the cache directory, or None for the user's cache directory.
    """

    def __init__(self, store: Path, *, cache: Path | None = None) -> None:
        self._store = Path(os.path.realpath(store))
        self._cache = Cache(store, cache)
        self._cached: Sequence[IndexedEntry] = ()
        self._by_path: dict[str, _LazyEntry] | None = None
        self._newest_first: tuple[_LazyEntry, ...] = ()
        self._lock = threading.Lock()

    def refresh(self) -> None:
        """Find new and changed entries. This is fast if there are few of them."""
        with self._lock:
            entries = self._by_path
            if entries is None:
                self._cached = self._cache.read()
                entries = {
                    indexed.location.path: _LazyEntry(self._store, indexed.location, indexed)
                    for indexed in self._cached
                }
            walk = Walk(
                self._store, {path: lazy_entry.location for path, lazy_entry in entries.items()}
            )
            by_path = {}
            for location in walk.locations():
                lazy_entry = entries.get(location.path)
                if lazy_entry is None or lazy_entry.location is not location:
                    lazy_entry = _LazyEntry(self._store, location)
                by_path[location.path] = lazy_entry
            if by_path != self._by_path:
                newest_first = sorted(by_path.values(), key=_age_order, reverse=True)
                self._newest_first = tuple(newest_first)
                self._by_path = by_path

    def search(self, query: str = "", *, page: int = 1, size: int = 50) -> SearchPage:
        """Return the entries that match a query. See ``query`` for the syntax.

        An empty query omits runs that belong to a drill, an experiment or a hunt.
        """
        try:
            terms = parse(query)
        except BadQuery as error:
            return SearchPage(entries=(), total=0, page=1, pages=1, problem=str(error))
        if terms:
            matching = [
                lazy_entry
                for lazy_entry, indexed in self._indexed_entries()
                if matches(terms, indexed.entry, indexed.text)
            ]
        else:
            matching = [
                lazy_entry for lazy_entry in self._entries() if not lazy_entry.location.part_of
            ]
        size = max(1, size)
        pages = max(1, -(-len(matching) // size))
        page = min(max(1, page), pages)
        entries = tuple(
            lazy_entry.current().entry
            for lazy_entry in matching[(page - 1) * size : page * size]
        )
        return SearchPage(entries=entries, total=len(matching), page=page, pages=pages)

    def entry(self, path: str) -> StoreEntry | None:
        """The entry with this path."""
        self._entries()
        lazy_entry = (self._by_path or {}).get(path)
        return None if lazy_entry is None else lazy_entry.current().entry

    def series(self, *, kind: str, name: str, system: str = "") -> Sequence[StoreEntry]:
        """Return all entries of one kind and name, and optionally one system, oldest first."""
        entries = (indexed.entry for _, indexed in reversed(self._indexed_entries()))
        return [
            entry
            for entry in entries
            if (entry.kind, entry.name) == (kind, name) and system in ("", entry.system)
        ]

    def _entries(self) -> tuple[_LazyEntry, ...]:
        if self._by_path is None:
            self.refresh()
        return self._newest_first

    def _indexed_entries(self) -> list[tuple[_LazyEntry, IndexedEntry]]:
        """Return all entries, reading and caching those that are not cached yet."""
        items = [(lazy_entry, lazy_entry.current()) for lazy_entry in self._entries()]
        with self._lock:
            cacheable = [
                lazy_entry.indexed()
                for lazy_entry, _ in items
                if lazy_entry.location.fingerprint
            ]
            if cacheable != list(self._cached):
                self._cache.write(cacheable)
                self._cached = cacheable
        return items
