"""The web application: a list of results, a page for each entry, and the raw files.

    /                       the list; ?q= searches and ?page= selects a page
    /runs/PATH              a run, drill, experiment or hunt; a live page for a run in progress
                            or the report of a sweep or an attempt, generated on demand
    /files/PATH             a file from the results directory, unchanged and sandboxed
    /compare?run=A&run=B    a comparison of two runs
    /trends?kind=&name=     a workload or drill over time

The application never writes to the results directory, and does not trust the files in it. Their
text is escaped, and stored HTML pages run in a sandbox, without access to the application's pages.
The application's own pages load no external resources and run a single script, which their content
security policy allows by its hash.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from threading import Lock
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import FileResponse, HTMLResponse, RedirectResponse, Response
from starlette.routing import Route

from splitbrain.env.nesting import reject_deep_nesting
from splitbrain.errors import MalformedFile, SplitbrainError, report_unexpected
from splitbrain.results.bands import describe
from splitbrain.results.compare import compare_runs, comparison_page
from splitbrain.results.report.strips import fault_names
from splitbrain.results.report.template import page_assets, resource, templates_of
from splitbrain.results.runs import StoredRun, is_at_work, read_run
from splitbrain.results.serve.guards import Access, Guards, StoreFiles, media_type
from splitbrain.results.serve.live_run import LiveRuns, StartWatch
from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.store_index.index import SearchPage, StoreIndex
from splitbrain.results.store_index.walk import check_run_links, resolve_inside
from splitbrain.results.stored_sweeps import is_sweep, read_sweep, sweep_of
from splitbrain.results.sweep_page import attempt_page, sweep_page
from splitbrain.results.text import clock, count, plural, span, utc_text
from splitbrain.results.trends import trend_page

_PAGES: Final = ("report.html", "index.html")
"""The HTML reports that a run, drill, experiment or hunt may have."""
_SANDBOX: Final = {"Content-Security-Policy": "sandbox allow-scripts"}


class StoreViews:
    """The pages for one results directory.

    Args:
        store: the results directory.
        index: the search index of that directory.
        start_watch: starts checking a run's registers while its live page is open.
    """

    def __init__(
        self, store: Path, index: StoreIndex, start_watch: StartWatch | None = None
    ) -> None:
        self._files = StoreFiles(store)
        self._index = index
        self._live_runs = LiveRuns(start_watch)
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
        """Search the index. Searches are serialized, so that only the first reads every entry."""
        if not q:
            return self._index.search(page=page_number)
        with self._search_lock:
            return self._index.search(q, page=page_number)

    def entries(self, request: Request) -> Response:
        """List entries or search results. The ``with`` parameter preselects a run to compare."""
        parameters = request.query_params
        q, page_number = parameters.get("q", ""), _page_number(parameters.get("page", ""))
        self._index.refresh()
        return page(
            "entries.html.j2",
            store=str(self._files.root),
            q=q,
            other=parameters.get("with", ""),
            result=self.search(q, page_number),
            now_s=datetime.now(UTC).timestamp(),
        )

    def entry(self, request: Request) -> Response:
        """Show one entry. ``?part=live`` returns only the part that changes during a run."""
        path = request.path_params["path"].strip("/")
        directory = self._files.real_path(path)
        if directory is not None and (response := self._sweep_page(directory)):
            return response
        entry = (
            None
            if directory is None
            else self._current_entry(self._files.store_path(directory))
        )
        if directory is None or entry is None:
            return _not_found(f"The run {path} does not exist in this results directory.")
        if entry.running and entry.kind == "run":
            return self._live_page(request, directory, entry)
        self._live_runs.forget(directory)
        if "part" in request.query_params:
            return Response(status_code=204)
        real_paths = {name: self._files.real_path(f"{path}/{name}") for name in _PAGES}
        pages = [name for name, real in real_paths.items() if real and real.is_file()]
        listing = self._files.listing(directory)
        return page("entry.html.j2", entry=entry, listing=listing, pages=pages)

    def _sweep_page(self, directory: Path) -> Response | None:
        """Render the page of a sweep or an attempt. Return None for any other directory."""
        root, path = self._files.root, self._files.store_path(directory)
        links = {"All results": "/", "Files": address("files", path)}
        try:
            if is_sweep(directory):
                check_run_links(root, directory)
                runs = address("runs", self._files.store_path(directory / "runs"))
                response = ready_page(
                    sweep_page(directory, lambda n: f"{runs}/{n}", links, self._read_attempt)
                )
                if is_at_work(directory):
                    response.headers["Refresh"] = "10"
                return response
            sweep = sweep_of(directory)
            if sweep is None or not sweep.is_relative_to(root):
                return None
            check_run_links(root, sweep)
            links = {"Sweep": address("runs", self._files.store_path(sweep)), **links}
            run = self._read_attempt(directory)
            return ready_page(attempt_page(run, read_sweep(sweep), links, self._read_attempt))
        except (SplitbrainError, OSError) as error:
            return problem_page(422, "Cannot show this sweep", str(error))

    def _read_attempt(self, directory: Path) -> StoredRun:
        if resolve_inside(self._files.root, directory) is None:
            raise MalformedFile(directory, None, "it does not exist in this results directory")
        check_run_links(self._files.root, directory)
        return read_run(directory)

    def _current_entry(self, path: str) -> StoreEntry | None:
        """Look up an entry, refreshing the index first unless the run is known to be in progress."""
        entry = self._index.entry(path)
        if entry is None or not entry.running:
            self._index.refresh()
            entry = self._index.entry(path)
        return entry

    def _live_page(self, request: Request, directory: Path, entry: StoreEntry) -> Response:
        try:
            check_run_links(self._files.root, directory)
            with reject_deep_nesting(directory / "history.jsonl"):
                live, problem = self._live_runs.follow(directory).status(), ""
        except (OSError, ValueError, msgspec.MsgspecError, MalformedFile) as error:
            live, problem = None, f"Cannot read the history of this run: {error}"
        context: dict[str, Any] = {"entry": entry, "live": live, "problem": problem}
        if "part" in request.query_params:
            return part("status.html.j2", **context)
        return page("running.html.j2", **context)

    def file(self, request: Request) -> Response:
        """Serve a file unchanged, or list a directory."""
        path = request.path_params["path"]
        real_path = self._files.real_path(path)
        if real_path is None:
            return _not_found(f"{path} does not exist in this results directory.")
        if real_path.is_dir():
            listing = self._files.listing(real_path)
            return page(
                "directory.html.j2", path=self._files.store_path(real_path), listing=listing
            )
        try:
            real_path.open("rb").close()
        except OSError as error:
            return problem_page(403, "Cannot read this file", f"{path}: {error.strerror}")
        return FileResponse(real_path, media_type=media_type(real_path.name), headers=_SANDBOX)

    def compare(self, request: Request) -> Response:
        """Compare two runs, older first. With only one, redirect to the list to choose the other."""
        paths = sorted(set(request.query_params.getlist("run")), key=self._start_s)
        if len(paths) < 2:
            return RedirectResponse(query("/", **{"with": paths[0]} if paths else {}), 303)
        if len(paths) > 2:
            return problem_page(
                400, "Too many runs selected", "Select exactly two runs to compare."
            )
        first, second = map(self._files.real_path, paths)
        if first is None or second is None:
            return _not_found(
                f"The run {paths[first is not None]} does not exist in this results directory."
            )
        try:
            for path in (first, second):
                check_run_links(self._files.root, path if path.is_dir() else path.parent)
            comparison = compare_runs(first, second)
        except SplitbrainError as error:
            return problem_page(422, "Cannot compare these runs", str(error))
        links = [
            address("runs", self._files.store_path(real_path)) for real_path in (first, second)
        ]
        return ready_page(comparison_page(comparison, links=links))

    def _start_s(self, path: str) -> float:
        entry = self._index.entry(path)
        return entry.time_s if entry is not None else 0.0

    def trends(self, request: Request) -> Response:
        """Show all runs of a workload or drill over time."""
        parameters = request.query_params
        kind, name, system = (parameters.get(key, "") for key in ("kind", "name", "system"))
        self._index.refresh()
        with self._search_lock:
            entries = self._index.series(kind=kind, name=name, system=system)
        if not entries:
            return _not_found(f"This results directory has no {kind or 'run'} named {name}.")
        title = f"{name} on {system}" if system else name
        return ready_page(trend_page(entries, title=title))


def application(views: StoreViews, access: Access) -> Starlette:
    """Create the application, wrapped in its access checks."""
    return Starlette(
        routes=views.routes(),
        middleware=[Middleware(Guards, access=access)],
        exception_handlers={404: _unknown_route, Exception: _internal_error},
    )


def _unknown_route(request: Request, _error: Exception) -> Response:
    return _not_found(f"The page {request.url.path} does not exist.")


def _internal_error(_request: Request, error: Exception) -> Response:
    return problem_page(500, "Internal error", report_unexpected(error))


def _not_found(text: str) -> Response:
    return problem_page(404, "Not found", text)


def _page_number(text: str) -> int:
    return max(1, int(text)) if text.isascii() and text.isdigit() and len(text) < 9 else 1


# --- templates and their functions ----------------------------------------------------------------


_HERE: Final = "splitbrain.results.serve"
_NO_FRAMES: Final = "frame-ancestors 'none'"
_HINT: Final = (
    'Search for words, "exact phrases" or fields, such as verdict:invalid system:etcd '
    "on:sim fault:kill date:2026-12. Prefix a term with a minus to exclude it: "
    "-verdict:valid."
)
_PHASES: Final = {
    "start": "starting",
    "main": "running the workload",
    "heal": "healing faults",
    "final": "running the final operations",
    "end": "checking the history",
}
_SYMBOLS: Final = {
    "valid": "✓", "passed": "✓", "invalid": "✕", "failed": "✕", "unknown": "?", "running": "…",
}  # fmt: skip


def page(template: str, *, status: int = 200, **context: Any) -> Response:
    """Render a complete page from a template of this package."""
    html = _templates().get_template(template).render(**_assets(), **context)
    return HTMLResponse(html, status, {"Content-Security-Policy": _policy()})


def part(template: str, **context: Any) -> Response:
    """Render a page fragment for ``serve.js`` to insert."""
    return HTMLResponse(_templates().get_template(template).render(**context))


def ready_page(html: str) -> Response:
    """Serve a page rendered by another package, which has its own content security policy."""
    return HTMLResponse(html, headers={"Content-Security-Policy": _NO_FRAMES})


def problem_page(status: int, title: str, text: str) -> Response:
    return page("problem.html.j2", status=status, title=title, text=text)


@cache
def _assets() -> Mapping[str, Any]:
    style = resource("report.css") + resource("serve.css", _HERE)
    return page_assets(style, resource("serve.js", _HERE))


@cache
def _policy() -> str:
    return (
        "default-src 'none'; style-src 'unsafe-inline'; "
        f"script-src 'sha256-{_assets()['script_hash']}'; img-src data:; "
        f"connect-src 'self'; form-action 'self'; base-uri 'none'; {_NO_FRAMES}"
    )


@cache
def _templates() -> Any:
    functions = (
        mark, moment, age, address, query, term, facts, clock, span, count, describe,
        fault_names, size_text, path_argument,
    )  # fmt: skip
    templates = templates_of(_HERE, functions)
    templates.globals |= {
        "phases": _PHASES,
        "hint": _HINT,
        "example": "invalid fault:kill stale",
    }
    return templates


def mark(verdict: str) -> str:
    """Return the symbol of a verdict, so that verdicts do not differ by color alone."""
    return _SYMBOLS.get(verdict, "\u2013")


def address(route: str, path: str) -> str:
    """Return the URL of a stored path, such as ``/runs/register/20261222T044440.123``."""
    return f"/{route}/{quote(path, errors='surrogatepass')}"


def query(path: str, **values: str | int) -> str:
    """Build a URL with the non-empty values as its query string.

    >>> query("/", q="fault:kill a&b", page=1)
    '/?q=fault%3Akill+a%26b&page=1'
    """
    pairs = [(name, value) for name, value in values.items() if value != ""]
    return f"{path}?{urlencode(pairs, errors='surrogatepass')}" if pairs else path


def term(q: str, field: str, value: str) -> str:
    """Add a field filter to the search query ``q``.

    >>> term("stale", "fault", "kill"), term("fault:kill", "fault", "kill"), term("", "on", "a b")
    ('stale fault:kill', 'fault:kill', 'on:"a b"')
    """
    word = f'{field}:"{value}"' if " " in value else f"{field}:{value}"
    return q if word in q else f"{q} {word}".strip()


def facts(entry: StoreEntry) -> list[tuple[str, str]]:
    """Return the labels and values of an entry's details, omitting unknown values."""
    latencies = [
        f"{name} {span(value * 1e6)}"
        for name, value in (("p50", entry.p50_ms), ("p99", entry.p99_ms))
        if value is not None
    ]
    pairs = [
        ("started", moment(entry.time_s)),
        ("duration", span(entry.duration_s * 1e9) if entry.duration_s else ""),
        ("system", entry.system),
        ("substrate", entry.substrate),
        ("faults", ", ".join(entry.faults)),
        ("seed", "" if entry.seed is None else str(entry.seed)),
        ("seeded bug", entry.bug),
        ("commit", entry.commit),
        ("operations", count(entry.operations) if entry.operations else ""),
        ("throughput (ops/s)", "" if entry.rate is None else count(round(entry.rate, 1))),
        ("latency", ", ".join(latencies)),
        ("part of", entry.part_of),
        ("directory", entry.path),
    ]
    return [(name, value) for name, value in pairs if value]


def size_text(entry: StoreEntry) -> str:
    """Return an entry's seed, duration and number of operations, omitting unknown values."""
    parts = (
        "" if entry.seed is None else f"seed {entry.seed}",
        span(entry.duration_s * 1e9) if entry.duration_s else "",
        plural(entry.operations, "operation") if entry.operations else "",
    )
    return " \u00b7 ".join(filter(None, parts))


def moment(time_s: float) -> str:
    """Format a Unix timestamp in UTC, or return an empty string if it is unknown."""
    return utc_text(time_s, "%Y-%m-%d %H:%M:%S UTC") if time_s else ""


def age(time_s: float, now_s: float) -> str:
    """Format how long ago ``time_s`` was, in a single unit.

    >>> [age(1000.0, 1000.0 + passed) for passed in (3, 100, 5000, 200_000, 90 * 86400)]
    ['now', '1 min', '1 h', '2 days', '90 days']
    """
    if not time_s:
        return ""
    passed_s = max(0, int(now_s - time_s))
    if passed_s < 60:
        return "now"
    if passed_s < 3600:
        return f"{passed_s // 60} min"
    return f"{passed_s // 3600} h" if passed_s < 172_800 else plural(passed_s // 86_400, "day")


def path_argument(path: str) -> str:
    """Format a relative path as an argument of a shell command."""
    return shlex.quote(f"./{path}" if path.startswith("-") else path)
