"""``splitbrain pytest``, which starts pytest in a sandbox before any of the project's code is loaded.

The sandbox depends on pytest's options, which may come from its configuration. This process reads
them with a pytest that loads only splitbrain's plugin, and that ends before any ``conftest.py``.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Final

import pytest

from splitbrain.errors import RequestError
from splitbrain.pytest_plugin.reports import results_directory
from splitbrain.pytest_plugin.sandbox import permissions_for
from splitbrain.pytest_plugin.second_session import session_argv
from splitbrain.pytest_plugin.suite import run_suite_sweep
from splitbrain.substrates.sandbox.launch import run_in_sandbox

_LOADING_PLUGINS: Final = (
    (pytest.PytestPluginManager, "consider_preparse"),
    (pytest.PytestPluginManager, "consider_env"),
    (pytest.PytestPluginManager, "load_setuptools_entrypoints"),
    (pytest.Config, "_consider_importhook"),
    (pytest.Config, "_validate_plugins"),
)
"""pytest has no option that ignores the plugins in ``addopts``."""
_PATH_OPTIONS: Final = (
    "--splitbrain-sweep",
    "--splitbrain-migrate",
    "--splitbrain-diff",
    "--splitbrain-writable",
    "--splitbrain-results-dir",
)


class _OptionsRead(BaseException):
    """Ends pytest. The argument is its configuration."""


class _Reader:
    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_load_initial_conftests(self, early_config: pytest.Config) -> Generator[None]:
        raise _OptionsRead(early_config)
        yield  # a wrapper precedes that of splitbrain's own plugin


def _with_joined_paths(arguments: Sequence[str]) -> list[str]:
    """Join options and their paths, which pytest would use to find its configuration file.

    >>> _with_joined_paths(["--splitbrain-sweep", "../servers.py", "tests"])
    ['--splitbrain-sweep=../servers.py', 'tests']
    """
    joined: list[str] = []
    for word in arguments:
        if joined and joined[-1] in _PATH_OPTIONS and not word.startswith("-"):
            joined[-1] += f"={word}"
        else:
            joined.append(word)
    return joined


def run_pytest(arguments: Sequence[str]) -> int:
    joined = _with_joined_paths(arguments)
    try:
        with pytest.MonkeyPatch.context() as patch:
            for owner, method in _LOADING_PLUGINS:
                patch.setattr(owner, method, lambda *_, **__: None)
            return pytest.main(joined, plugins=[__package__, _Reader()])
    except _OptionsRead as read:
        (config,) = read.args
    options = config.known_args_namespace
    if options.splitbrain_sweep is not None and not options.help:
        return run_suite_sweep(config, results_directory(config))
    if options.splitbrain_no_sandbox:
        raise RequestError(
            "to run without the sandbox, use pytest instead of splitbrain pytest"
        )
    return run_in_sandbox(session_argv(joined), permissions_for(config))
