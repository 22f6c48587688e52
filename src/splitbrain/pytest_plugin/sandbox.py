"""The settings of pytest that concern the sandbox."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from splitbrain.substrates.sandbox.messages import Permissions
from splitbrain.sweeps.permissions import permissions_of
from splitbrain.sweeps.settings import SweepSettings

_REPORT_OPTIONS: Final = (
    *("xmlpath", "htmlpath", "report_log", "log_file", "debug"),
    *("json_report_file", "allure_report_dir"),
)
"""The options of pytest and of common plugins that name a report."""
_COVERAGE_REPORTS: Final = ("html:directory", "xml:output", "json:output", "lcov:output")


def session_exclusions(config: pytest.Config) -> list[str]:
    given = config.known_args_namespace.splitbrain_exclude or ()
    return [*config.getini("splitbrain_exclude"), *given]


def permissions_for(
    config: pytest.Config, item: pytest.Item | None = None, *, has_containers: bool = False
) -> Permissions:
    """Return those of the session, or of a test with the marker ``sweep``. Raise RequestError."""
    settings: dict[str, object] = {}
    for marker in reversed(list(item.iter_markers("sweep")) if item else []):
        settings.update(marker.kwargs)
    exclude = SweepSettings.of({"exclude": settings.get("exclude", ())}).exclude
    directory = config.inipath.parent if config.inipath else config.invocation_params.dir
    writable = [
        directory / os.path.expanduser(path) for path in config.getini("splitbrain_writable")
    ]
    given = config.known_args_namespace.splitbrain_writable or ()
    writable += [config.invocation_params.dir / os.path.expanduser(path) for path in given]
    return permissions_of(
        [*exclude, *session_exclusions(config)],
        writable,
        has_containers=has_containers or "compose" in settings,
    )


def requested_reports(early_config: pytest.Config) -> Iterator[Path]:
    """Yield the files and directories that pytest and its plugins have been asked to write."""
    options, root = vars(early_config.known_args_namespace), early_config.rootpath
    names = [options.get(name) for name in _REPORT_OPTIONS]
    if options.get("htmlpath"):
        names.append(os.path.join(os.path.dirname(options["htmlpath"]), "assets"))
    if early_config.pluginmanager.has_plugin("logging"):
        names.append(early_config.getini("log_file"))
    if early_config.pluginmanager.has_plugin("cacheprovider"):
        cache = root / os.path.expanduser(early_config.getini("cache_dir"))
        names += [str(cache), str(cache.with_name("pytest-cache-files-*"))]
    if options.get("cov_source"):
        names += _coverage_files(options["cov_config"], options["cov_report"])
    for name in filter(None, names):
        yield Path(os.path.expandvars(name)).expanduser()


def _coverage_files(settings_file: str, reports: dict[str, str | None]) -> list[str]:
    import coverage

    settings = coverage.Coverage(config_file=settings_file)
    data = str(settings.get_option("run:data_file"))
    names = [data, f"{data}.*", f"{data}-journal", *filter(None, reports.values())]
    chosen = (option for option in _COVERAGE_REPORTS if option.partition(":")[0] in reports)
    return [*names, *(str(settings.get_option(option)) for option in chosen)]
