"""Durations, fault names and ``--compose`` have the same forms in all commands."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from splitbrain.campaigns.drill.matrix import Catalogs, read_drill
from splitbrain.cli import main
from splitbrain.commands import sweep
from splitbrain.commands.flags import Duration
from splitbrain.contracts.durations import UNIT_NAMES, unit_of_option
from splitbrain.errors import RequestError
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.request import ARGUMENTS, Request
from splitbrain.runner.specify import with_numeric_durations
from splitbrain.sweeps.settings import SweepSettings

Invoke = Callable[..., Any]
DRY_RUN = ("run", "register", "--on", "sim", "--seed", "1", "--dry-run")
SWEEP_TEST = ("--act", "true", "--check", "true")


def flags_of(command: click.Command) -> Iterator[click.Parameter]:
    yield from command.params
    for subcommand in getattr(command, "commands", {}).values():
        yield from flags_of(subcommand)


def test_every_duration_flag_accepts_units() -> None:
    words = re.compile(
        r"(?i)\b(s|ms|seconds|minutes|hours|days|duration|time|timeout|interval)\b"
    )
    other_flags = set()
    for flag in flags_of(main):
        if isinstance(flag.type, Duration):
            unit_s = {"SECONDS": 1, "DURATION": 1, "MINUTES": 60, "DAYS": 86400}[flag.metavar]
            assert flag.type("12") == 12, flag
            for text, seconds in {"90s": 90, "5m": 300, "1h30m": 5400, "10500ms": 10.5}.items():
                assert flag.type(text) == pytest.approx(seconds / unit_s), flag
        elif "float" in flag.type.name or words.search(f"{flag.opts[0]} {flag.metavar}"):
            other_flags.add(flag.opts[0])
    # The value of --pdb also names a node; see test_debugging.py.
    assert other_flags == {"--budget-mb", "--confidence", "--growth", "--rate", "--pdb"}


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("hunt --minutes 0s", "not in the range"),
        ("hunt --minutes 1h30", "expected a number of minutes, or a duration such as"),
        ("demo --seconds 500ms", "not in the range"),
        ("prune --keep-days=-1d", "invalid duration '-1d'"),
        ("prune --keep-days=", "invalid duration ''"),
        ("sweep --stall-s 5min", "invalid duration '5min'"),
        ("run register --on sim --time-limit 0s", "invalid value 0 for --time-limit"),
        ("run register --on sim -o op-timeout=5x", "invalid value 5x for option op-timeout"),
        ("run register --on sim -o gc-hold-s=500ms", "expected an integer"),
    ],
)
def test_invalid_duration_is_rejected(command: str, message: str, invoke: Invoke) -> None:
    result = invoke(*command.split())
    assert result.exit_code == 2
    assert message in result.stderr


def test_zero_and_empty_durations_are_accepted_where_they_have_a_meaning() -> None:
    types = {flag.opts[0]: flag.type for flag in flags_of(main)}
    assert types["--keep-days"]("0s") == types["--converge-seconds"]("0s") == 0
    assert types["--deadline"]("") is None


def test_help_shows_no_range_for_a_duration_without_bounds(invoke: Invoke) -> None:
    assert "None" not in invoke("run", "--help").stdout


def test_units_do_not_reach_the_spec(invoke: Invoke) -> None:
    flags = "--time-limit {} -o op-timeout={} -o sim-delay-ms={} -o trigger-seconds={}"
    with_units = invoke(*DRY_RUN, *flags.format("5m", "500ms", "1.001s", "0s").split())
    assert with_units.exit_code == 0, with_units.output
    assert (
        with_units.stdout == invoke(*DRY_RUN, *flags.format(300, 0.5, 1001, 0).split()).stdout
    )


def test_every_duration_option_has_the_unit_that_its_help_names() -> None:
    without_unit = set()
    for name, option in catalogs.builtin().options.items():
        if unit := unit_of_option(name):
            assert option.between is not None, name
            assert re.search(rf"(?i)\b{UNIT_NAMES[unit]}", option.description), name
        elif option.between and "seconds" in option.description.lower():
            without_unit.add(name)
    server_settings = {
        "group-replication-unreachable-majority-timeout",
        "min-replicas-max-lag",
        "patroni.primary-start-timeout-s",
        "rpl-semi-sync-source-timeout",
    }
    assert without_unit == {*server_settings, "sim-client-loss"}  # which is a fraction


def test_options_of_plugins_and_servers_keep_their_text(tmp_path: Path) -> None:
    plugin = tmp_path / "waits.py"
    plugin.write_text('OPTIONS = {"wait-s": "How long to wait."}')
    catalog = catalogs.load([str(plugin)], catalogs.builtin())
    names = ("wait-s", "shop.ttl-ms", "postgres.deadlock_timeout", "memory")
    options = dict.fromkeys(names, "256m")
    assert with_numeric_durations(options, catalog) == options


def test_drills_and_markers_accept_units(tmp_path: Path) -> None:
    file = tmp_path / "units.toml"
    file.write_text(
        '[[scenario]]\nname = "a"\nworkload = "register"\non = "sim"\ntime-limit = "2m"\n'
        'nemesis-interval = "500ms"\noptions = {recovery-seconds = "1m"}\n'
        'accept = {recovery-seconds = "1m30s", outage-seconds = "0s"}'
    )
    (scenario,) = read_drill(file, Catalogs()).scenarios
    assert (scenario.accept.recovery_s, scenario.accept.outage_s) == (90, 0)
    marker = {
        "workload": "register",
        "time_limit": "2m",
        "nemesis_interval": "500ms",
        "options": {"recovery-seconds": "1m"},
    }
    for spec in (scenario.spec, Request.from_python(marker, ARGUMENTS).spec):
        assert (spec.time_limit_s, spec.nemesis_interval_s) == (120, 0.5)
        assert spec.options["recovery-seconds"] == 60


def test_sweep_marker_accepts_units_and_nemesis() -> None:
    durations = {"minutes": "90s", "recovery_s": "1m", "quiet_s": "500ms", "stall_s": "2s"}
    assert SweepSettings.of({**durations, "nemesis": "kill"}) == SweepSettings(
        minutes=1.5,
        recovery_s=60,
        quiet_s=0.5,
        stall_s=2,
        faults=("kill",),
        named_faults=("kill",),
    )
    assert SweepSettings.of({"nemesis": "all"}) == SweepSettings()
    with pytest.raises(RequestError, match="invalid value '0s' for quiet_s"):
        SweepSettings.of({"quiet_s": "0s"})
    with pytest.raises(RequestError, match="both were given"):
        SweepSettings.of({"nemesis": "kill", "faults": "pause"})


@pytest.mark.parametrize("flag", ["--nemesis", "--faults"])
def test_repeat_command_of_a_sweep_keeps_its_faults_and_durations(flag: str) -> None:
    context = sweep.command.make_context(
        "sweep", [*SWEEP_TEST, flag, "kill", "--quiet-s", "500ms"]
    )
    repeat = sweep._repeat_command(context, ())
    assert repeat.endswith("--nemesis kill --quiet-s 0.5")
    _, name, *arguments = shlex.split(repeat)
    assert sweep.command.make_context(name, arguments).params == context.params
    assert "--nemesis, --faults NAMES" in context.get_help()


@pytest.mark.parametrize("names", ["partition,kill", "all", "none"])
def test_faults_flag_of_run_accepts_names(names: str, invoke: Invoke) -> None:
    result = invoke(*DRY_RUN, "--faults", names)
    assert result.exit_code == 0, result.output
    assert result.stdout == invoke(*DRY_RUN, "--nemesis", names).stdout


@pytest.mark.parametrize("flag", ["--nemesis", "--faults"])
@pytest.mark.parametrize(
    ("first", "second", "combined"),
    [("kill", "pause,kill", "kill,pause"), ("kill", "none", "none"), ("none", "kill", "kill")],
)
def test_a_repeated_flag_adds_its_faults(flag, first, second, combined, invoke):
    result = invoke(*DRY_RUN, flag, first, flag, second)
    assert result.exit_code == 0, result.output
    assert result.stdout == invoke(*DRY_RUN, "--nemesis", combined).stdout
    context = sweep.command.make_context(
        "sweep", [*SWEEP_TEST, flag, first, "--nemesis", second]
    )
    assert sweep._repeat_command(context, ()).endswith(f"--nemesis {combined}")


def test_a_sweep_does_not_ignore_one_of_two_checks(invoke):
    result = invoke("sweep", *SWEEP_TEST, "--check", "./audit")
    assert result.exit_code == 2
    assert "only one check" in result.stderr


def test_an_empty_compose_project_is_rejected(invoke):
    assert "--compose is empty" in invoke(*DRY_RUN, "--compose", "").stderr


@pytest.mark.parametrize("second", ["b.jsonl", "kill"])
def test_a_schedule_is_not_discarded_by_a_second_value(second, invoke, tmp_path):
    for name in ("a.jsonl", "b.jsonl"):
        (tmp_path / name).write_text('{"time_ns":1,"f":"start-pause","targets":["n1"]}')
    result = invoke(*DRY_RUN, "--faults", "a.jsonl", "--faults", second)
    assert result.exit_code == 2
    assert "must be the only value" in result.stderr


def test_file_takes_precedence_over_a_fault_name(invoke: Invoke, tmp_path: Path) -> None:
    (tmp_path / "kill").write_text('{"time_ns":1000000000,"f":"start-pause","targets":["n1"]}')
    spec = json.loads(invoke(*DRY_RUN, "--faults", "kill").stdout)
    assert spec["schedule"][0]["f"] == "start-pause"
    assert not spec.get("nemesis")


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Create the directory of a Compose project, and replace the connection to Docker."""

    def connect() -> None:
        raise RequestError("Docker was contacted")

    monkeypatch.setattr("splitbrain.substrates.docker.substrate.connect", connect)
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/docker.sock")
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "docker-compose.yml").touch()


@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize("command", ["run", "hunt"])
@pytest.mark.parametrize("substrate", [(), ("--on", "docker")])
def test_compose_path_is_rejected_unless_it_is_a_file(
    command: str, substrate: tuple[str, ...], invoke: Invoke
) -> None:
    problems = {
        "missing.yaml": "does not exist",
        "shop/": "is a directory",
        ".": "is a directory",
    }
    for path, problem in problems.items():
        result = invoke(command, "register", *substrate, "--compose", path)
        assert result.exit_code == 2
        assert f"{path!r} {problem}" in result.stderr


@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize("command", ["run", "hunt"])
def test_compose_project_may_have_the_name_of_a_directory(command: str, invoke: Invoke) -> None:
    result = invoke(command, "register", "--on", "docker", "--compose", "shop")
    assert "Docker was contacted" in result.stderr


@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("shop", "as in --compose shop/docker-compose.yml"),
        ("billing", "take the name of a running project"),
        ("missing.yaml", "does not exist"),
    ],
)
def test_sweep_requires_a_compose_file(value: str, message: str, invoke: Invoke) -> None:
    result = invoke("sweep", *SWEEP_TEST, "--compose", value)
    assert result.exit_code == 2
    assert message in result.stderr
