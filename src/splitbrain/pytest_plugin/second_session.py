"""Starts a second pytest with the arguments of the first, but without its workers and reports."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from typing import Final

import pytest

_BOOTSTRAP: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.argv.pop(1)); import pytest; "
    "sys.exit(pytest.main())"
)
"""It must not import splitbrain, because pytest would warn that it cannot rewrite its assertions."""
_OVERRIDES: Final[Mapping[str, object]] = {
    "numprocesses": 0,
    "dist": "no",
    "distload": False,
    "tx": [],
    "looponfail": False,
    "usepdb": False,
    "trace": False,
    "lf": False,
    "stepwise": False,
    "cacheclear": False,
    **dict.fromkeys(("debug", "xmlpath", "htmlpath", "report_log", "pastebin"), None),
    "json_report": False,
    "allure_report_dir": None,
}
"""The options of pytest and of common plugins that would start workers, prompt, or write reports."""


def session_argv(config: pytest.Config, *additional: str) -> list[str]:
    arguments = [*additional, *map(str, config.invocation_params.args)]
    if getattr(config.known_args_namespace, "cov_source", None):
        arguments.insert(0, "--no-cov")
    return [sys.executable, "-c", _BOOTSTRAP, json.dumps([*map(str, sys.path)]), *arguments]


def override_options(config: pytest.Config) -> None:
    """Call this in the second session, before its main hook."""
    options = vars(config.option)
    options |= {name: value for name, value in _OVERRIDES.items() if name in options}
