"""The pytest plugin, as it behaves in a user's test suite."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from splitbrain.runner import request as trial
from splitbrain.runner.request import run_trial

pytest_plugins = "pytester"

DOCS = Path(__file__).parents[1] / "docs"
PAGES = (DOCS / "guides/pytest.md").read_text() + (DOCS / "reference/python.md").read_text()
STORE = "import asyncio\n" + PAGES.partition("import asyncio\n")[2].partition("@pytest.mark")[0]
GOOD = """
import pytest
@pytest.mark.splitbrain("register", nodes=1, time_limit=2)
def test_good(splitbrain):
    assert splitbrain.valid
"""
BAD = """
import pytest, sys
sys.path.insert(0, ".")
from store import Forgetful
@pytest.mark.splitbrain("register", system=Forgetful, time_limit=3{more})
def test_bad({takes}):
    {body}
"""


@pytest.fixture(scope="module", autouse=True)
def _imported(tmp_path_factory):
    """Import a run's modules up front, because inner pytest sessions unload what they import."""
    settings = {"workload": "register", "nemesis": "partition", "nodes": 2, "time_limit": 1}
    run_trial(settings, store=tmp_path_factory.mktemp("store"), seed=1)


@pytest.fixture(autouse=True)
def _own_state(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


@pytest.fixture
def bad(pytester):
    pytester.makepyfile(store=STORE)

    def write(takes="splitbrain", body="assert splitbrain.valid", more=""):
        pytester.makepyfile(BAD.format(takes=takes, body=body, more=more))

    return write


NO_PLUGINS = ("-p", "no:cacheprovider", "-p", "no:hypothesispytest")


def run(pytester, *arguments):
    return pytester.runpytest_inprocess(*NO_PLUGINS, "-p", "no:xdist", *arguments)


def test_a_valid_run_passes(pytester):
    pytester.makepyfile(GOOD)
    result = run(pytester)
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(
        ["splitbrain: base seed * (repeat with --splitbrain-base-seed *)"]
    )
    assert len(list(pytester.path.glob("store/register/*/report.html"))) == 1


@pytest.mark.parametrize(
    ("takes", "body"), [("splitbrain", "assert splitbrain.valid"), ("", "pass"), ("splitbrain", "pass")]
)  # fmt: skip
def test_failure_shows_the_verdict_and_how_to_repeat_it(pytester, bad, takes, body):
    bad(takes, body)
    result = run(pytester)
    result.assert_outcomes(failed=1)
    text = result.stdout.str()
    assert "INVALID: " in text
    seed = re.search(r"^  tested .*, seed (\d+)\)$", text, flags=re.MULTILINE)[1]
    path = pytester.path.name
    assert f"::test_bad --splitbrain-seed {seed}\n" in text, path
    report = re.search(r"^  report +(.*)$", text, flags=re.MULTILINE)[1]
    assert Path(report).is_file()
    repeated_result = run(pytester, "--splitbrain-seed", seed)
    repeated_result.assert_outcomes(failed=1)
    verdict = re.search(
        r"^INVALID: .*\n(  .*\n)+  tested .* operations .*$", text, flags=re.MULTILINE
    )[0]
    assert verdict in repeated_result.stdout.str()


def test_expected_verdict_passes(pytester, bad):
    bad(more=', expect="invalid"', body="assert splitbrain.invalid and splitbrain.kinds")
    run(pytester).assert_outcomes(passed=1)
    bad(more=', expect="any"', body="pass")
    run(pytester).assert_outcomes(passed=1)
    bad(more="", body='assert splitbrain.verdict == "invalid"')
    run(pytester).assert_outcomes(passed=1)
    pytester.makepyfile(GOOD.replace("time_limit=2", 'time_limit=2, expect="invalid"'))
    result = run(pytester)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["expected invalid, got VALID: *"])


def test_seeds_are_derived_from_the_base_seed_and_the_test_id(pytester):
    pytester.makepyfile("""
import pytest
pytestmark = pytest.mark.splitbrain("register", nodes=1, time_limit=1)
@pytest.mark.parametrize("n", [1, 2])
def test_it(splitbrain, n):
    print("SEED", n, splitbrain.seed)
""")

    def seeds(*arguments):
        text = run(pytester, "-s", "--splitbrain-base-seed", "5", *arguments).stdout.str()
        return re.findall(r"SEED (\d) (\d+)", text)

    first = seeds()
    assert len({seed for _, seed in first}) == 2
    assert seeds("-k", "2") == first[1:]
    repeated = seeds("--splitbrain-repeat", "2")
    assert len({seed for _, seed in repeated}) == 4
    assert set(first) < set(repeated)
    assert {seed for _, seed in seeds("--splitbrain-seed", "7")} == {"7"}


def test_repetitions_are_separate_tests(pytester, bad):
    bad()
    result = run(pytester, "--splitbrain-repeat", "3", "-v")
    result.assert_outcomes(failed=3)
    result.stdout.fnmatch_lines(["*::test_bad?repeat-2? FAILED*"])
    assert "repeat-" not in "".join(re.findall(r"to repeat it: .*", result.stdout.str()))
    run(pytester, "--splitbrain-repeat", "0").stderr.fnmatch_lines(
        ["*--splitbrain-repeat: expected at least 1"]
    )


def test_plugin_file_is_loaded_relative_to_the_test(pytester, bad):
    (pytester.path / "sub").mkdir()
    store = pytester.path / "sub" / "mine.py"
    store.write_text(f"{STORE}\nSYSTEMS = {{'mine': Forgetful}}\n")
    (pytester.path / "sub" / "test_mine.py").write_text(
        GOOD.replace("time_limit=2", 'time_limit=3, system="mine", load="mine.py"')
    )
    result = run(pytester)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(
        ["*splitbrain run register * --system mine * --load *mine.py *"]
    )
    store.write_text("import asyncio\nrubbish\n")
    result = run(pytester)
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["*mine.py:2: NameError: name 'rubbish' is not defined"])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ('"registre"', "unknown workload 'registre'; did you mean register"),
        ('"register", time=3', "unknown argument 'time'"),
        ('"register", nodes="many"', "invalid value 'many' for nodes: expected an integer"),
        (
            '"register", expect="fine"',
            "invalid value 'fine' for expect: expected one of valid, invalid",
        ),
        ('"register", "kv"', "the marker takes only the workload as a positional argument"),
        ("", "no workload was specified"),
        ('"register", seed="x"', "invalid value 'x' for seed: expected an integer"),
    ],
)
def test_invalid_request_is_reported_in_one_line(pytester, arguments, message):
    pytester.makepyfile(GOOD.replace('"register", nodes=1, time_limit=2', arguments))
    result = run(pytester)
    text = result.stdout.str()
    assert message in text
    assert "Traceback" not in text
    outcomes = result.parseoutcomes()
    assert outcomes.get("errors", 0) + outcomes.get("failed", 0) == 1


def test_unexpected_exception_is_reported_in_one_line(pytester, monkeypatch):
    monkeypatch.setattr(
        trial, "run_trial", trial.run_trial
    )  # restores the function after the inner conftest replaces it
    monkeypatch.setenv("XDG_STATE_HOME", str(pytester.path))
    pytester.makeconftest(
        """
import splitbrain.runner.request
def run_trial(*_, **__):
    raise SystemExit(0)
splitbrain.runner.request.run_trial = run_trial
"""
    )
    pytester.makepyfile(GOOD)
    result = run(pytester)
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(
        ["splitbrain: unexpected SystemExit at *, so no verdict was produced*"]
    )
    assert "run_trial" in (pytester.path / "splitbrain" / "errors.log").read_text()


def test_objects_are_accepted_instead_of_names(pytester):
    pytester.makepyfile("""
import pytest
from splitbrain.contracts.spec import TestSpec
from splitbrain.workloads.register import register

def my_register(spec):
    return register(spec)

def test_own(splitbrain_run):
    for workload in (my_register, register(TestSpec(workload="own"))):
        one = splitbrain_run(workload, nodes=1, time_limit=1)
        assert one.valid
        assert one.spec.workload == ("own-my-register" if workload is my_register else "own-register")
        assert len(one.history) > 100
        with pytest.raises(pytest.fail.Exception, match="a name, an object or a factory function"):
            splitbrain_run(workload, system=3)
        with pytest.raises(pytest.fail.Exception, match="for 'nemesis': expected a name"):
            splitbrain_run(workload, nemesis=[test_own])

async def two(splitbrain_run):
    splitbrain_run("register")

def test_inside_a_loop(splitbrain_run):
    import asyncio
    with pytest.raises(pytest.fail.Exception, match="call it from a synchronous function"):
        asyncio.run(two(splitbrain_run))
""")
    run(pytester).assert_outcomes(passed=2)


def test_interrupt_finishes_the_run_and_ends_the_session(pytester):
    pytester.makepyfile("""
import os, pathlib, pytest, signal, threading, time

@pytest.mark.splitbrain("register", time_limit=100000)
def test_long(splitbrain):
    pass

def press():
    def written():
        return sum(path.stat().st_size for path in pathlib.Path("store").glob("*/*/history.jsonl"))
    while not written():
        time.sleep(0.05)
    os.kill(os.getpid(), signal.SIGINT)

@pytest.fixture(autouse=True, scope="session")
def key():
    threading.Thread(target=press, daemon=True).start()

def test_after():
    pass
""")
    result = pytester.runpytest_subprocess(*NO_PLUGINS)
    assert result.ret == 2
    result.stdout.fnmatch_lines(
        ["*interrupted during *::test_long; <UNKNOWN: the run was interrupted*report.html)*"]
    )
    assert "passed" not in result.stdout.str()
    assert len(list(pytester.path.glob("store/register/*/report.html"))) == 1


def test_the_fixture_without_a_marker_is_an_error(pytester):
    pytester.makepyfile("def test_it(splitbrain): pass")
    result = run(pytester)
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["*add @pytest.mark.splitbrain(*"])


def test_unsupported_test_is_skipped(pytester, bad):
    bad(body="pass")
    store = pytester.path / "store.py"
    store.write_text(
        store.read_text().replace(
            "    class Deployment(",
            "    def validate(self, spec):\n        from splitbrain.errors import Unsupported\n"
            "        raise Unsupported('it needs a tape drive')\n\n    class Deployment(",
        )
    )
    result = run(pytester, "-rs")
    result.assert_outcomes(skipped=1)
    result.stdout.fnmatch_lines(["SKIPPED * splitbrain: it needs a tape drive"])
    run(pytester, "--splitbrain-unsupported", "fail").assert_outcomes(errors=1)


@pytest.mark.parametrize(
    ("more", "arguments", "advice"),
    [
        ("", (), 'Use on="local". In pytest, the default is on="sim"'),
        (', on="sim"', (), 'Use on="local".\n'),
        ("", ("--splitbrain-on", "sim"), "Use --splitbrain-on local.\n"),
    ],
)
def test_skipped_program_system_is_advised_in_pytest_terms(pytester, more, arguments, advice):
    pytester.makepyfile(f"""
import pytest, splitbrain
class Own(splitbrain.SystemUnderTest):
    name = "own"
    class client:
        get = put = cas = delete = lambda *arguments: None
    def program(self, spec, node, links):
        return splitbrain.Program(name="own", argv=("true",))
@pytest.mark.splitbrain("register", system=Own{more})
def test_own():
    pass
""")
    result = run(pytester, "-rs", *arguments)
    result.assert_outcomes(skipped=1)
    assert "cannot be simulated" in result.stdout.str()
    assert advice in result.stdout.str()


@pytest.mark.parametrize("more", ["", ', system="minitikv"'])
def test_unselected_plugin_system_is_noted_in_the_summary(pytester, more):
    pytester.makepyfile(
        plug="import splitbrain\nSYSTEMS = {'mine': splitbrain.bundled('database', 'minitikv')}",
        test_it=GOOD.replace("nodes=1", f'nodes=1, load="plug.py"{more}'),
    )
    result = run(
        pytester, "-W", "ignore::pytest.PytestAssertRewriteWarning"
    )  # about hypothesis
    result.assert_outcomes(passed=1, warnings=0)
    note = (
        "splitbrain: note for test_it.py::test_good: testing minitikv, because no system was "
        'selected. To test your plugin\'s system instead, add system="mine"'
    )
    assert (note in result.stdout.lines) == (not more)


def test_substrate_option_applies_to_every_test(pytester):
    pytester.makepyfile(GOOD)
    result = run(pytester, "--splitbrain-on", "lokal")
    result.assert_outcomes(errors=1)
    assert "unknown substrate 'lokal'; did you mean local" in result.stdout.str()


def test_unknown_verdict_fails_or_skips_as_configured(pytester):
    vacuous = GOOD.replace("time_limit=2", 'time_limit=2, options={"read-share": 1.0}')
    pytester.makepyfile(vacuous)
    result = run(pytester)
    result.assert_outcomes(failed=1)
    assert "UNKNOWN: " in result.stdout.str()
    result = run(pytester, "--splitbrain-unknown", "skip", "-rs")
    result.assert_outcomes(skipped=1)
    result.stdout.fnmatch_lines(["SKIPPED * UNKNOWN: *", "  next *", "  report *"])


def test_results_directory_is_set_by_flag_or_ini(pytester):
    pytester.makepyfile(GOOD)
    run(pytester, "-o", "splitbrain_results_dir=from-ini")
    run(pytester, "--splitbrain-results-dir=from-flag")
    assert len(list(pytester.path.glob("from-*/latest/report.html"))) == 2


@pytest.mark.deep
def test_xdist_workers_share_the_base_seed_and_the_results_directory(pytester):
    pytester.makepyfile("""
import pytest
@pytest.mark.splitbrain("register", nodes=1, time_limit=1)
@pytest.mark.parametrize("n", [1, 2, 3])
def test_it(splitbrain, n):
    assert not splitbrain.valid
""")

    def seeds(result):
        result.assert_outcomes(failed=3)
        text = result.stdout.str()
        base = re.search(r"^splitbrain: base seed (\d+) ", text, flags=re.MULTILINE)[1]
        return base, sorted(
            re.findall(r"^  tested .*, seed (\d+)\)$", text, flags=re.MULTILINE)
        )

    parallel_seeds = seeds(pytester.runpytest_subprocess(*NO_PLUGINS, "-n", "2"))
    assert seeds(run(pytester, "--splitbrain-base-seed", parallel_seeds[0])) == parallel_seeds
    assert len(list(pytester.path.glob("store/register/*/result.json"))) == 6


def test_unrelated_suites_import_only_the_plugin_module(pytester):
    pytester.makepyfile("""
def test_it():
    import sys
    ours = {name for name in sys.modules if name.startswith("splitbrain")}
    assert ours == {"splitbrain", "splitbrain.pytest_plugin"}
    assert not {"numpy", "grpc", "msgspec", "networkx", "click"} & set(sys.modules)
""")
    result = pytester.runpytest_subprocess(*NO_PLUGINS)
    result.assert_outcomes(passed=1)
    assert "base seed" not in result.stdout.str()


def test_runs_are_recorded_as_junit_properties(pytester):
    pytester.makepyfile(GOOD)
    run(pytester, "--junitxml", "junit.xml").assert_outcomes(passed=1)
    text = (pytester.path / "junit.xml").read_text()
    assert '<property name="splitbrain_verdict" value="valid"' in text
    assert '<property name="splitbrain_seed"' in text


def test_documented_examples_pass(pytester):
    blocks = re.findall(r"```python\n(.*?)```", PAGES, flags=re.DOTALL)
    blocks = [block for block in blocks if "etcd" not in block]  # a deep test runs that one
    assert len(blocks) == 5
    pytester.makepyfile("\n".join(blocks))
    run(pytester, "--splitbrain-base-seed", "1").assert_outcomes(passed=6)
