"""Command-line errors produce one clear line and an exit code, never a traceback."""

from __future__ import annotations

import io
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result

from splitbrain.cli import main
from splitbrain.commands.output import LiveLine
from splitbrain.contracts.spec import LeftOut, ScheduledFault, ScriptedOperation, TestSpec
from splitbrain.harness.driver import Progress
from splitbrain.runner.specify import rerun_command

KEYS = {
    "verdict",
    "summary",
    "details",
    "run",
    "seed",
    "ops",
    "seconds",
    "anomalies",
    "checkers",
    "faults",
}


def call(*arguments: str) -> Result:
    return CliRunner().invoke(main, list(arguments), prog_name="splitbrain")


def run_failing(arguments: str, *more_arguments: str) -> tuple[int, str]:
    """Return the exit code and the only line on stderr, and check that stdout is empty."""
    result = call(*arguments.split(), *more_arguments)
    assert "Traceback" not in result.stderr
    assert result.stdout == ""
    (line,) = result.stderr.splitlines()
    assert line.startswith("splitbrain: ")
    return result.exit_code, line


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("runn register", "unknown command 'runn'; did you mean run"),
        (
            "frobnicate",
            "unknown command 'frobnicate'; choose from check, check-client, compare",
        ),
        ("run", "Missing argument 'WORKLOAD'"),
        ("run registr", "unknown workload 'registr'; did you mean register"),
        ("run register --on simm", "unknown substrate 'simm'; did you mean sim?"),
        (
            "run register --system minitikw",
            "unknown system 'minitikw'; did you mean minitikv or minio or tikv?",
        ),
        ("run register --system zz --faults no", "unknown system 'zz'; choose from "),
        ("run register --nemesis partitio", "unknown fault 'partitio'; did you mean partition"),
        ("run register --on sim --bug ack-on-apend", "did you mean ack-on-append"),
        ("run register -o scal=1", "unknown option 'scal'; did you mean scale"),
        ("run register --tme-limit 3", "--time-limit"),
        ("list bugz", "unknown list kind 'bugz'; did you mean bugs?"),
        ("list", "Missing argument 'KIND'"),
        ("check", "Missing argument 'PATHS...'"),
        ("check x --format jsom", "x: no such file or directory"),
    ],
)
def test_unknown_names_are_rejected_with_suggestions(arguments: str, message: str) -> None:
    code, line = run_failing(arguments)
    assert message in line
    assert code == 2


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--option scale", "invalid value 'scale' for --option: expected NAME=VALUE"),
        ("--option =3", "expected NAME=VALUE"),
        ("--option scale=", "expected NAME=VALUE"),
        ("--option scale=fast", "invalid value fast for option scale: expected a number"),
        ("--option scale=nan", "invalid value nan for option scale: expected a number"),
        (
            "--option keys=0",
            "invalid value 0 for option keys: expected an integer from 1 to 1000000",
        ),
        ("--option keys=1.5", "1.5 for option keys: expected an integer"),
        ("--option keys=true", "true for option keys: expected an integer"),
        ("--option read-share=2", "2 for option read-share: expected a number from 0 to 1"),
        (
            "--option min-response-fraction=-1",
            "option min-response-fraction: expected a number from 0 to 1",
        ),
        ("--option op-timeout=-1", "-1 for option op-timeout: expected a number"),
        ("--option check-seconds=long", "long for option check-seconds: expected a number"),
        ("--option ops-per-key-min=300", "is greater than ops-per-key-max"),
        ("--option snapshot-every=many", "snapshot-every"),
        (
            "--option entries-per-append=0",
            "0 for option entries-per-append: expected an integer of at least 1",
        ),
        (
            "--on local --option proxies=maybe",
            "maybe for option proxies: expected true or false",
        ),
        ("--on local --option keep-data=7", "7 for option keep-data: expected true or false"),
        (
            "--on local --option cut-mode=soft",
            "soft for option cut-mode: expected mixed, hold or reset",
        ),
        ("--on local --option clients=all", "all for option clients: expected cut"),
        ("--nodes 0", "invalid value 0 for --nodes: expected at least 1"),
        ("--nodes five", "'five' is not a valid integer"),
        ("--concurrency 0", "invalid value '0' for --concurrency: expected an integer"),
        ("--concurrency 2x", "'2x' for --concurrency"),
        ("--concurrency -3", "'-3' for --concurrency"),
        ("--concurrency \u00b2", "'\u00b2' for --concurrency"),
        ("--concurrency 99999999999999999999", "9999' for --concurrency"),
        ("--rate -1", "-1 for --rate"),
        ("--rate nan", "nan for --rate"),
        ("--rate inf", "inf for --rate"),
        ("--time-limit 0", "0 for --time-limit"),
        ("--time-limit nan", "'--time-limit': nan is not a number"),
        ("--nemesis-interval 0", "0 for --nemesis-interval"),
        ("--nemesis kill,none", "'none' cannot be combined"),
        ("--test-count 0", "--test-count"),
        ("--seed x", "'x' is not a valid integer"),
    ],
)
def test_invalid_values_are_rejected(arguments: str, message: str) -> None:
    code, line = run_failing(
        f"run register --dry-run {'' if '--on' in arguments else '--on sim'} {arguments}"
    )
    assert message in line
    assert code == 2


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--nemesis loss", "'loss' is not supported on local: the local substrate uses TCP"),
        ("--nemesis kill,reordering", "Use --on sim, --on netns, --on docker or --on ssh"),
        ("--nemesis partition -o proxies=false", "Remove --option proxies=false"),
        ("--nemesis delay -o proxies=false", "proxies, which are disabled"),
    ],
)
def test_unsupported_fault_is_rejected_before_the_run_starts(
    arguments: str, message: str, tmp_path: Path
) -> None:
    code, line = run_failing(
        f"run register --on local --results-dir {tmp_path / 's'} {arguments}"
    )
    assert message in line
    assert code == 4
    assert not (tmp_path / "s").exists()


def test_nemesis_all_expands_to_the_faults_that_the_options_allow() -> None:
    def chosen_faults(arguments: str) -> list[str]:
        return json.loads(call(*f"run register --dry-run {arguments}".split()).stdout)[
            "nemesis"
        ]

    assert {"partition", "kill", "network"} <= set(chosen_faults("--on local --nemesis all"))
    assert "partition" not in chosen_faults("--on local --nemesis all -o proxies=false")
    assert chosen_faults("--on sim --nemesis all,kill") == chosen_faults(
        "--on sim --nemesis all"
    )
    assert chosen_faults("--on sim --nemesis kill,,kill") == ["kill"]


SCHEDULED = '{"time_ns":1000000000,"f":"start-partition","id":"a"}\n'


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (SCHEDULED + "{nonsense\n", "faults.jsonl:2: not a scheduled fault"),
        (SCHEDULED + '\n{"time_ns":"x","f":"a"}\n', "faults.jsonl:3: not a scheduled fault"),
        (SCHEDULED + '{"time_ns":1}\n', "faults.jsonl:2: not a scheduled fault"),
        ('{"time_ns":1,"f":"partition"}\n', "f must be start-FAULT or stop-FAULT"),
        ('{"time_ns":-1,"f":"start-kill"}\n', "time_ns must not be negative"),
        (b"\xff\xfe\n", "faults.jsonl:1: not a scheduled fault"),
        ("\n", "contains no scheduled faults"),
    ],
)
def test_malformed_schedule_error_names_the_line(
    text: str | bytes, message: str, tmp_path: Path
) -> None:
    path = tmp_path / "faults.jsonl"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    code, line = run_failing("run register --on local --dry-run --faults", str(path))
    assert (code, message in line) == (2, True), line


def test_unknown_schedule_error_lists_bundled_schedules() -> None:
    code, line = run_failing("run register --faults vote-not-durabel")
    assert "no such file, and minitikv has no bundled schedule with that name" in line
    assert "vote-not-durable" in line
    assert code == 2


@pytest.mark.parametrize(
    "arguments",
    [
        "run registr --json",
        "run register --json --nodes five",
        "run --json",
        "check --json /nowhere",
        "run register --on local --nemesis loss --json",
        "list --json bugz",
    ],
)
def test_json_output_is_one_object_even_for_errors(arguments: str) -> None:
    result = call(*arguments.split())
    row = json.loads(result.stdout)
    assert set(row) >= KEYS
    assert row["verdict"] == "error"
    assert row["summary"] in result.stderr
    assert result.exit_code in (2, 4)


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (ZeroDivisionError("a\nb"), "unexpected ZeroDivisionError at "),
        (KeyboardInterrupt(), "interrupted"),
    ],
)
def test_unexpected_exception_exits_with_4(
    error: BaseException, message: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def broken(*_: object, **__: object) -> None:
        raise error

    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr("splitbrain.commands.listing.listing", broken)
    code, line = run_failing("list bugs")
    assert (code, message in line) == (4, True)
    monkeypatch.setenv("SPLITBRAIN_TRACEBACK", "1")
    assert ("Traceback" in call("list", "bugs").stderr) == isinstance(error, Exception)


def test_closed_stdout_exits_with_4() -> None:
    read_fd, write_fd = os.pipe()
    os.close(read_fd)
    result = subprocess.run(
        [sys.executable, "-m", "splitbrain", "list", "bugs"],
        stdout=write_fd, stderr=subprocess.PIPE, text=True, check=False,
    )  # fmt: skip
    os.close(write_fd)
    assert result.returncode == 4
    assert result.stderr == ""


def test_lists_have_the_same_entries_in_text_and_json() -> None:
    for kind in (
        "workloads",
        "faults",
        "checkers",
        "models",
        "systems",
        "substrates",
        "anomalies",
    ):
        rows = json.loads(call("list", kind, "--json").stdout)[kind]
        assert rows
        text = call("list", kind).stdout
        for row in rows:
            assert row["description"], f"{kind}: {row['name']} has no description"
            assert row["name"] in text
    bugs = json.loads(call("list", "bugs", "--json").stdout)["bugs"]
    assert {"ack-on-append", "append-no-fsync"} <= {bug["name"] for bug in bugs}
    assert all(bug["command"].startswith("splitbrain run ") for bug in bugs)


def test_the_faults_of_sweeps_are_listed_apart() -> None:
    from splitbrain.sweeps.calls import FAULT_SIDES

    output = json.loads(call("list", "faults", "--json").stdout)
    assert {row["name"] for row in output["sweep_faults"]} == set(FAULT_SIDES)
    assert "deadlock" not in {row["name"] for row in output["faults"]}
    assert "\ndeadlock " in call("list", "faults").stdout


def test_repeat_command_produces_the_same_spec(tmp_path: Path) -> None:
    from splitbrain.runner import catalog as catalogs

    catalog = catalogs.builtin()
    schedule = tuple(
        ScheduledFault(time_ns=n * 10**9, f=f"{f}-partition", id="p", parameters={"a": n})
        for n, f in ((1, "start"), (2, "stop"))
    )
    default_options = {"check": "replicas"}  # the default for a run
    plugin = tmp_path / "own.py"
    plugin.write_text("")
    specs = (
        TestSpec(workload="register", substrate="sim", seed=3, options=default_options),
        TestSpec(
            workload="kv", substrate="sim", nemesis=("kill",), options=default_options,
            sequences=("blackout", "fresh-leader"),
        ),
        TestSpec(
            workload="cas-register", substrate="sim", nodes=("n1", "n2", "n3"), concurrency=7,
            rate_hz=1234567.5, time_limit_s=0.1, nemesis=("kill", "clock"),
            nemesis_interval_s=2.25, seed=99, bugs=("ack-on-append",),
            options={"lease-reads": True, "keys": 3, "read-from": "leader", "scale": 0.25,
                     "check": "none"},
            schedule=schedule,
        ),
        TestSpec(
            workload="register", substrate="sim", topology="3dc", options=default_options,
            load=(str(plugin),), left_out=(LeftOut(fault=schedule[0], lacks="loss", why="so"),),
        ),
        TestSpec(
            workload="register", system="tikv", nodes=("n1", "n2"),
            options={"endpoints": "127.0.0.1:1,127.0.0.1:2", "proxies": False},
        ),
        TestSpec(
            workload="register", substrate="sim", bugs=("vote-not-durable",), options=default_options,
            schedule=tuple(
                catalogs.make_system(TestSpec(workload=""), catalog).schedule("vote-not-durable")
            ),
            operations=(ScriptedOperation(time_ns=5, worker=9, f="read", key=1, index=3),),
        ),
    )  # fmt: skip
    default_spec = TestSpec(workload="")
    untested_fields = {
        name
        for name in TestSpec.__struct_fields__
        if all(getattr(spec, name) == getattr(default_spec, name) for spec in specs)
    }
    derived_fields = {"format", "vocabulary", "level", "timestamps", "file_options"}
    assert untested_fields == derived_fields, "add a spec above that sets the new field"
    for spec in specs:
        (tmp_path / "spec.json").write_bytes(msgspec.json.encode(spec))
        command = rerun_command(spec, catalogs.make_system(spec, catalog), tmp_path)
        result = call(*command.split()[1:], "--dry-run")
        assert result.exit_code == 0, result.stderr
        assert msgspec.json.decode(result.stdout, type=TestSpec) == spec
    assert "--faults vote-not-durable" in command


def progress(time_s: float, ok: int, faults: tuple[str, ...] = ()) -> Progress:
    return Progress(
        time_s=time_s, phase="main", ops=ok, ok=ok, fail=0, info=0, faults=faults, crashes=0
    )


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_live_line_is_redrawn_on_a_terminal() -> None:
    screen = Terminal()
    live = LiveLine(screen)
    live(progress(1.0, 100, ("kill", "partition", "kill")))
    live(progress(2.0, 300))
    text = screen.getvalue()
    assert "\n" not in text
    first, second = text.split("\r")[1:]
    assert "kill x2, partition" in first
    assert "200 op/s" in second
    assert len(second) >= len(first), "the previous, longer line must be overwritten"
    live.clear()
    assert screen.getvalue().endswith("\r" + " " * len(second.rstrip()) + "\r")


def test_live_line_is_printed_every_10_seconds_without_a_terminal() -> None:
    log = io.StringIO()
    live = LiveLine(log)
    for tenth in range(250):
        live(progress(tenth / 10, tenth))
    lines = log.getvalue().splitlines()
    assert len(lines) == 2
    assert lines[0].strip().startswith("10.0 s main")
    live.clear()
    assert len(log.getvalue().splitlines()) == 2


def test_live_line_survives_a_closed_terminal() -> None:
    class Gone(Terminal):
        def write(self, _text: str) -> int:
            raise BrokenPipeError

    live = LiveLine(Gone())
    live(progress(1.0, 1))
    live(progress(2.0, 1))
    live.clear()


def imported_modules(*arguments: str) -> set[str]:
    """Return the modules that a successful command imports, without the ``splitbrain.`` prefix."""
    result = subprocess.run(
        [sys.executable, "-v", "-m", "splitbrain", *arguments],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    return set(re.findall(r"^import '(?:splitbrain\.)?([\w.]+)'", result.stderr, re.MULTILINE))


SLOW_IMPORTS = {
    "asyncio",
    "grpc",
    "jinja2",
    "numpy",
    "rich",
    "campaigns",
    "sweeps",
    "cluster",
    "harness",
}


def test_help_avoids_slow_imports() -> None:
    imported = imported_modules("--help")
    assert "commands.hunt" in imported
    assert not imported & {*SLOW_IMPORTS, "nemesis", "runner.catalog", "systems"}


def test_checking_a_file_avoids_imports_that_only_runs_need(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    events = [{"process": 0, "type": type_, "f": "read"} for type_ in ("invoke", "ok")]
    path.write_text(json.dumps(events))
    imported = imported_modules("check", str(path), "--model", "register")
    assert "checkers.linearizable" in imported
    assert not imported & {*SLOW_IMPORTS, "commands.hunt", "nemesis.base"}
