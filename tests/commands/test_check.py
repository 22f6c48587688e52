"""``splitbrain check`` and ``report`` on complete runs, truncated runs and all file formats."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest
from click.testing import Result

from tests.commands.conftest import verdict_of

Invoke = Callable[..., Result]
OneLine = Callable[[Result], str]

JSONL = """\
{"index":0,"time_ns":10,"process":0,"type":"invoke","f":"write","value":1}
{"index":1,"time_ns":20,"process":0,"type":"ok","f":"write","value":1}
{"index":2,"time_ns":30,"process":1,"type":"invoke","f":"read"}
{"index":3,"time_ns":40,"process":1,"type":"ok","f":"read","value":READ}
"""
EDN = """\
{:process 0, :type :invoke, :f :write, :value 1}
{:process 0, :type :ok, :f :write, :value 1}
{:process 1, :type :invoke, :f :read, :value nil}
{:process 1, :type :ok, :f :read, :value READ}
"""
ETCD = """\
INFO  jepsen.util - 0 :invoke :write 1
INFO  jepsen.util - 0 :ok :write 1
INFO  jepsen.util - 1 :invoke :read nil
INFO  jepsen.util - 1 :ok :read READ
"""
KV = """\
{:process 0, :type :invoke, :f :put, :key "x", :value "1"}
{:process 0, :type :ok, :f :put, :key "x", :value "1"}
{:process 1, :type :invoke, :f :get, :key "x", :value nil}
{:process 1, :type :ok, :f :get, :key "x", :value "READ"}
"""


# --- files ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("read", "verdict"), [("1", "VALID"), ("2", "INVALID")])
def test_checking_a_small_file_imports_few_modules(
    read: str, verdict: str, tmp_path: Path
) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text(JSONL.replace("READ", read))
    program = (
        "import sys; from splitbrain.cli import main\n"
        "main(['check', '--model', 'register', sys.argv[1]], standalone_mode=False)\n"
        "print(*sys.modules)"
    )
    completed = subprocess.run(
        [sys.executable, "-c", program, path], capture_output=True, text=True, check=True
    )
    sentence, *_, last_line = completed.stdout.splitlines()
    assert f": {verdict}: " in sentence
    modules = set(last_line.split())
    assert not modules & {"asyncio", "jinja2", "multiprocessing", "networkx", "numpy", "ssl"}
    own_packages = {
        ".".join(name.split(".")[:2]) for name in modules if name.startswith("splitbrain.")
    }
    assert not own_packages & {
        f"splitbrain.{package}" for package in ("cluster", "substrates", "workloads")
    }


@pytest.mark.parametrize(
    ("args", "resource"), [("--budget-seconds 0.01", "time"), ("--budget-mb 1", "memory")]
)
@pytest.mark.parametrize("form", ["jsonl", "edn"])
# The budget's timer can interrupt the reader between opening the file and entering its with block.
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_reading_counts_against_both_budgets(
    form: str, args: str, resource: str, invoke: Invoke, tmp_path: Path
) -> None:
    path = tmp_path / f"long.{form}"
    text = {"jsonl": JSONL, "edn": EDN}[form].replace("READ", "1")
    path.write_text(re.sub(r'"index":\d+,', "", text) * 20_000)
    result = invoke("check", path, "--model", "register", "--json", *args.split())
    row = json.loads(result.stdout)
    assert (result.exit_code, row["verdict"], row["reason"]) == (3, "unknown", "budget")
    assert f"while reading long.{form}" in verdict_of(row)
    assert f"ran out of {resource}" in row["summary"]
    assert f"raise {args.split()[0]}" in verdict_of(row)


@pytest.mark.parametrize(
    ("text", "model"),
    [(JSONL, "register"), (EDN, "register"), (ETCD, None), (KV, None)],
    ids=["jsonl", "edn", "etcd-log", "kv-text"],
)
@pytest.mark.essential
def test_every_file_format_is_checked_against_a_model(
    text: str, model: str | None, invoke: Invoke, tmp_path: Path
) -> None:
    args = [] if model is None else ["--model", model]
    for read, code in (("1", 0), ("2", 1)):
        path = tmp_path / f"{read}.txt"
        path.write_text(text.replace("READ", read))
        result = invoke("check", path, *args)
        assert result.exit_code == code, result.output
        assert result.stdout.startswith(f"{path}: {('VALID', 'INVALID')[code]}: ")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "contains no operations"),
        ("[]", "contains no operations"),
        (JSONL.splitlines()[0], "no operation succeeded"),
        (JSONL.replace('"ok"', '"fail"').replace("READ", "1"), "no operation succeeded"),
        (
            "".join(EDN.replace("READ", "nil").splitlines(keepends=True)[2:]),
            "is relevant to the model",
        ),
    ],
)
def test_history_with_nothing_to_check_is_unknown(
    text: str, message: str, invoke: Invoke, tmp_path: Path
) -> None:
    path = tmp_path / "h"
    path.write_text(text)
    result = invoke("check", path, "--model", "register")
    assert (result.exit_code, message in result.stdout) == (3, True), result.output


def test_verdict_that_depends_on_the_meaning_of_nil_has_a_note(
    invoke: Invoke, tmp_path: Path
) -> None:
    path = tmp_path / "h.edn"
    path.write_text(EDN.replace("READ", "nil") + EDN.replace("READ", "1"))
    result = invoke("check", path, "--model", "register", "--json")
    (note,) = json.loads(result.stdout)["notes"]
    assert (result.exit_code, note in result.stderr) == (0, True)
    assert "INVALID" in note
    assert "--nil-reads value" in note
    assert invoke("check", path, "--model", "register", "--nil-reads", "value").exit_code == 1
    explicit_result = invoke("check", path, "--model", "register", "--nil-reads", "wildcard")
    assert (explicit_result.exit_code, explicit_result.stderr) == (0, "")


def test_conflicting_indexes_and_times_give_unknown(invoke: Invoke, tmp_path: Path) -> None:
    path = tmp_path / "h.jsonl"
    early = JSONL.replace("READ", "null").replace('"time_ns":30', '"time_ns":1')
    path.write_text(early.replace('"time_ns":40', '"time_ns":2'))
    result = invoke("check", path, "--model", "register")
    assert result.exit_code == 3
    assert "the history is invalid when ordered by index, but valid when ordered by time" in (
        result.stdout
    )


WRITES = """\
{"process":"a","type":"invoke","f":"write","value":1,"time":1000}
{"process":"a","type":"ok","f":"write","value":1,"time":2000}
{"process":"a","type":"invoke","f":"write","value":2,"time":500}
{"process":"a","type":"ok","f":"write","value":2,"time":600}
"""
READS = """\
{"process":"b","type":"invoke","f":"read","time":%d}
{"process":"b","type":"ok","f":"read","value":%d,"time":%d}
"""


@pytest.mark.parametrize(
    ("reads", "verdict", "expected"),
    [
        ([(9000, 2)], "valid", ""),
        (
            [(700, 2)],
            "unknown",
            "the history is invalid if the clock was correct before that point",
        ),
        ([(1, 2)], "unknown", "invalid only if that client's timestamps are trusted"),
        (
            [(9000, 2), (9100, 1)],
            "invalid",
            "process b read 1, although 1 had been overwritten",
        ),
    ],
)
def test_client_order_is_kept_when_its_clock_is_set_back(
    reads: list[tuple[int, int]], verdict: str, expected: str, invoke: Invoke, tmp_path: Path
) -> None:
    path = tmp_path / "h.jsonl"
    path.write_text(WRITES + "".join(READS % (at, value, at + 50) for at, value in reads))
    result = invoke("check", path, "--model", "register", "--json")
    row = json.loads(result.stdout)
    assert (row["verdict"], expected in verdict_of(row)) == (verdict, True), verdict_of(row)
    if reads:
        assert "the clock of process a was set back at line 3" in result.stderr


def event(process: int, kind: str, f: str, **fields: object) -> str:
    return json.dumps({"process": process, "type": kind, "f": f, **fields}) + "\n"


def test_cas_that_returned_false_observed_a_different_value(
    invoke: Invoke, tmp_path: Path
) -> None:
    path = tmp_path / "h.jsonl"
    write = event(0, "invoke", "write", value=1) + event(0, "ok", "write", value="OK")
    for arguments, code in (([5, 6], 0), ([1, 6], 1)):
        cas = event(1, "invoke", "cas", value=arguments) + event(1, "ok", "cas", value=False)
        path.write_text(write + cas)
        result = invoke("check", path, "--model", "cas-register")
        assert (result.exit_code, result.stderr) == (code, "")


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        ("1", 5, 'key "1" is a string here, but a number in an earlier event'),
        (1, "5", 'value "5" is a string here, but a number in an earlier event'),
    ],
)
def test_mixing_numbers_and_numeric_strings_is_rejected(
    key: object, value: object, expected: str, invoke: Invoke, one_line: OneLine, tmp_path: Path
) -> None:
    path = tmp_path / "h.jsonl"
    write = [event(0, kind, "write", key=1, value=5) for kind in ("invoke", "ok")]
    read = event(0, "invoke", "read", key=1), event(0, "ok", "read", key=key, value=value)
    path.write_text("".join((*write, *read)))
    result = invoke("check", path, "--model", "kv")
    message = one_line(result)
    assert (result.exit_code, expected in message, "h.jsonl:4:" in message) == (
        2,
        True,
        True,
    ), message


def test_several_paths_give_the_worst_exit_code_and_one_json_object(
    invoke: Invoke, tmp_path: Path
) -> None:
    good, bad = tmp_path / "good.jsonl", tmp_path / "bad.jsonl"
    good.write_text(JSONL.replace("READ", "1"))
    bad.write_text(JSONL.replace("READ", "2"))
    completed = invoke("check", good, bad, "--model", "register", "--json")
    row = json.loads(completed.stdout)
    assert (completed.exit_code, row["verdict"]) == (1, "invalid")
    assert [(result["path"], result["verdict"]) for result in row["results"]] == [
        (str(good), "valid"),
        (str(bad), "invalid"),
    ]
    completed = invoke("check", good, tmp_path / "none", "--model", "register", "--json")
    row = json.loads(completed.stdout)
    assert (completed.exit_code, row["verdict"]) == (2, "error")
    assert [result["verdict"] for result in row["results"]] == ["valid", "error"]
    completed = invoke("check", tmp_path / "none", bad, "--model", "register")
    assert completed.exit_code == 1, (
        "later paths are still checked, and invalid takes precedence over an error"
    )


@pytest.mark.parametrize("args", ["", "--json"])
def test_parallel_check_prints_the_same_as_sequential_check(
    args: str, invoke: Invoke, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    paths = [tmp_path / f"{number}.jsonl" for number in range(12)]
    for number, path in enumerate(paths):
        path.write_text(JSONL.replace("READ", "2" if number == 7 else "1"))
    paths[3].write_text("nothing")
    paths[5].unlink()
    results = []
    for alone_s in (60.0, 0.0):
        monkeypatch.setattr("splitbrain.runner.checking.check._ALONE_S", alone_s)
        results.append(invoke("check", *paths, "--model", "register", *args.split()))
    sequential, parallel = results
    assert (sequential.exit_code, parallel.exit_code) == (1, 1)
    assert parallel.stderr == sequential.stderr
    assert parallel.stdout == sequential.stdout
    assert args or sequential.stdout.endswith("12 paths: 9 valid, 2 error, 1 invalid\n")


def test_valid_verdicts_take_one_line_when_several_paths_are_checked(invoke: Invoke) -> None:
    Path("good").write_text(JSONL.replace("READ", "1"))
    Path("bad").write_text(JSONL.replace("READ", "2"))
    good, bad = (
        invoke("check", name, "--model", "register").stdout for name in ("good", "bad")
    )
    assert "\n  tested     2 operations\n" in good
    assert bad.endswith(", add --report report.html\n")
    both = invoke("check", "good", "bad", "--model", "register").stdout
    assert both == good.splitlines(keepends=True)[0] + bad.replace(
        ", add --", ", check this path alone with --"
    )
    row = json.loads(invoke("check", "bad", "--model", "register", "--json").stdout)
    full = invoke("check", "good", "bad", "--model", "register", "--verbose").stdout
    assert full.startswith(good)
    assert [f"bad: {row['summary']}", *row["details"]] == full.removeprefix(good).splitlines()[
        :-1
    ]


def test_file_descriptor_paths_are_checked_in_this_process(
    invoke: Invoke, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("splitbrain.runner.checking.check._ALONE_S", 0.0)
    path = tmp_path / "history.jsonl"
    path.write_text(JSONL.replace("READ", "1"))
    with path.open() as first, path.open() as second:
        paths = [f"/dev/fd/{file.fileno()}" for file in (first, second)]
        assert invoke("check", *paths, "--model", "register").exit_code == 0


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (JSONL.replace("READ", "1") + "{nonsense\n", ":5: invalid JSON"),
        (JSONL.replace("READ", "1").replace('"ok"', '"okay"', 1), ":2: not an operation"),
        (
            JSONL.replace("READ", "1").replace('"process":0', '"process":true', 1),
            "field process",
        ),
        (JSONL.splitlines()[0] + "\n" + JSONL.splitlines()[0] + "\n", ":2: "),
    ],
)
def test_malformed_line_error_names_the_file_and_line(
    text: str, message: str, invoke: Invoke, tmp_path: Path, one_line: OneLine
) -> None:
    path = tmp_path / "h.jsonl"
    path.write_text(text)
    result = invoke("check", path, "--model", "register")
    line = one_line(result)
    assert line.startswith(str(path))
    assert message in line
    assert result.exit_code == 2


@pytest.mark.parametrize(
    ("args", "message"),
    [
        ("", "specify --model, such as register (see splitbrain list models), or --txn"),
        ("--model registr", "unknown model 'registr'; did you mean register"),
        ("--model register --engine wgll", "unknown engine 'wgll'; did you mean wgl?"),
        ("--model register --format jsom", "unknown format 'jsom'; did you mean jsonl?"),
        ("--model register --budget-seconds 0", "--budget-seconds"),
        ("--model register --budget-seconds -1", "--budget-seconds"),
        ("--model register --budget-mb 0", "--budget-mb"),
        ("--model register --budget-mb inf", "--budget-mb inf is too large"),
        ("--model register --budget-mb 1e308", "--budget-mb 1e+308 is too large"),
        ("--model register --nil-reads maybe", "--nil-reads"),
        ("--model register --format edn", "h.jsonl"),
        ("--model register --format etcd-log", "h.jsonl"),
    ],
)
def test_invalid_options_are_rejected(
    args: str, message: str, invoke: Invoke, tmp_path: Path, one_line: OneLine
) -> None:
    path = tmp_path / "h.jsonl"
    path.write_text(JSONL.replace("READ", "1"))
    result = invoke("check", path, *args.split())
    assert message in one_line(result)
    assert result.exit_code == 2


def test_unrecognized_file_format_is_reported(
    invoke: Invoke, tmp_path: Path, one_line: OneLine
) -> None:
    path = tmp_path / "picture"
    path.write_bytes(b"\x89PNG\r\n\x1a\n" + bytes(50))
    result = invoke("check", path, "--model", "register")
    assert "cannot detect the format of this history" in one_line(result)
    assert result.exit_code == 2


def test_initial_value_affects_the_verdict(invoke: Invoke, tmp_path: Path) -> None:
    path = tmp_path / "h.jsonl"
    lines = JSONL.replace("READ", "7").splitlines(keepends=True)[2:]
    path.write_text("".join(lines).replace('"index":2', '"index":0').replace('x":3', 'x":1'))
    assert invoke("check", path, "--model", "register").exit_code == 1
    assert invoke("check", path, "--model", "register", "--initial", "7").exit_code == 0


# --- runs -------------------------------------------------------------------------------------------


def test_rechecking_a_run_gives_the_same_verdict(
    invoke: Invoke, valid_run: Path, invalid_run: Path
) -> None:
    for run, code in ((valid_run, 0), (invalid_run, 1)):
        old_result = (run / "result.json").read_bytes()
        (run / "result.json").unlink()
        files = {path: path.read_bytes() for path in run.rglob("*") if path.is_file()}
        result = invoke("check", run, "--json")
        assert all(path.read_bytes() == data for path, data in files.items())
        row = json.loads(result.stdout)
        assert result.exit_code == code
        assert row["run"] == row["path"] == str(run)
        assert row["seed"] == (3, 2)[code]
        assert row["ops"] > 100
        assert _verdict(run / "result.json") == _verdict_of(old_result)
        by_model = invoke("check", run, "--model", "register")
        assert by_model.exit_code == code


def _verdict(path: Path) -> tuple[object, ...]:
    return _verdict_of(path.read_bytes())


def _verdict_of(data: bytes) -> tuple[object, ...]:
    result = json.loads(data)
    return result["verdict"], result["summary"], result.get("anomalies")


def test_read_only_run_can_be_checked(
    invoke: Invoke, invalid_run: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.errors import HostError
    from splitbrain.runner.checking import check as module

    def fail_to_write(*_: object) -> None:
        raise HostError("cannot write result.json: Read-only file system")

    monkeypatch.setattr(module, "write_result", fail_to_write)
    result = invoke("check", invalid_run)
    assert result.exit_code == 1
    assert "note: cannot write result.json" in result.stderr


def test_truncated_run_is_invalid_or_unfinished(
    invoke: Invoke, valid_run: Path, invalid_run: Path
) -> None:
    random = Random(7)
    verdicts = set()
    for run in (valid_run, invalid_run):
        full_history = (run / "history.jsonl").read_bytes()
        (run / "result.json").unlink()
        lines = full_history.count(b"\n")
        cuts = [
            0,
            1,
            len(full_history) - 1,
            *(random.randrange(len(full_history)) for _ in range(9)),
        ]
        for cut in cuts:
            (run / "history.jsonl").write_bytes(full_history[:cut])
            result = invoke("check", run, "--json")
            row = json.loads(result.stdout)
            assert "Traceback" not in result.stderr
            if run is valid_run and cut == len(full_history) - 1:
                assert row["verdict"] == "valid", "the last line is missing only its newline"
                continue
            if run is valid_run:
                assert row["verdict"] == "unknown"
            assert (result.exit_code, row["verdict"]) in ((1, "invalid"), (3, "unknown"))
            if row["verdict"] == "unknown":
                assert row["reason"] == "unfinished"
            remaining_lines = full_history[: cut + 1].count(b"\n")
            assert row["ops"] <= remaining_lines <= lines
            if cut and full_history[cut - 1 : cut] != b"\n" != full_history[cut : cut + 1]:
                assert "ignored an incomplete last line" in result.stderr
            verdicts.add((run, row["verdict"]))
    assert (invalid_run, "invalid") in verdicts
    assert (invalid_run, "unknown") in verdicts


def test_a_run_without_a_history_is_unfinished(invoke: Invoke, valid_run: Path) -> None:
    (valid_run / "history.jsonl").unlink()
    for name in ("faults.jsonl", "events.jsonl", "result.json"):
        (valid_run / name).unlink()
    shutil.rmtree(valid_run / "logs")
    result = invoke("check", valid_run, "--json")
    assert (result.exit_code, json.loads(result.stdout)["reason"]) == (3, "unfinished")
    assert "the run ended before its first operation" in result.stderr
    assert invoke("report", valid_run).exit_code == 0


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        *((text, "spec.json: invalid test spec") for text in ("", "[]", "{", '{"workload":3}')),
        (
            {"format": 99, "of_the_future": [1]},
            "newer version of splitbrain (format 99; this version reads",
        ),
        ({"workload": "nosuch"}, "unknown workload"),
        ({"system": "nosuch"}, "unknown system"),
    ],
)
def test_unreadable_spec_is_reported(
    spec: str | dict[str, object],
    message: str,
    invoke: Invoke,
    valid_run: Path,
    one_line: OneLine,
) -> None:
    path = valid_run / "spec.json"
    text = (
        json.dumps({**json.loads(path.read_text()), **spec}) if isinstance(spec, dict) else spec
    )
    path.write_text(text)
    result = invoke("check", valid_run)
    assert message in one_line(result)
    assert result.exit_code == 2


@pytest.mark.parametrize("verb", ["check", "report"])
def test_path_that_is_not_a_run_is_reported(
    verb: str, invoke: Invoke, tmp_path: Path, one_line: OneLine
) -> None:
    (tmp_path / "empty").mkdir()
    result = invoke(verb, tmp_path / "empty")
    assert re.search(r"not a run directory \(.*no spec.json\)", one_line(result))
    assert result.exit_code == 2
    result = invoke(verb, tmp_path / "nowhere")
    assert str(tmp_path / "nowhere") in one_line(result)
    assert result.exit_code == 2


# --- reports ----------------------------------------------------------------------------------------


def test_regenerating_a_report_keeps_the_verdict(
    invoke: Invoke, invalid_run: Path, tmp_path: Path
) -> None:
    old_result = (invalid_run / "result.json").read_bytes()
    (invalid_run / "report.html").unlink()
    result = invoke("report", invalid_run)
    assert result.exit_code == 0
    assert result.stdout.strip() == str(invalid_run / "report.html")
    first = (invalid_run / "report.html").read_text()
    assert "lost write" in first
    assert "splitbrain run register --on sim" in first
    assert (invalid_run / "result.json").read_bytes() == old_result
    result = invoke("report", invalid_run, "--output", tmp_path / "r.html")
    assert (tmp_path / "r.html").read_text() == first


def test_check_writes_reports_for_runs_and_files(
    invoke: Invoke, invalid_run: Path, tmp_path: Path, one_line: OneLine
) -> None:
    result = invoke("check", invalid_run, "--report", tmp_path / "run.html")
    assert result.exit_code == 1
    assert "lost write" in (tmp_path / "run.html").read_text()
    history = tmp_path / "h.jsonl"
    history.write_text(JSONL.replace("READ", "2"))
    result = invoke("check", history, "--model", "register", "--report", tmp_path / "f.html")
    assert result.exit_code == 1
    assert (tmp_path / "f.html").read_text().startswith("<!doctype html>")
    result = invoke("check", history, invalid_run, "--model", "register", "--report", "x.html")
    assert "--report cannot be used with more than one path" in one_line(result)


def test_unwritable_report_is_reported_in_one_line(
    invoke: Invoke, invalid_run: Path, one_line: OneLine
) -> None:
    for args in (("report", invalid_run, "-o"), ("check", invalid_run, "--report")):
        result = invoke(*args, "/proc/none/r.html")
        assert "cannot write the report /proc/none/r.html" in one_line(result)
        assert result.exit_code == 4


# --- sets and ids ------------------------------------------------------------------------------------

SET_EDN = """\
{:process 0, :type :invoke, :f :add, :value 1, :time 10}
{:process 0, :type :ok, :f :add, :value 1, :time 20}
{:process 1, :type :invoke, :f :read, :value nil, :time 30}
{:process 1, :type :ok, :f :read, :value FIRST, :time 40}
{:process 1, :type :invoke, :f :read, :value nil, :time 50}
{:process 1, :type :ok, :f :read, :value SECOND, :time 60}
"""
IDS_EDN = """\
{:process 0, :type :invoke, :f :generate, :value nil}
{:process 0, :type :ok, :f :generate, :value 7}
{:process 1, :type :invoke, :f :generate, :value nil}
{:process 1, :type :ok, :f :generate, :value OTHER}
"""


def write_history(path: Path, text: str, **replacements: str) -> Path:
    for name, value in replacements.items():
        text = text.replace(name, value)
    path.write_text(text)
    return path


@pytest.mark.parametrize(
    ("first", "second", "flags", "code", "kind"),
    [
        ("[]", "[1]", (), 0, None),
        ("[]", "[1]", ("--linearizable",), 1, "stale-element"),
        ("[1]", "#{}", (), 1, "lost-element"),
        ("nil", "nil", (), 1, "lost-element"),
    ],
)
def test_set_history_in_edn(
    first: str,
    second: str,
    flags: tuple[str, ...],
    code: int,
    kind: str | None,
    invoke: Invoke,
    tmp_path: Path,
) -> None:
    path = write_history(tmp_path / "h.edn", SET_EDN, FIRST=first, SECOND=second)
    result = invoke("check", path, "--model", "set", "--json", *flags)
    assert result.exit_code == code, result.output
    assert [a["kind"] for a in json.loads(result.stdout)["anomalies"]] == (
        [kind] if kind else []
    )


def test_set_history_in_json_lines_with_a_report(invoke: Invoke, tmp_path: Path) -> None:
    lines = [
        {"process": 0, "type": "invoke", "f": "add", "key": 3, "value": 1},
        {"process": 0, "type": "ok", "f": "add", "key": 3, "value": 1},
        {"process": 1, "type": "invoke", "f": "read", "key": 3},
        {"process": 1, "type": "ok", "f": "read", "key": 3, "value": []},
    ]
    path = tmp_path / "h.jsonl"
    path.write_text(
        "".join(
            json.dumps({"index": n, "time_ns": n, **line}) + "\n"
            for n, line in enumerate(lines)
        )
    )
    result = invoke("check", path, "--model", "set", "--report", tmp_path / "r.html")
    assert result.exit_code == 1, result.output
    assert "INVALID: lost element on key 3\n" in result.stdout
    assert "process 0 added 1" in result.stdout
    assert "lost element" in (tmp_path / "r.html").read_text()


@pytest.mark.parametrize(("other", "code"), [("8", 0), ("7", 1)])
def test_unique_ids(other: str, code: int, invoke: Invoke, tmp_path: Path) -> None:
    path = write_history(tmp_path / "h.edn", IDS_EDN, OTHER=other)
    result = invoke("check", path, "--model", "unique-ids")
    assert result.exit_code == code, result.output


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (
            "--model register --linearizable",
            "--linearizable does not apply to --model register",
        ),
        ("--model set --initial 3", "--initial does not apply to --model set"),
        ("--model set --engine wgl", "--engine does not apply to --model set"),
        ("--model sett", "unknown model 'sett'; did you mean set"),
        ("--model unique-ids", "h.edn:1: unique-ids does not support the function 'add'"),
    ],
)
def test_options_and_operations_of_other_models_are_rejected(
    args: str, message: str, invoke: Invoke, one_line: OneLine, tmp_path: Path
) -> None:
    path = write_history(tmp_path / "h.edn", SET_EDN, FIRST="[1]", SECOND="[1]")
    result = invoke("check", path, *args.split())
    assert result.exit_code == 2, result.output
    assert message in one_line(result)
