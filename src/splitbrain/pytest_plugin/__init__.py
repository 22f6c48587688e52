"""The pytest plugin. A test declares a workload, a system, faults and the expected verdict.

    @pytest.mark.splitbrain("register", nemesis="partition,kill", time_limit=20)
    def test_no_write_is_lost(splitbrain):
        assert splitbrain.valid

The marker takes the settings of ``splitbrain run``, but tests are simulated by default. A failure
prints the verdict, the seed, the commands that repeat the run, and the path of the report.

The rest of splitbrain is imported only when a test requests a run, so the plugin does not slow down
other test suites.

**Seeds.** Each session chooses a random base seed and prints it. A run's seed is derived from the
base seed and the test's ID, so it does not depend on the order of tests or on the number of xdist
workers.

**Outcomes.** A run that this machine does not support is skipped, with the reason. An invalid
request, a node that fails to start or a broken plugin is an error. Without ``expect``, the test is
responsible for checking the verdict. If the test never reads the verdict, it must be valid.
"""

from __future__ import annotations

import argparse
import hashlib
import importlib
import os
import re
import secrets
import shlex
from collections import Counter
from collections.abc import Generator, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

import pytest

if TYPE_CHECKING:
    from splitbrain.pytest_plugin.items import ItemAttempts
    from splitbrain.pytest_plugin.verification import Verifier
    from splitbrain.runner.result import WatchedResult
    from splitbrain.sweeps.attempts.handle import Sweep


_SEED_COUNT: Final = 1_000_000
_BASE_SEED: Final = "splitbrain_base_seed"
_BASE_SEED_KEY: Final = pytest.StashKey[int]()
_RESULTS_KEY: Final = pytest.StashKey[list["WatchedResult"]]()
_SWEEP_KEY: Final = pytest.StashKey["ItemAttempts"]()
_ENVIRONMENT_KEY: Final = pytest.StashKey[Mapping[str, str]]()
_SANDBOX: Final = "SPLITBRAIN_SANDBOX"
"""See ``substrates.sandbox.messages``, which other suites must not have to import."""
_REPETITION: Final = "splitbrain_repetition"
_EXPECT_VALUES: Final = ("valid", "invalid", "unknown", "any")
_OUTCOMES: Final = ("fail", "skip")
_SUITE_FLAGS: Final = (
    "--splitbrain-migrate",
    "--splitbrain-diff",
    "--splitbrain-shard",
    "--splitbrain-resume",
)
_ON_FLAG: Final = re.compile(r"--on (\w+)")


# --- options ------------------------------------------------------------------------------------


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the plugin's command-line options and ini settings."""
    group = parser.getgroup("splitbrain", "distributed systems testing")
    group.addoption(
        "--splitbrain-on",
        metavar="SUBSTRATE",
        help="run every test on this substrate: sim, local, netns, docker, ssh or kubernetes",
    )
    group.addoption(
        "--splitbrain-seed",
        metavar="N",
        type=int,
        help="use this seed for every run, for example to reproduce a failure",
    )
    group.addoption(
        "--splitbrain-base-seed",
        metavar="N",
        type=int,
        help="derive each run's seed from N, to repeat a whole session (default: random)",
    )
    group.addoption(
        "--splitbrain-results-dir",
        metavar="DIR",
        help="directory in which runs are stored (default: the splitbrain_results_dir ini "
        "setting, or store)",
    )
    group.addoption(
        "--splitbrain-repeat",
        metavar="N",
        type=int,
        default=1,
        help="run each test N times with different seeds (default: 1)",
    )
    group.addoption(
        "--splitbrain-unknown",
        choices=_OUTCOMES,
        default="fail",
        help="whether a test fails or is skipped if its verdict is unknown instead of valid "
        "(default: fail)",
    )
    group.addoption(
        "--splitbrain-unsupported",
        choices=_OUTCOMES,
        default="skip",
        help="whether a test fails or is skipped if this machine cannot run it (default: skip)",
    )
    group.addoption(
        "--splitbrain-sweep",
        metavar="SERVERS",
        nargs="?",
        const="",
        help="start these servers, such as redis,postgres, and repeat the existing tests with a "
        "fault at each line that calls one",
    )
    group.addoption(
        "--splitbrain-migrate",
        metavar="COMMAND",
        help="with --splitbrain-sweep, run this shell command on the empty servers before the tests",
    )
    group.addoption(
        "--splitbrain-diff",
        metavar="REF",
        help="with --splitbrain-sweep, test only the calls that the changes since this Git branch "
        "or commit touch",
    )
    group.addoption(
        "--splitbrain-shard",
        metavar="I/N",
        help="with --splitbrain-sweep, divide the call sites into N shards, and test only shard I",
    )
    group.addoption(
        "--splitbrain-resume",
        action="store_true",
        help="with --splitbrain-sweep, continue the latest sweep of the same code and tests",
    )
    group.addoption(
        "--splitbrain-minutes",
        metavar="N",
        type=float,
        help="the time limit of --splitbrain-sweep (default: 10), or of each sweep with a marker",
    )
    group.addoption(
        "--splitbrain-attempt",
        metavar="STEP",
        action="append",
        help="make only this attempt of a sweep, as printed by a failure; repeat the option for "
        "each step",
    )
    group.addoption(
        "--splitbrain-depth",
        choices=("writes", "calls", "full"),
        help="the depth of every sweep, instead of that in its marker",
    )
    group.addoption(
        "--splitbrain-jobs",
        metavar="N",
        help="how many attempts of a sweep run at once, or auto; overrides the marker",
    )
    group.addoption(
        "--splitbrain-dry-run",
        action="store_true",
        help="skip each sweep after its recordings, and print its projected cost",
    )
    group.addoption(
        "--splitbrain-exclude",
        metavar="PATTERN",
        action="append",
        help="add this to every sweep's exclude; a link such as 'client->10.0.0.7:443' may then "
        "leave the sandbox",
    )
    group.addoption(
        "--splitbrain-writable",
        metavar="PATH",
        action="append",
        help="let sweeps really change this file or directory",
    )
    group.addoption(
        "--splitbrain-no-sandbox",
        action="store_true",
        help="let sweeps change all of your files, and reach all of your servers",
    )
    parser.addini("splitbrain_exclude", "patterns for --splitbrain-exclude", type="linelist")
    parser.addini("splitbrain_writable", "paths for --splitbrain-writable", type="linelist")
    parser.addini(
        "splitbrain_results_dir", "directory in which runs are stored (default: store)"
    )
    parser.addini("splitbrain_sweep", "the default SERVERS of --splitbrain-sweep")
    parser.addini("splitbrain_migrate", "the default COMMAND of --splitbrain-migrate")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None]:
    """Sweep a suite before any of its code is loaded. Keep the variables for parallel copies."""
    options = early_config.known_args_namespace
    if options.splitbrain_sweep is not None and not options.help:
        _begin_suite_sweep(early_config)
    elif any(re.search(r" at \S+\.py:\d+$", step) for step in options.splitbrain_attempt or ()):
        raise pytest.UsageError("this --splitbrain-attempt requires --splitbrain-sweep")
    elif _SANDBOX in os.environ:
        _keep_reports(early_config)
    early_config.stash[_ENVIRONMENT_KEY] = dict(os.environ)
    return (yield)


def _keep_reports(early_config: pytest.Config) -> None:
    """Under ``splitbrain pytest``, make the reports writable. A second session writes none."""
    from splitbrain.pytest_plugin.second_session import is_single_test
    from splitbrain.substrates.sandbox import inside

    if not is_single_test(early_config):
        from splitbrain.pytest_plugin.reports import results_directory
        from splitbrain.pytest_plugin.sandbox import requested_reports

        for path in (*requested_reports(early_config), results_directory(early_config)):
            inside.current().make_writable(path)


def _begin_suite_sweep(config: pytest.Config) -> None:
    """The first process runs the sweep and exits, and the second one runs the tests."""
    from splitbrain.sweeps.suite.messages import CONNECTION

    if connection := os.environ.pop(CONNECTION, ""):
        from splitbrain.pytest_plugin.second_session import disable_coverage_plugin
        from splitbrain.pytest_plugin.suite_session import SuiteSession

        disable_coverage_plugin(config)
        config.pluginmanager.register(SuiteSession(connection))
    else:
        from splitbrain.pytest_plugin.launcher import run_pytest

        raise SystemExit(run_pytest(list(map(str, config.invocation_params.args))))


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker and choose the base seed. xdist workers use the controller's seed."""
    arguments = "workload, ..."
    if config.getoption("markers"):  # avoid the slow import unless the arguments are printed
        from splitbrain.runner.request import ARGUMENTS

        arguments = ", ".join(["workload", "*", *list(ARGUMENTS)[1:], "expect"])
    config.addinivalue_line(
        "markers",
        f"splitbrain({arguments}): test a distributed system under faults; the splitbrain "
        "fixture holds the result",
    )
    config.addinivalue_line(
        "markers",
        "sweep(stack, *, depth, jobs, minutes, ...): repeat the test with a fault at each call between "
        "the services of a splitbrain.Stack; the test uses the sweep fixture",
    )
    if (
        config.getoption("--splitbrain-sweep") is not None
        and _ENVIRONMENT_KEY not in config.stash
    ):
        raise pytest.UsageError(
            "--splitbrain-sweep must start before any conftest.py is loaded. "
            "Load the plugin with -p splitbrain.pytest_plugin, instead of with pytest_plugins"
        )
    for flag in _SUITE_FLAGS:
        is_given = config.getoption(flag) not in (None, False)
        if is_given and config.getoption("--splitbrain-sweep") is None:
            raise pytest.UsageError(f"{flag} requires --splitbrain-sweep")
    if config.getoption("--splitbrain-repeat") < 1:
        raise pytest.UsageError("invalid value for --splitbrain-repeat: expected at least 1")
    base_seed = getattr(config, "workerinput", {}).get(_BASE_SEED)
    if base_seed is None:
        base_seed = config.getoption("--splitbrain-base-seed")
    config.stash[_BASE_SEED_KEY] = (
        secrets.randbelow(_SEED_COUNT) if base_seed is None else base_seed
    )


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Send the base seed to an xdist worker."""
    node.workerinput[_BASE_SEED] = node.config.stash[_BASE_SEED_KEY]


def pytest_report_header(config: pytest.Config) -> str | None:
    """Show the base seed if a plugin option was given, or if xdist is in use."""
    names = ("on", "seed", "base-seed", "results-dir")
    has_options = any(config.getoption(f"--splitbrain-{name}") is not None for name in names)
    has_workers = getattr(config.option, "numprocesses", None)
    return _base_seed_line(config) if has_options or has_workers else None


def pytest_report_collectionfinish(
    config: pytest.Config, items: list[pytest.Item]
) -> str | None:
    """Show the base seed if a collected test needs it and the header did not show it."""
    if pytest_report_header(config) is not None:
        return None
    names = {name for item in items for name in getattr(item, "fixturenames", ())}
    return _base_seed_line(config) if names & {"splitbrain", "splitbrain_run"} else None


def _base_seed_line(config: pytest.Config) -> str:
    fixed_seed = config.getoption("--splitbrain-seed")
    if fixed_seed is not None:
        return f"splitbrain: seed {fixed_seed} for every run"
    base_seed = config.stash[_BASE_SEED_KEY]
    return f"splitbrain: base seed {base_seed} (repeat with --splitbrain-base-seed {base_seed})"


# --- collection ---------------------------------------------------------------------------------


def pytest_pycollect_makeitem(obj: object) -> list[pytest.Item] | None:
    """Skip classes such as ``TestSpec`` and ``Testbed`` when a test module imports them."""
    is_splitbrain_class = isinstance(obj, type) and obj.__module__.startswith("splitbrain.")
    return [] if is_splitbrain_class else None


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Add the fixture to every marked test, and parametrize for ``--splitbrain-repeat``."""
    is_marked = metafunc.definition.get_closest_marker("splitbrain") is not None
    if is_marked and "splitbrain" not in metafunc.fixturenames:
        metafunc.fixturenames.append("splitbrain")
    count = metafunc.config.getoption("--splitbrain-repeat")
    if count > 1 and (is_marked or "splitbrain_run" in metafunc.fixturenames):
        metafunc.fixturenames.append(_REPETITION)
        ids = [f"repeat-{number + 1}" for number in range(count)]
        metafunc.parametrize(_REPETITION, range(count), indirect=True, ids=ids)


@pytest.fixture
def splitbrain_repetition(request: pytest.FixtureRequest) -> int:
    """The index of this repetition of the test, starting at 0."""
    number: int = getattr(request, "param", 0)
    return number


# --- running ------------------------------------------------------------------------------------


class Runner:
    """The ``splitbrain_run`` fixture, which starts runs on behalf of one test function."""

    def __init__(self, item: pytest.Item) -> None:
        self._item = item
        self._results = item.stash.setdefault(_RESULTS_KEY, [])

    def __call__(self, workload: Any = None, /, **settings: Any) -> WatchedResult:
        """Run a test and return its result, regardless of the verdict.

        Args:
            workload: the workload, as in ``splitbrain run WORKLOAD``.
            **settings: the arguments of the marker, except ``expect``.

        Raises:
            Skipped: this machine does not support the test.
            Failed: the request is invalid, or the harness or a plugin failed.
        """
        __tracebackhide__ = True
        if workload is not None:
            settings["workload"] = workload
        return self.run(settings)

    def run(self, words: Mapping[str, Any], seed_offset: int = 0) -> WatchedResult:
        __tracebackhide__ = True
        from splitbrain.errors import SplitbrainError, Unsupported, report_unexpected
        from splitbrain.pytest_plugin.reports import results_directory
        from splitbrain.runner.request import run_trial
        from splitbrain.runner.run import Abandoned

        substrate = self._item.config.getoption("--splitbrain-on")
        settings = words if substrate is None else {**words, "on": substrate}
        test_directory = self._item.path.parent
        seed = self._seed(settings.get("seed")) + seed_offset
        store = results_directory(self._item.config)
        try:
            result = run_trial(
                settings, store=store, seed=seed, beside=test_directory, on_note=self._add_note
            )
        except SplitbrainError as error:
            problem = error
        except (Exception, SystemExit) as error:  # noqa: BLE001 - report it as splitbrain's error
            pytest.fail(f"splitbrain: {report_unexpected(error)}", pytrace=False)
        else:
            self._results.append(result)
            self._item.user_properties += [
                ("splitbrain_seed", result.seed),
                ("splitbrain_verdict", result.finished.verdict),
                ("splitbrain_report", str(result.report)),
            ]
            if result.finished.interrupted:
                pytest.exit(f"interrupted during {self._item.nodeid}; {result!r}", returncode=2)
            return result
        if isinstance(problem, Abandoned):
            pytest.exit(problem.with_notes, returncode=2)
        skips = self._item.config.getoption("--splitbrain-unsupported") == "skip"
        if not isinstance(problem, Unsupported):
            pytest.fail(f"splitbrain: {problem.with_notes}", pytrace=False)
        reason = self._in_pytest_terms(str(problem) if skips else problem.with_notes, settings)
        if skips:
            pytest.skip(f"splitbrain: {reason}")
        pytest.fail(f"splitbrain: {reason}", pytrace=False)

    def _add_note(self, note: str) -> None:
        """Store a note in the test's report, which also reaches the controller under xdist."""
        self._item.user_properties.append(("splitbrain_note", note))

    def _in_pytest_terms(self, reason: str, settings: Mapping[str, Any]) -> str:
        """Replace the ``--on`` flag in a message with the way that pytest selects a substrate."""
        if self._item.config.getoption("--splitbrain-on") is not None:
            return _ON_FLAG.sub(r"--splitbrain-on \1", reason)
        reason, count = _ON_FLAG.subn(r'on="\1"', reason)
        if count and "on" not in settings:
            return (
                f'{reason.removesuffix(".")}. In pytest, the default is on="sim" (simulation).'
            )
        return reason

    def _seed(self, test_seed: Any) -> int:
        """Return ``--splitbrain-seed``, the test's own seed, or a seed derived from the test's ID."""
        repetition = _repetition(self._item)
        fixed_seed = self._item.config.getoption("--splitbrain-seed")
        if fixed_seed is None:
            fixed_seed = test_seed
        if fixed_seed is not None:
            if isinstance(fixed_seed, bool) or not isinstance(fixed_seed, int):
                pytest.fail(
                    f"splitbrain: invalid value {fixed_seed!r} for seed: expected an integer",
                    pytrace=False,
                )
            return fixed_seed + repetition
        base_seed = self._item.config.stash[_BASE_SEED_KEY]
        seed_text = f"{base_seed} {_stable_id(self._item)} {repetition} {len(self._results)}"
        return int.from_bytes(hashlib.sha256(seed_text.encode()).digest()[:8]) % _SEED_COUNT


def _repetition(item: pytest.Item) -> int:
    callspec = getattr(item, "callspec", None)
    number: int = 0 if callspec is None else callspec.params.get(_REPETITION, 0)
    return number


def _stable_id(item: pytest.Item) -> str:
    """Return the test's ID without the parameter that ``--splitbrain-repeat`` adds."""
    if item.config.getoption("--splitbrain-repeat") == 1 or not hasattr(item, "callspec"):
        return item.nodeid
    repetition_id = f"repeat-{_repetition(item) + 1}"
    head, _, parameters = item.nodeid[:-1].rpartition("[")
    other_parameters = (
        parameters.removeprefix(repetition_id).removesuffix(repetition_id).strip("-")
    )
    return f"{head}[{other_parameters}]" if other_parameters else head


@pytest.fixture
def splitbrain_run(request: pytest.FixtureRequest) -> Runner:
    """A function that runs a test: ``splitbrain_run("register", nemesis="partition")``."""
    return Runner(request.node)


@pytest.fixture
def splitbrain_verify(request: pytest.FixtureRequest, splitbrain_run: Runner) -> Verifier:
    """A function that repeats a run until a finding has occurred, or is gone with confidence."""
    from splitbrain.pytest_plugin.verification import Verifier

    skips_unknown = request.config.getoption("--splitbrain-unknown") == "skip"
    return Verifier(
        splitbrain_run.run, partial(_verdict_text, request.node), skips_unknown=skips_unknown
    )


@pytest.fixture
def splitbrain(request: pytest.FixtureRequest) -> WatchedResult:
    """The result of the run that ``@pytest.mark.splitbrain(...)`` describes."""
    settings = _marker_settings(request.node)
    expect = _expected_verdict(request.node)
    settings.pop("expect", None)
    result = Runner(request.node).run(settings)
    skips = request.config.getoption("--splitbrain-unknown") == "skip"
    if skips and result.finished.verdict == "unknown" and expect in (None, "valid"):
        pytest.skip(f"splitbrain: {_verdict_text(request.node, result)}")
    return result


def _marker_settings(item: pytest.Item) -> dict[str, Any]:
    """Merge the markers' arguments. A function overrides its class, and a class its module."""
    settings: dict[str, Any] = {}
    markers = list(item.iter_markers("splitbrain"))
    if not markers:
        pytest.fail(
            "splitbrain: the splitbrain fixture requires a marker; add "
            '@pytest.mark.splitbrain("register", ...) to this test, or use the '
            "splitbrain_run fixture",
            pytrace=False,
        )
    for marker in reversed(markers):
        if len(marker.args) > 1:
            pytest.fail(
                "splitbrain: the marker takes only the workload as a positional argument; "
                "pass the other settings as keyword arguments",
                pytrace=False,
            )
        if marker.args:
            settings["workload"] = marker.args[0]
        settings |= marker.kwargs
    return settings


def _expected_verdict(item: pytest.Item) -> str | None:
    expect: str | None = _marker_settings(item).get("expect")
    if expect is not None and expect not in _EXPECT_VALUES:
        pytest.fail(
            f"splitbrain: invalid value {expect!r} for expect: expected one of "
            f"{', '.join(_EXPECT_VALUES)}",
            pytrace=False,
        )
    return expect


# --- sweeps -------------------------------------------------------------------------------------


def _is_swept(item: pytest.Item) -> bool:
    """A project's own marker ``sweep`` has no stack, and is ignored."""
    markers = list(item.iter_markers("sweep"))
    kinds = (type(argument) for marker in markers for argument in marker.args)
    modules = (base.__module__ for kind in kinds for base in kind.__mro__)
    has_stack = any(module.startswith("splitbrain.") for module in modules)
    return has_stack or any("compose" in marker.kwargs for marker in markers)


def pytest_collection_finish(session: pytest.Session) -> None:
    """Import the code for sweeps now, because a test's time limit must not interrupt that."""
    if not session.config.getoption("collectonly") and any(map(_is_swept, session.items)):
        from splitbrain.pytest_plugin.second_session import is_single_test

        config = session.config
        is_here = is_single_test(config) or config.getoption("--splitbrain-no-sandbox")
        importlib.import_module(f"splitbrain.pytest_plugin.{'sweeps' if is_here else 'relay'}")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    """Run all attempts of a sweep."""
    if not _is_swept(item) or item.config.getoption("setupplan", False):
        return None
    from splitbrain.env.platforms import is_linux
    from splitbrain.pytest_plugin import relay
    from splitbrain.pytest_plugin.second_session import is_single_test

    config = item.config
    is_second = is_single_test(config)
    environment = config.stash.get(_ENVIRONMENT_KEY, os.environ)
    if not is_second:
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    if is_second or config.getoption("--splitbrain-no-sandbox") or not is_linux():
        _sweep_here(item, nextitem, environment)
    else:
        relay.relay(item, nextitem, environment)
    if not is_second:
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


def _sweep_here(
    item: pytest.Item, next_item: pytest.Item | None, environment: Mapping[str, str]
) -> None:
    from splitbrain.pytest_plugin import relay
    from splitbrain.pytest_plugin.items import ItemAttempts
    from splitbrain.pytest_plugin.reports import results_directory
    from splitbrain.pytest_plugin.second_session import COPY_PLUGIN, RELAY_PLUGIN
    from splitbrain.pytest_plugin.sweeps import SweptTest

    config = item.config
    item.stash[_SWEEP_KEY] = attempts = ItemAttempts(item)
    store = results_directory(config)
    if copy := config.pluginmanager.get_plugin(COPY_PLUGIN):
        copy.run(attempts)
    elif relayed := config.pluginmanager.get_plugin(RELAY_PLUGIN):
        with relayed.reporting(config):
            SweptTest(attempts, store, environment, relayed.surroundings).run(next_item)
    else:
        SweptTest(attempts, store, environment, relay.Surroundings.of(config)).run(next_item)


@pytest.fixture
def sweep(request: pytest.FixtureRequest) -> Sweep:
    """Acts on the stack of ``@pytest.mark.sweep(STACK)``, and checks it."""
    if _SWEEP_KEY not in request.node.stash:
        pytest.fail(
            "splitbrain: the sweep fixture requires a marker with a stack; add "
            "@pytest.mark.sweep(splitbrain.Stack(...)) to this test",
            pytrace=False,
        )
    attempts: ItemAttempts = request.node.stash[_SWEEP_KEY]
    return attempts.begin()


# --- checking the verdict -----------------------------------------------------------------------


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, Any, Any]:
    """Check ``expect`` before the test body.

    Without it, require valid if the body ignored the verdict.
    """
    if "splitbrain" not in pyfuncitem.funcargs or not pyfuncitem.stash.get(_RESULTS_KEY, None):
        return (yield)
    result = cast("WatchedResult", pyfuncitem.funcargs["splitbrain"])
    expect = _expected_verdict(pyfuncitem)
    if expect not in (None, "any"):
        _require_verdict(pyfuncitem, result, expect)
    outcome = yield
    if expect is None and not result.looked:
        _require_verdict(pyfuncitem, result, "valid")
    return outcome


def _require_verdict(item: pytest.Item, result: WatchedResult, expect: str) -> None:
    if result.finished.verdict != expect:
        prefix = "" if expect == "valid" else f"expected {expect}, got "
        pytest.fail(prefix + _verdict_text(item, result), pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the verdict and the commands that repeat the run to a failure that omits them."""
    report = yield
    if report.failed and call.when in ("setup", "call"):
        for result in item.stash.get(_RESULTS_KEY, []):
            verdict = _verdict_text(item, result)
            if verdict not in report.longreprtext:
                report.sections.append(("splitbrain", verdict))
    if "splitbrain" in getattr(item, "fixturenames", ()):
        from splitbrain.pytest_plugin.reports import mask_report

        mask_report(report)
    return report


def _verdict_text(item: pytest.Item, result: WatchedResult) -> str:
    """Return the verdict with the commands that repeat the run. ``-v`` selects the full form."""
    from splitbrain.results.text import one_line_command
    from splitbrain.results.verdict_layout import Entry, Form, Label
    from splitbrain.runner.printed_verdict import printed_verdict

    path = os.path.relpath(item.path, item.config.invocation_params.dir)
    name = "::".join([path, *_stable_id(item).split("::")[1:]])
    command = ["pytest", name, "--splitbrain-seed", str(result.seed)]
    substrate = item.config.getoption("--splitbrain-on")
    if substrate is not None:
        command += ["--splitbrain-on", substrate]
    repeat = [Entry(Label.NEXT, f"to repeat it: {one_line_command(shlex.join(command))}")]
    if result.command is not None:
        repeat.append(Entry("", f"without pytest: {one_line_command(result.command)}"))
    form = Form.of(verbose=item.config.getoption("verbose") > 0)
    return printed_verdict(result.finished, form, repeat, verbose_flag="-v")


def _print_sweep_warnings(terminalreporter: Any) -> None:
    """Repeat them at the end, where the verdicts of other tests cannot bury them."""
    for report in terminalreporter.stats.get("passed", ()):
        for name, value in getattr(report, "user_properties", ()):
            if name == "splitbrain_warning":
                line = f"splitbrain: {report.nodeid}: {value}"
                terminalreporter.write_line(line, yellow=True, bold=True)


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Print any notes, the number of runs per verdict, and the base seed that repeats them."""
    counts = Counter[str]()
    has_seeds = False
    tests_by_note: dict[str, set[str]] = {}
    is_dry_run = config.getoption("--splitbrain-dry-run")
    for reports in terminalreporter.stats.values():
        for report in reports:
            if getattr(report, "when", None) == "call" or getattr(report, "skipped", False):
                for name, value in getattr(report, "user_properties", ()):
                    if name == "splitbrain_verdict":
                        counts[value] += 1
                    elif name == "splitbrain_sweep" and (report.passed or is_dry_run):
                        verdict = getattr(report, "splitbrain_printed", value)
                        terminalreporter.write_line(f"splitbrain: {report.nodeid}\n{verdict}")
                    elif name == "splitbrain_seed":
                        has_seeds = True
                    elif name == "splitbrain_note":
                        tests_by_note.setdefault(value, set()).add(report.nodeid)
    for note, tests in sorted(tests_by_note.items()):
        others = f" and {len(tests) - 1} more" if len(tests) > 1 else ""
        terminalreporter.write_line(f"splitbrain: note for {min(tests)}{others}: {note}")
    _print_sweep_warnings(terminalreporter)
    if counts:
        verdicts = ", ".join(f"{count} {verdict}" for verdict, count in sorted(counts.items()))
        line = f"splitbrain: {verdicts}"
        if has_seeds:
            line += "; " + _base_seed_line(config).removeprefix("splitbrain: ")
        terminalreporter.write_line(line)
