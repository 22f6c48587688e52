"""Templates, escaping, styles and scripts shared by all pages.

A page's content security policy allows only its own script, identified by its hash. In all text
that a template prints, invisible characters are replaced with visible symbols before the text is
escaped.

    >>> environment().from_string("{{ text }}").render(text="<b>")
    '&lt;b&gt;'
    >>> len(script_hash("let page = 1;"))
    44
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable
from functools import cache
from importlib import resources
from typing import Any

import jinja2
from markupsafe import Markup

from splitbrain.results.report.prose import with_code
from splitbrain.results.report.strips import number
from splitbrain.results.report.verdict_rows import rows_of
from splitbrain.results.text import count, plural, visible, without_verdict

_HERE = "splitbrain.results.report"
_TONES = {
    "valid": "valid", "passed": "valid",
    "invalid": "invalid", "failed": "invalid", "error": "invalid",
}  # fmt: skip


def resource(name: str, package: str = _HERE) -> str:
    """Read a stylesheet or script from the ``templates`` directory of ``package``."""
    return resources.files(package).joinpath("templates", name).read_text(encoding="utf-8")


def script_hash(script: str) -> str:
    """Return the base64 SHA-256 of a script, as a content security policy expects it."""
    return base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()


def page_assets(style: str, script: str = "") -> dict[str, str]:
    """Return the template variables that embed a stylesheet and a script, and allow the script."""
    return {
        "style": Markup(style),  # noqa: S704 - our own files
        "script": Markup(script),  # noqa: S704 - our own file
        "script_hash": script_hash(script),
    }


def tone_of(verdict: str) -> str:
    """Return the CSS class that colors a verdict: ``valid``, ``invalid`` or ``unknown``.

    >>> tone_of("passed"), tone_of("invalid"), tone_of("skipped")
    ('valid', 'invalid', 'unknown')
    """
    return _TONES.get(verdict, "unknown")


def _make_visible(value: Any) -> Any:
    """Applied to every value that a template prints, before HTML escaping."""
    if isinstance(value, str) and not isinstance(value, Markup):
        return visible(value)
    return value


@cache
def environment() -> jinja2.Environment:
    """Return the environment with the report's templates and filters. Other pages extend it."""
    templates = jinja2.Environment(
        loader=jinja2.PackageLoader(_HERE),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        finalize=_make_visible,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    templates.filters["count"] = count
    templates.filters["percent"] = lambda part, whole: number(100 * part / whole)
    templates.filters["number"] = number
    templates.filters["with_code"] = with_code
    templates.filters["tone"] = tone_of
    templates.filters["without_verdict"] = without_verdict
    templates.filters["seconds"] = lambda time_ns: f"{time_ns / 1e9:,.3f} s"
    templates.globals["plural"] = plural
    templates.globals["rows_of"] = rows_of
    return templates


@cache
def templates_of(
    package: str, functions: tuple[Callable[..., object], ...]
) -> jinja2.Environment:
    """Return an environment with the templates of ``package`` and those of the report.

    The templates can call each of ``functions`` by its name.
    """
    loaders = [jinja2.PackageLoader(name) for name in (package, _HERE)]
    templates = environment().overlay(loader=jinja2.ChoiceLoader(loaders))
    names = {function.__name__: function for function in functions}
    templates.globals = {**templates.globals, **names}
    return templates
