"""Mistakes on the command line: each is one clear line with its exit code, never a traceback."""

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


def refusal(arguments: str, *more_arguments: str) -> tuple[int, str]:
    """The exit code and the only line on stderr; stdout has to be empty."""
    result = call(*arguments.split(), *more_arguments)
    assert "Traceback" not in result.stderr
    assert result.stdout == ""
    (line,) = result.stderr.splitlines()
    assert line.startswith("splitbrain: ")
    return result.exit_code, line


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("runn register", "no command 'runn'; did you mean run"),
        ("frobnicate", "no command 'frobnicate'; known: check, compare, demo, doctor"),
        ("run", "Missing argument 'WORKLOAD'"),
        ("run registr", "unknown workload 'registr'; did you mean register"),
        ("run register --on simm", "unknown substrate 'simm'; did you mean sim?"),
        (
            "run register --system minitikw",
            "unknown system 'minitikw'; did you mean minitikv or tikv?",
        ),
        ("run register --system no --faults no", "unknown system 'no'; known: "),
        ("run register --nemesis partitio", "unknown fault 'partitio'; did you mean partition"),
        ("run register --on sim --bug ack-on-apend", "did you mean ack-on-append"),
        ("run register -o scal=1", "unknown option 'scal'; did you mean scale"),
        ("run register --tme-limit 3", "--time-limit"),
        ("list bugz", "unknown kind of list 'bugz'; did you mean bugs?"),
        ("list", "Missing argument 'KIND'"),
        ("check", "Missing argument 'PATHS...'"),
        ("check x --format jsom", "x: no such file or directory"),
    ],
)
def test_unknown_names_are_refused_with_the_nearest(arguments: str, message: str) -> None:
    code, line = refusal(arguments)
    assert message in line
    assert code == 2


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--option scale", "--option 'scale': write it as NAME=VALUE"),
        ("--option =3", "write it as NAME=VALUE"),
        ("--option scale=", "write it as NAME=VALUE"),
        ("--option scale=fast", "option scale=fast: a number"),
        ("--option scale=nan", "option scale=nan: a number"),
        ("--option keys=0", "option keys=0: a whole number"),
        ("--option keys=1.5", "option keys=1.5: a whole number"),
        ("--option keys=true", "option keys=True: a whole number"),
        ("--option read-share=2", "option read-share=2: a number from 0 to 1"),
        ("--option answered-share=-1", "a number from 0 to 1"),
        ("--option op-timeout=-1", "option op-timeout=-1: a number"),
        ("--option check-seconds=long", "option check-seconds=long: a number"),
        ("--option ops-per-key-min=300", "the first must not be larger"),
        ("--option snapshot-every=many", "snapshot-every"),
        ("--option entries-per-append=0", "entries-per-append=0: a whole number of at least 1"),
        ("--on local --option proxies=maybe", "proxies=maybe: one of true, false"),
        ("--on local --option keep-data=7", "keep-data=7: one of true, false"),
        ("--on local --option cut-mode=soft", "cut-mode=soft: one of mixed, hold, reset"),
        ("--on local --option clients=all", "clients=all: one of cut"),
        ("--nodes 0", "--nodes 0 must be at least 1"),
        ("--nodes five", "'five' is not a valid integer"),
        ("--concurrency 0", "--concurrency '0': a number such as 10"),
        ("--concurrency 2x", "--concurrency '2x'"),
        ("--concurrency -3", "--concurrency '-3'"),
        ("--concurrency \u00b2", "--concurrency '\u00b2'"),
        ("--concurrency 99999999999999999999", "--concurrency '9999"),
        ("--rate -1", "--rate -1"),
        ("--rate nan", "--rate nan"),
        ("--rate inf", "--rate inf"),
        ("--time-limit 0", "--time-limit 0"),
        ("--time-limit nan", "--time-limit nan"),
        ("--nemesis-interval 0", "--nemesis-interval 0"),
        ("--nemesis kill,none", "none cannot be joined"),
        ("--test-count 0", "--test-count"),
        ("--seed x", "'x' is not a valid integer"),
    ],
)
def test_values_that_make_no_sense_are_refused(arguments: str, message: str) -> None:
    code, line = refusal(
        f"run register --dry-run {'' if '--on' in arguments else '--on sim'} {arguments}"
    )
    assert message in line
    assert code == 2


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--nemesis loss", "'loss' is not possible on local: on a TCP proxy a lost packet"),
        ("--nemesis kill,reordering", "use --on sim, or --on docker or ssh"),
        ("--nemesis partition -o proxies=false", "its proxies are off; drop --option proxies"),
        ("--nemesis delay -o proxies=false", "its proxies are off"),
    ],
)
def test_an_impossible_fault_is_refused_before_the_start(
    arguments: str, message: str, tmp_path: Path
) -> None:
    code, line = refusal(f"run register --on local --store {tmp_path / 's'} {arguments}")
    assert message in line
    assert code == 4
    assert not (tmp_path / "s").exists()


def test_all_means_what_is_possible_under_the_options() -> None:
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
        ('{"time_ns":1,"f":"partition"}\n', "f is start-FAULT or stop-FAULT"),
        ('{"time_ns":-1,"f":"start-kill"}\n', "time_ns is not negative"),
        (b"\xff\xfe\n", "faults.jsonl:1: not a scheduled fault"),
        ("\n", "holds no scheduled fault"),
    ],
)
def test_a_malformed_schedule_is_told_by_its_line(
    text: str | bytes, message: str, tmp_path: Path
) -> None:
    path = tmp_path / "faults.jsonl"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    code, line = refusal("run register --on local --dry-run --faults", str(path))
    assert (code, message in line) == (2, True), line


def test_an_unknown_schedule_names_those_that_are_shipped() -> None:
    code, line = refusal("run register --faults vote-not-durabel")
    assert "no such file, and minitikv ships no schedule of that name" in line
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
def test_json_prints_one_object_also_for_errors(arguments: str) -> None:
    result = call(*arguments.split())
    row = json.loads(result.stdout)
    assert set(row) >= KEYS
    assert row["verdict"] == "error"
    assert row["summary"] in result.stderr
    assert result.exit_code in (2, 4)


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (ZeroDivisionError("a\nb"), "unforeseen ZeroDivisionError at "),
        (KeyboardInterrupt(), "interrupted"),
    ],
)
def test_what_nobody_foresaw_is_never_taken_for_invalid(
    error: BaseException, message: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def broken(*_: object, **__: object) -> None:
        raise error

    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr("splitbrain.commands.listing.listing", broken)
    code, line = refusal("list bugs")
    assert (code, message in line) == (4, True)
    monkeypatch.setenv("SPLITBRAIN_TRACEBACK", "1")
    assert ("Traceback" in call("list", "bugs").stderr) == isinstance(error, Exception)


def test_a_reader_that_went_away_is_not_a_verdict() -> None:
    read_fd, write_fd = os.pipe()
    os.close(read_fd)
    result = subprocess.run(
        [sys.executable, "-m", "splitbrain", "list", "bugs"],
        stdout=write_fd, stderr=subprocess.PIPE, text=True, check=False,
    )  # fmt: skip
    os.close(write_fd)
    assert result.returncode == 4
    assert result.stderr == ""


@pytest.mark.parametrize(
    "command",
    ["", "run", "check", "report", "list", "demo", "doctor", "heal", "drill", "prune", "up"],
)
def test_help_is_there(command: str) -> None:
    result = call(*command.split(), "--help")
    assert result.exit_code == 0
    assert result.stdout.startswith("Usage: splitbrain")
    assert "\n  --" in result.stdout or command in ("", "doctor", "heal")


def test_every_option_of_run_says_what_it_does() -> None:
    undocumented = [
        parameter.opts
        for parameter in main.commands["run"].params
        if getattr(parameter, "help", "yes") is None
        and parameter.opts[0] not in ("workload", "--system", "--option")
    ]
    assert not undocumented


def test_lists_are_whole_in_words_and_in_json() -> None:
    for kind in ("workloads", "nemeses", "checkers", "models", "systems", "substrates"):
        rows = json.loads(call("list", kind, "--json").stdout)[kind]
        assert rows
        for row in rows:
            assert row["description"], f"{kind}: {row['name']} has no words"
            assert row["name"] in call("list", kind).stdout
    bugs = json.loads(call("list", "bugs", "--json").stdout)["bugs"]
    assert {"ack-on-append", "append-no-fsync"} <= {bug["name"] for bug in bugs}
    assert all(bug["command"].startswith("splitbrain run ") for bug in bugs)


def test_the_command_to_run_again_gives_the_same_spec(tmp_path: Path) -> None:
    from splitbrain.runner import catalog as catalogs

    catalog = catalogs.builtin()
    schedule = tuple(
        ScheduledFault(time_ns=n * 10**9, f=f"{f}-partition", id="p", parameters={"a": n})
        for n, f in ((1, "start"), (2, "stop"))
    )
    default_options = {"check": "replicas"}  # the default of a run
    plugin = tmp_path / "own.py"
    plugin.write_text("")
    specs = (
        TestSpec(workload="register", substrate="sim", seed=3, options=default_options),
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
    assert untested_fields == {"format", "vocabulary", "level", "timestamps"}, (
        "a field that no spec here tries"
    )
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


def test_the_live_line_is_rewritten_in_a_terminal() -> None:
    screen = Terminal()
    live = LiveLine(screen)
    live(progress(1.0, 100, ("kill", "partition", "kill")))
    live(progress(2.0, 300))
    text = screen.getvalue()
    assert "\n" not in text
    first, second = text.split("\r")[1:]
    assert "kill x2, partition" in first
    assert "200 op/s" in second
    assert len(second) >= len(first), "the longer line before must be covered"
    live.clear()
    assert screen.getvalue().endswith("\r" + " " * len(second.rstrip()) + "\r")


def test_the_live_line_is_a_plain_line_now_and_then_elsewhere() -> None:
    log = io.StringIO()
    live = LiveLine(log)
    for tenth in range(250):
        live(progress(tenth / 10, tenth))
    lines = log.getvalue().splitlines()
    assert len(lines) == 2
    assert lines[0].strip().startswith("10.0 s main")
    live.clear()
    assert len(log.getvalue().splitlines()) == 2


def test_a_live_line_that_nobody_reads_does_not_end_the_test() -> None:
    class Gone(Terminal):
        def write(self, _text: str) -> int:
            raise BrokenPipeError

    live = LiveLine(Gone())
    live(progress(1.0, 1))
    live(progress(2.0, 1))
    live.clear()


def imported_modules(*arguments: str) -> set[str]:
    """The modules that a successful command imports, with splitbrain's named relative to it."""
    result = subprocess.run(
        [sys.executable, "-v", "-m", "splitbrain", *arguments],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    return set(re.findall(r"^import '(?:splitbrain\.)?([\w.]+)'", result.stderr, re.MULTILINE))


SLOW_IMPORTS = {"asyncio", "grpc", "jinja2", "numpy", "rich", "campaigns", "cluster", "harness"}


def test_help_imports_none_of_the_layers_that_do_the_work() -> None:
    imported = imported_modules("--help")
    assert "commands.hunt" in imported
    assert not imported & {*SLOW_IMPORTS, "nemesis", "runner.catalog", "systems", "_compat"}


def test_checking_a_file_imports_nothing_that_only_runs_need(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    events = [{"process": 0, "type": type_, "f": "read"} for type_ in ("invoke", "ok")]
    path.write_text(json.dumps(events))
    imported = imported_modules("check", str(path), "--model", "register")
    assert "checkers.linearizable" in imported
    assert not imported & {*SLOW_IMPORTS, "commands.hunt", "nemesis.base"}
