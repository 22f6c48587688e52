"""The server's own pages: their templates, based on the report's, and their security policy.

A page loads nothing, and runs a single script, which the policy allows by its hash.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, Final
from urllib.parse import quote, urlencode

from starlette.responses import HTMLResponse, Response

from splitbrain.results.bands import describe
from splitbrain.results.report.strips import fault_names
from splitbrain.results.report.template import page_assets, resource, templates_of
from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.text import clock, count, plural, span, utc_text

_HERE: Final = "splitbrain.results.serve"
_NO_FRAMES: Final = "frame-ancestors 'none'"
_HINT: Final = (
    'Words in any order, "words in this order", and fields: verdict:invalid system:etcd on:sim '
    "fault:kill date:2026-12. A minus leaves out: -verdict:valid."
)
_PHASES: Final = {
    "start": "starting",
    "main": "under test",
    "heal": "healing faults",
    "final": "after the last heal",
    "end": "ended: its history is being checked",
}
_SYMBOLS: Final = {
    "valid": "✓", "passed": "✓", "invalid": "✕", "failed": "✕", "unknown": "?", "running": "…",
}  # fmt: skip


def page(template: str, *, status: int = 200, **context: Any) -> Response:
    """A complete page, from a template of this package."""
    html = _templates().get_template(template).render(**_assets(), **context)
    return HTMLResponse(html, status, {"Content-Security-Policy": _policy()})


def part(template: str, **context: Any) -> Response:
    """A fragment of a page, which ``serve.js`` inserts."""
    return HTMLResponse(_templates().get_template(template).render(**context))


def ready_page(html: str) -> Response:
    """A page that another package has rendered; its HTML contains its own policy."""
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
        fault_names,
    )  # fmt: skip
    templates = templates_of(_HERE, functions)
    templates.globals |= {
        "phases": _PHASES,
        "hint": _HINT,
        "example": "invalid fault:kill stale",
    }
    return templates


def mark(verdict: str) -> str:
    """A symbol for each verdict, so that readers need not tell colours apart."""
    return _SYMBOLS.get(verdict, "\u2013")


def address(route: str, path: str) -> str:
    """A link to a path of the store, such as ``/runs/register/20261222T044440.123``."""
    return f"/{route}/{quote(path, errors='surrogatepass')}"


def query(path: str, **values: str | int) -> str:
    """A link with a query of all values that are not empty.

    >>> query("/", q="fault:kill a&b", page=1)
    '/?q=fault%3Akill+a%26b&page=1'
    """
    pairs = [(name, value) for name, value in values.items() if value != ""]
    return f"{path}?{urlencode(pairs, errors='surrogatepass')}" if pairs else path


def term(q: str, field: str, value: str) -> str:
    """The search ``q`` narrowed by a field.

    >>> term("stale", "fault", "kill"), term("fault:kill", "fault", "kill"), term("", "on", "a b")
    ('stale fault:kill', 'fault:kill', 'on:"a b"')
    """
    word = f'{field}:"{value}"' if " " in value else f"{field}:{value}"
    return q if word in q else f"{q} {word}".strip()


def facts(entry: StoreEntry) -> list[tuple[str, str]]:
    """Names and values of an entry's details, without unknown ones."""
    latencies = [
        f"{name} {span(value * 1e6)}"
        for name, value in (("p50", entry.p50_ms), ("p99", entry.p99_ms))
        if value is not None
    ]
    pairs = [
        ("begun", moment(entry.time_s)),
        ("lasted", span(entry.duration_s * 1e9) if entry.duration_s else ""),
        ("system", entry.system),
        ("place", entry.substrate),
        ("faults", ", ".join(entry.faults)),
        ("seed", "" if entry.seed is None else str(entry.seed)),
        ("seeded bug", entry.bug),
        ("commit", entry.commit),
        ("operations", count(entry.operations) if entry.operations else ""),
        ("successes per second", "" if entry.rate is None else count(round(entry.rate, 1))),
        ("latency", ", ".join(latencies)),
        ("part of", entry.part_of),
        ("directory", entry.path),
    ]
    return [(name, value) for name, value in pairs if value]


def moment(time_s: float) -> str:
    """Date and time in UTC; empty if it is unknown."""
    return utc_text(time_s, "%Y-%m-%d %H:%M:%S UTC") if time_s else ""


def age(time_s: float, now_s: float) -> str:
    """How long ago ``time_s`` was, in one unit.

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
