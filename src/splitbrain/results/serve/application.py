"""The web application: a list of a store, a page for each of its entries, and its files.

    /                       the list; ?q= searches, ?page= selects a page
    /runs/PATH              a run, drill, experiment or hunt; while a run goes on, its live page
    /files/PATH             the store's files, unchanged, in a sandbox
    /compare?run=A&run=B    two runs
    /trends?kind=&name=     a workload or drill over time

The application never writes to the store.  It does not trust the store's files: their text is escaped,
and an HTML page from the store runs its scripts in a sandbox, without access to these pages.
"""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from threading import Lock
from typing import Any, Final

import msgspec
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import FileResponse, RedirectResponse, Response
from starlette.routing import Route

from splitbrain.env.nesting import refuse_deep_nesting
from splitbrain.errors import MalformedFile, SplitbrainError, tell_unforeseen
from splitbrain.results.compare import compare_runs, comparison_page
from splitbrain.results.serve.guards import Access, Guards
from splitbrain.results.serve.live_run import LiveRuns
from splitbrain.results.serve.pages import address, page, part, problem_page, query, ready_page
from splitbrain.results.serve.store_files import StoreFiles, media_type
from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.store_index.index import SearchPage, StoreIndex
from splitbrain.results.store_index.walk import check_run_links
from splitbrain.results.trends import trend_page

_PAGES: Final = ("report.html", "index.html")
"""The HTML reports that a run, drill, experiment or hunt may have."""
_SANDBOX: Final = {"Content-Security-Policy": "sandbox allow-scripts"}


class StoreViews:
    """The pages of one store.

    Args:
        store: the store's directory.
        index: the index of that store.
    """

    def __init__(self, store: Path, index: StoreIndex) -> None:
        self._files = StoreFiles(store)
        self._index = index
        self._live_runs = LiveRuns()
        self._search_lock = Lock()

    def routes(self) -> list[Route]:
        return [
            Route("/", self.entries),
            Route("/runs/{path:path}", self.entry),
            Route("/files/{path:path}", self.file),
            Route("/compare", self.compare),
            Route("/trends", self.trends),
        ]

    def search(self, q: str = "", page_number: int = 1) -> SearchPage:
        """Run one search at a time: the first reads the whole store, and later ones reuse that."""
        if not q:
            return self._index.search(page=page_number)
        with self._search_lock:
            return self._index.search(q, page=page_number)

    def entries(self, request: Request) -> Response:
        """The list of entries or search results; ``with`` is a run to compare with another."""
        parameters = request.query_params
        q, page_number = parameters.get("q", ""), _page_number(parameters.get("page", ""))
        self._index.refresh()
        return page(
            "entries.html.j2",
            store=str(self._files.root),
            q=q,
            other=parameters.get("with", ""),
            result=self.search(q, page_number),
            now_s=_now_s(),
        )

    def entry(self, request: Request) -> Response:
        """The page of one entry; ``?part=live`` returns only the part that changes during a run."""
        path = request.path_params["path"].strip("/")
        directory = self._files.real_path(path)
        entry = (
            None
            if directory is None
            else self._current_entry(self._files.store_path(directory))
        )
        if directory is None or entry is None:
            return _not_found(f"There is no run {path} in this store.")
        if entry.running and entry.kind == "run":
            return self._live_page(request, directory, entry)
        self._live_runs.forget(directory)
        if "part" in request.query_params:
            return Response(status_code=204)
        real_paths = {name: self._files.real_path(f"{path}/{name}") for name in _PAGES}
        pages = [name for name, real in real_paths.items() if real and real.is_file()]
        listing = self._files.listing(directory)
        return page("entry.html.j2", entry=entry, listing=listing, pages=pages)

    def _current_entry(self, path: str) -> StoreEntry | None:
        """The current entry; the index is refreshed, unless the run is known to be running."""
        entry = self._index.entry(path)
        if entry is None or not entry.running:
            self._index.refresh()
            entry = self._index.entry(path)
        return entry

    def _live_page(self, request: Request, directory: Path, entry: StoreEntry) -> Response:
        try:
            check_run_links(self._files.root, directory)
            with refuse_deep_nesting(directory / "history.jsonl"):
                live, problem = self._live_runs.follow(directory).status(), ""
        except (OSError, ValueError, msgspec.MsgspecError, MalformedFile) as error:
            live, problem = None, f"Its history cannot be followed: {error}"
        context: dict[str, Any] = {"entry": entry, "live": live, "problem": problem}
        if "part" in request.query_params:
            return part("status.html.j2", **context)
        return page("running.html.j2", **context)

    def file(self, request: Request) -> Response:
        """An unchanged file, or the listing of a directory."""
        path = request.path_params["path"]
        real_path = self._files.real_path(path)
        if real_path is None:
            return _not_found(f"There is no {path} in this store.")
        if real_path.is_dir():
            listing = self._files.listing(real_path)
            return page(
                "directory.html.j2", path=self._files.store_path(real_path), listing=listing
            )
        try:
            real_path.open("rb").close()
        except OSError as error:
            return problem_page(403, "Not readable", f"{path}: {error.strerror}")
        return FileResponse(real_path, media_type=media_type(real_path.name), headers=_SANDBOX)

    def compare(self, request: Request) -> Response:
        """Compare two runs, the older one first; with only one, show the list to choose the other."""
        paths = sorted(set(request.query_params.getlist("run")), key=self._start_s)
        if len(paths) < 2:
            return RedirectResponse(query("/", **{"with": paths[0]} if paths else {}), 303)
        if len(paths) > 2:
            return problem_page(400, "Two at a time", "Tick two runs to compare them.")
        first, second = map(self._files.real_path, paths)
        if first is None or second is None:
            return _not_found(f"There is no run {paths[first is not None]} in this store.")
        try:
            for path in (first, second):
                check_run_links(self._files.root, path if path.is_dir() else path.parent)
            comparison = compare_runs(first, second)
        except SplitbrainError as error:
            return problem_page(422, "They cannot be compared", str(error))
        links = [
            address("runs", self._files.store_path(real_path)) for real_path in (first, second)
        ]
        return ready_page(comparison_page(comparison, links=links))

    def _start_s(self, path: str) -> float:
        entry = self._index.entry(path)
        return entry.time_s if entry is not None else 0.0

    def trends(self, request: Request) -> Response:
        """All runs of a workload, or of a drill, over time."""
        parameters = request.query_params
        kind, name, system = (parameters.get(key, "") for key in ("kind", "name", "system"))
        self._index.refresh()
        with self._search_lock:
            entries = self._index.series(kind=kind, name=name, system=system)
        if not entries:
            return _not_found(f"There is no {kind or 'run'} {name} in this store.")
        title = f"{name} on {system}" if system else name
        return ready_page(trend_page(entries, title=title))


def application(views: StoreViews, access: Access) -> Starlette:
    """The application, behind its guards."""
    return Starlette(
        routes=views.routes(),
        middleware=[Middleware(Guards, access=access)],
        exception_handlers={404: _unknown_route, Exception: _internal_error},
    )


def _unknown_route(request: Request, _error: Exception) -> Response:
    return _not_found(f"There is no page {request.url.path}.")


def _internal_error(_request: Request, error: Exception) -> Response:
    return problem_page(500, "Something broke", tell_unforeseen(error))


def _not_found(text: str) -> Response:
    return problem_page(404, "Not found", text)


def _page_number(text: str) -> int:
    return max(1, int(text)) if text.isascii() and text.isdigit() and len(text) < 9 else 1


def _now_s() -> float:
    return datetime.now(UTC).timestamp()
