"""The inputs of ``check``: store directories, gzip files, Plume's format, and runs with options."""

from __future__ import annotations

import gzip
import json
import os
import tarfile
import threading
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

from splitbrain.history import text as copies

Invoke = Callable[..., Result]

BANK = """\
{:type :invoke, :f :read, :value nil, :process 0}
{:type :ok, :f :read, :value {0 60, 1 39}, :process 0}
"""
WRITE_SKEW = """\
0\t:invoke\t:txn\t[[:r 1 nil] [:w 2 1]]
1\t:invoke\t:txn\t[[:r 2 nil] [:w 1 1]]
0\t:ok\t:txn\t[[:r 1 nil] [:w 2 1]]
1\t:ok\t:txn\t[[:r 2 nil] [:w 1 1]]
"""


def log(*entries: str) -> str:
    lines = "\n ".join([":args []", ':db #object[a.Db 0x1 "a.Db@1"]', *entries])
    return f"INFO [jepsen test runner] jepsen.core: Running test:\n{{{lines}}}\n\n"


def store(name: str, files: dict[str, str | bytes]) -> Path:
    directory = Path("store", name, "20250102T030405.678Z")
    directory.mkdir(parents=True)
    for file, content in {"test.jepsen": "JEPSEN", **files}.items():
        (directory / file).write_bytes(
            content.encode() if isinstance(content, str) else content
        )
    Path("store", "latest").symlink_to(directory.relative_to("store"))
    Path("store", name, "latest").symlink_to(directory.name)
    return directory


# --- store directories ----------------------------------------------------------------------------


def test_a_store_provides_the_history_the_model_and_its_parameters(invoke: Invoke) -> None:
    settings = log(":accounts\n [0\n  1]", ":total-amount 100", ":workload :bank")
    directory = store("db 1.0", {"history.edn": BANK, "jepsen.log": settings})
    for path in (directory, "store", "store/latest", "store/db 1.0"):
        result = invoke("check", path)
        assert "sum to 99, not 100" in result.stdout
        assert "using the model bank, from the workload in jepsen.log" in result.stderr
    assert invoke("check", "store", "--total", 99).exit_code == 0
    assert invoke("export", "store", "--format", "edn").stdout == BANK


@pytest.mark.parametrize(
    ("files", "code", "message"),
    [
        ({"history.txt": WRITE_SKEW}, 1, "from the name of the test's directory"),
        ({"history.txt.gz": gzip.compress(WRITE_SKEW.encode())}, 1, "reading history.txt.gz"),
        (
            {
                "history.txt": WRITE_SKEW,
                "jepsen.log": log(":consistency-models (:read-committed)"),
            },
            0,
            "using --level read-committed",
        ),
        (
            {
                "history.txt": WRITE_SKEW,
                "jepsen.log": log(":consistency-models [:linearizable]"),
            },
            2,
            "with --level",
        ),
        (
            {"history.txt": WRITE_SKEW, "jepsen.log": log(":workload :other")},
            2,
            "specify --model",
        ),
        *(
            ({"history.txt": WRITE_SKEW, name: content}, code, message)
            for text in [log(":expected-consistency-model :read-committed")]
            for name, content, code, message in [
                ("jepsen.log", text.encode("utf-16"), 2, "appears to be UTF-16"),
                (
                    "jepsen.log.gz",
                    gzip.compress(text.encode()),
                    0,
                    "using --level read-committed",
                ),
                ("jepsen.log.gz", gzip.compress(text.encode())[:30], 2, "truncated"),
                ("jepsen.log.bz2", b"BZh9", 2, "compressed with bzip2"),
            ]
        ),
        ({"history.txt": WRITE_SKEW + "ERROR 1213: deadlock\n"}, 1, "reading history.txt"),
        ({"history.txt": "WARN slow start\n" + WRITE_SKEW}, 1, "reading history.txt"),
        ({"jepsen.log": log()}, 2, "only in test.jepsen, Jepsen's binary format"),
    ],
)
def test_store_directory_variants(
    files: dict[str, str | bytes], code: int, message: str, invoke: Invoke
) -> None:
    store("txn-rw-register", files)
    result = invoke("check", "store/latest")
    assert message in result.stderr
    assert result.exit_code == code


@pytest.mark.parametrize(
    ("last_line", "code", "message"),
    [
        ('1 :ok :poll [[:poll {"a" [[0 7]]}]]', 0, "were read from history.txt.gz"),
        ('1 :ok :poll [[:poll {"a" [[0 8]]}]]', 1, "never sent"),
        ('2 :ok :poll [[:poll {"a" [[0 7]]}]]', 2, "history.txt.gz:4: the operations differ"),
        ("", 2, "the operations differ"),
        ("1 :ok :poll [[:poll]]", 2, "history.edn:4: this poll succeeded, but has no result"),
    ],
)
def test_results_of_final_polls_come_from_history_txt(
    last_line: str, code: int, message: str, invoke: Invoke
) -> None:
    lines = [
        '0 :invoke :send [[:send "a" 7]]',
        '0 :ok :send [[:send "a" [0 7]]]',
        "1 :invoke :poll [[:poll]]",
    ]
    edn = "".join(
        "{{:process {}, :type {}, :f {}, :value {}}}\n".format(*line.split(" ", 3))
        for line in [*lines, "1 :ok :poll [[:poll]]"]
    )
    text = "\n".join([*lines, last_line])
    store("kafka", {"history.edn": edn, "history.txt.gz": gzip.compress(text.encode())})
    result = invoke("check", "store")
    assert message in result.output
    assert result.exit_code == code


@pytest.mark.parametrize(
    ("workload", "write", "request_", "response"),
    [
        ("broadcast", ":broadcast 0", ":read nil", ':read ["0"]'),
        ("g-set", ":add 0", ":read nil", ':read ["0" 0 1]'),
        ("set-full", ":add 0", ":read nil", ':read ["0" 1]'),
        ("total-queue", ":enqueue 0", ":drain nil", ':drain ["0" 1]'),
        ("lin-kv", ":write [1 0]", ":read [1 nil]", ':read [1 "0"]'),
        ("txn-list-append", ":txn [[:append 1 0]]", ":txn [[:r 1 nil]]", ':txn [[:r 1 ["0"]]]'),
        ("txn-rw-register", ":txn [[:w 1 0]]", ":txn [[:r 1 nil]]", ':txn [[:r 1 "0"]]'),
    ],
)
def test_node_that_returns_a_string_for_a_number_is_invalid(
    workload: str, write: str, request_: str, response: str, invoke: Invoke
) -> None:
    text = f"0 :invoke {write}\n0 :ok {write}\n0 :invoke {request_}\n0 :ok {response}\n"
    store(workload, {"history.txt": text})
    result = invoke("check", "store", "--report", "r.html")
    assert "INVALID" in result.stdout
    assert "mix numbers and strings" in result.stderr


def test_archive_of_a_store_is_rejected(invoke: Invoke) -> None:
    with tarfile.open("store.tgz", "w:gz") as archive:
        archive.add(store("bank", {"history.edn": BANK, "jepsen.log": log()}))
    result = invoke("check", "store.tgz", "--model", "bank")
    assert "tar archive" in result.stderr
    assert result.exit_code == 2


def test_extra_json_fields_are_kept(invoke: Invoke) -> None:
    first = {"process": 0, "type": "invoke", "f": "read", "time_ms": 1}
    rows = [first, {**first, "type": "ok", "time_ms": 2, "final": True, "ext": {"a": 1}}]
    lines = "\n".join(map(json.dumps, rows))
    for text in (lines, f"# comment\n{lines}", json.dumps(rows), json.dumps({"history": rows})):
        Path("h.json").write_text(text)
        exported = invoke("export", "h.json", "--format", "jsonl").stdout.splitlines()
        assert [json.loads(line).get("ext") for line in exported] == [
            None,
            {"final": True, "a": 1},
        ]


# --- gzip -----------------------------------------------------------------------------------------

PACKED = gzip.compress(BANK.encode())


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (PACKED + PACKED, "tested     2 operations\n"),
        (gzip.compress((BANK * 2).encode("utf-16")), "h.gz: the file appears to be UTF-16"),
        (gzip.compress(BANK.replace("39", ":x").encode()), "h.gz:2: invalid value"),
        (
            gzip.compress(b'\n{"process":0,"type":"invoke","f":"x"}\n'),
            "h.gz:2: a bank does not support",
        ),
        (gzip.compress(BANK.encode() + b"{:type"), "h.gz:3: "),
        (PACKED[:-9], "h.gz: the gzip data is truncated"),
        (PACKED[:-8] + bytes(8), "h.gz: the gzip data is corrupt"),
        (gzip.compress(PACKED), "h.gz: the file is compressed with gzip"),
        (gzip.compress(b" " * (1 << 20)) * 10_000, "decompresses to more than 200 times"),
    ],
    ids=range(9),
)
def test_gzip_files_are_read_or_rejected(data: bytes, message: str, invoke: Invoke) -> None:
    Path("h.gz").write_bytes(data)
    result = invoke("check", "h.gz", "--model", "bank")
    assert message in result.output
    assert result.exit_code == (0 if message in ("VALID", "tested     2 operations\n") else 2)


def test_the_expanded_size_is_limited(invoke: Invoke, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copies, "EXPANDED_BYTES_MAX", 1 << 20)
    Path("h.gz").write_bytes(gzip.compress(b" " * (2 << 20)))
    assert (
        "decompresses to more than 1 MiB" in invoke("check", "h.gz", "--model", "bank").stderr
    )


def test_an_error_in_a_compressed_pipe_names_its_line(invoke: Invoke) -> None:
    os.mkfifo("pipe")
    writer = threading.Thread(target=Path("pipe").write_bytes, args=(PACKED,))
    writer.start()
    result = invoke("check", "pipe", "--model", "g-counter")
    writer.join()
    assert "pipe:2: invalid value" in result.stderr


# --- the format of Plume, AWDIT and PolySI --------------------------------------------------------


@pytest.mark.parametrize(
    ("lines", "args", "code", "message"),
    [
        ("w(1,1,0,0) r(1,0,1,1)", "", 0, "holds: strong-session-serializable\n"),
        ("w(1,1,0,0) r(1,0,0,1)", "", 1, "INVALID"),
        ("w(1,1,0,0) r(1,0,0,1)", "--level serializable", 1, "includes the session order"),
        ("w(1,1,0,0) r(1,1,1,1) r(1,0,1,2)", "--level causal", 1, "INVALID"),
        ("w(1,1,0,0) r(1,1,1,1) r(1,0,1,2)", "--level read-atomic", 0, "VALID"),
        ("w(1,1,0,0) r(1,1,1,1) r(1,0,1,2)", "--level prefix", 1, "INVALID"),
        ("w(1,1,0,0) r(1,1,1,1) r(1,0,1,2)", "--level repeatable-read", 3, "neither proven"),
        ("w(1,1,0,0) r(1,1,1,1)", "--level prefix", 0, "VALID"),
        ("w(1,1,0,0) w(2,1,0,0) r(1,1,1,1) r(2,0,1,1)", "--level read-committed", 1, "INVALID"),
        ("w(1,0,0,2) w(1,5,1,1) r(1,0,1,3)", "", 2, "h.txt:3: this read of 0 is ambiguous"),
        ("r(1,0,0,1) r(2,0,1,1) w(2,1,0,1) w(1,1,1,1)", "", 1, "write skew"),
        ("w(1,0,0,0) w(2,0,0,0) r(1,0,0,1) w(1,1,0,1)", "", 0, "treated as the initial state"),
        ("w(1,5,0,-1) r(1,5,1,1)", "--level read-committed", 1, "G1a"),
        ("w(1,5,0,-1) w(1,5,0,-1) w(1,5,0,1) r(1,5,1,2) r(1,9,1,-1)", "", 0, "VALID"),
        ("w(1,5,0,0) r(1,6,1,1)", "", 1, "read of an unwritten value"),
        ("w(1,0,0,0) w(2,1,0,0) r(1,0,1,1)", "", 2, "h.txt:3: this read of 0 is ambiguous"),
        ("w(1,5,0,0) r(1,5,1,1) w(1,5,1,2)", "", 2, "h.txt:3: "),
        ("w(1,5,0,0) r(1,5,1)", "", 2, "h.txt:2: invalid line 'r(1,5,1)': expected r(key,"),
        ("w(1,5,0,0)", "--level strict-serializable", 2, "needs the start and end times"),
        ("w(1,5,0,0)", "--versions realtime", 2, "needs the start and end times"),
        ("w(1,5,0,0)", "--independent", 2, "--independent is not supported"),
    ],
)
def test_plume_format(lines: str, args: str, code: int, message: str, invoke: Invoke) -> None:
    Path("h.txt").write_text(lines.replace(" ", "\n"))
    result = invoke("check", "h.txt", *args.split())
    assert message in result.output
    assert result.exit_code == code


# --- run directories ------------------------------------------------------------------------------


def test_a_run_is_checked_at_another_level_without_changing_its_result(invoke: Invoke) -> None:
    args = "run append --on sim --time-limit 3 --seed 1 -o txn-mode=optimistic"
    assert invoke(*args.split()).exit_code == 0
    stored = Path("store/latest/result.json").read_bytes()
    result = invoke(
        "check", "store/latest", "--level", "serializable", "--json", "--report", "r.html"
    )
    assert json.loads(result.stdout)["anomalies"][0]["kind"] == "G2-item"
    assert invoke("check", "store/latest", "--level", "read-committed").exit_code == 0
    assert Path("store/latest/result.json").read_bytes() == stored
    assert "--witness has no effect" in invoke("check", "store/latest", "--witness").stderr
    notes = invoke("check", "store/latest", "--txn", "list-append").stderr
    assert "the final reads contain every acknowledged write" in notes


def test_an_option_reaches_a_wrapped_checker_of_a_run(invoke: Invoke, valid_run: Path) -> None:
    assert invoke("check", valid_run, "--engine", "wgl").exit_code == 0
    assert "wgl" in json.loads((valid_run / "result.json").read_text())["kernel"]


@pytest.mark.parametrize(
    "args",
    [
        "--level serializable", "--initial 0", "--initial null", "--nil-reads value", "--linearizable",
        "--versions process", "--independent", "--format edn", "--total 0", "--converge-seconds 0",
        "--engine fastest", "--independent --model register",
    ],
)  # fmt: skip
def test_no_option_is_ignored_for_a_run(args: str, invoke: Invoke, valid_run: Path) -> None:
    stored = (valid_run / "result.json").read_bytes()
    result = invoke("check", valid_run, *args.split())
    assert args.split()[0].lstrip("-") in result.stderr
    assert result.exit_code == 2
    assert (valid_run / "result.json").read_bytes() == stored


# --- deeply nested values -------------------------------------------------------------------------


@pytest.mark.parametrize("depth", [250, 600, 100_000])
@pytest.mark.parametrize("model", ["echo", "register"])
def test_a_deeply_nested_value_is_a_malformed_file(
    depth: int, model: str, invoke: Invoke
) -> None:
    value, f = "[" * depth + "]" * depth, model.replace("register", "write")
    event = f'{{"process":0,"type":"invoke","f":"{f}","value":{value}}}\n'
    for text in (event, f"[{event}]", f"# comment\n{event}", f"0\t:invoke\t:{f}\t{value}\n"):
        Path("h").write_text(text)
        result = invoke("check", "h", "--model", model)
        assert "nested" in result.stderr
        assert result.exit_code == 2
