"""The same history yields the same operations in every supported format."""

from __future__ import annotations

import codecs
import json
import random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import decide
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.prepare import calls_of
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, broken, synthetic
from splitbrain.env.random import Random
from splitbrain.errors import MalformedFile, UnknownName
from splitbrain.history.edn_ops import value_text
from splitbrain.history.formats import detect_format, read
from splitbrain.history.history import History
from splitbrain.history.jsonl import encode_op


def as_json(op, **changes):
    fields = json.loads(encode_op(op)) | changes
    return json.dumps({name: value for name, value in fields.items() if value is not ...})


def lines(history, **changes):
    return "".join(as_json(op, **changes) + "\n" for op in history)


def by_client(history, clock=None):
    """Concatenate the logs of all clients, each with its own numbering."""
    logs = {}
    for op in history:
        log = logs.setdefault(op.process, [])
        times = {} if clock is None else {"time_ns": ..., **clock(op.index)}
        log.append(as_json(op, index=len(log), **times))
    return "\n".join(line for log in logs.values() for line in log)


def shuffled(history):
    rows = lines(history).splitlines(keepends=True)
    random.Random(len(rows)).shuffle(rows)
    return "".join(rows)


def tuple_text(op):
    value = value_text(op.value)
    return value if op.key is None else f"[{value_text(op.key)} {value}]"


def edn(history):
    return "".join(
        f"{{:type :{op.type}, :process {op.process}, :f :{op.f}, :value {tuple_text(op)}}}\n"
        for op in history
    )


def history_txt(history, prefix=""):
    return "".join(
        f"{prefix}{op.process}\t:{op.type}\t:{op.f}\t{tuple_text(op)}"
        + (f"\t:{op.error}" if op.error else "")
        + "\n"
        for op in history
    )


MODEL = make_model("cas-register")
LOG = "2024-01-06 15:07:52,664{GMT}\tINFO\t[jepsen worker 0] jepsen.util: "
OTHER_LINES = (
    "2024-01-06 15:07:51,001{GMT}\tINFO\t[main] jepsen.core: Test version 1\n  (dirty)\n"
)
TEXTS = {
    "unchanged": lines,
    "a renamed time field": lambda h: "".join(
        as_json(op, time=op.time_ns, time_ns=...) + "\n" for op in h
    ),
    "numbered from 1": lambda h: "".join(as_json(op, index=op.index + 1) + "\n" for op in h),
    "numbered with gaps": lambda h: "".join(as_json(op, index=op.index * 3) + "\n" for op in h),
    "no newline at the end": lambda h: lines(h).removesuffix("\n"),
    "comments": lambda h: "# merged\n\n" + lines(h).replace("\n", "\n// next\n", 2),
    "an array": lambda h: "[" + ",".join(map(as_json, h)) + "]",
    "a multi-line array": lambda h: json.dumps([json.loads(as_json(op)) for op in h], indent=2),
    "an object with the array": lambda h: f'{{"history": [{", ".join(map(as_json, h))}]}}',
    "multi-line objects": lambda h: "\n".join(
        json.dumps(json.loads(as_json(op)), indent=1) for op in h
    ),
    "named clients": lambda h: "".join(
        as_json(op, process=f"client-{op.process}") + "\n" for op in h
    ),
    "numbers exported from a spreadsheet": lambda h: "".join(
        as_json(op, process=float(op.process), index=str(op.index)) + "\n" for op in h
    ),
    "keywords as text": lambda h: "".join(
        as_json(op, type=f":{op.type}", f=f":{op.f}") + "\n" for op in h
    ),
    "one client after another": by_client,
    "times in milliseconds": lambda h: by_client(h, lambda place: {"time_ms": place}),
    "times in seconds, as text": lambda h: by_client(h, lambda place: {"ts": f"{place}"}),
    "dates": lambda h: by_client(h, lambda at: {"time": f"2024-12-21T05:10:05.{at:09}Z"}),
    "dates in an array": lambda h: (
        f"# by hand\n[{by_client(h, lambda at: {'@timestamp': 1734757805.5 + at})}]"
    ).replace("}\n", "},\n"),
    "shuffled lines": shuffled,
    "EDN": edn,
    "EDN with strings": lambda h: edn(h).replace(":invoke", '"invoke"').replace(":ok", '"ok"'),
    "EDN in a bracket": lambda h: f"; Jepsen's\n[{edn(h)}]",
    "history.txt": history_txt,
    "jepsen.log": lambda h: OTHER_LINES + history_txt(h, LOG) + OTHER_LINES,
}
BYTES = {
    "UTF-8": str.encode,
    "UTF-8 with a mark": lambda text: codecs.BOM_UTF8 + text.encode(),
    "CR LF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
}


def events_of(history):
    """Return the events with their processes renumbered canonically."""
    names = {}
    return [
        (names.setdefault(op.process, len(names)), op.type, op.f, op.key, op.value)
        for op in history
    ]


def verdicts(history):
    """Return the verdict for each key, skipping the slow explanations."""
    parts = MODEL.split(history).values()
    return [decide(calls_of(part, MODEL), MODEL, "auto", Budget(10)).verdict for part in parts]


@settings(max_examples=25, deadline=None)
@given(
    seed=st.integers(0, 10**6),
    keys=st.sampled_from([0, 1, 3]),
    is_wrong=st.booleans(),
    encoding=st.sampled_from(list(BYTES)),
)
def test_every_format_yields_the_same_operations(
    seed, keys, is_wrong, encoding, tmp_path_factory
):
    stream = Random(seed).stream("forms")
    shape = HistoryProfile(calls=14, processes=3, keys=max(keys, 1), functions=("read", "write", "cas"),
                  values=3, crash=0.1, refuse=0.1)  # fmt: skip
    history = synthetic(stream, shape)
    if is_wrong:
        history = broken(stream, history)
    if not keys:
        history = History(msgspec.structs.replace(op, key=None) for op in history)
    path, expected = tmp_path_factory.getbasetemp() / "history", verdicts(history)
    for name, text_of in TEXTS.items():
        path.write_bytes(BYTES[encoding](text_of(history)))
        parsed = read(path).history
        assert events_of(parsed) == events_of(history), name
        assert sorted(verdicts(parsed)) == sorted(expected), name


# --- tuples, and values that look like them ------------------------------------------------------


def ops_of(tmp_path, text, **options):
    path = tmp_path / "history"
    path.write_text(text)
    return [(op.f, op.key, op.value) for op in read(path, **options).history if op.process >= 0]


def call_text(f, invoked, returned):
    head = f"{{:process 0, :f :{f}, :type "
    return f"{head}:invoke, :value {invoked}}}\n{head}:ok, :value {returned}}}\n"


NEMESIS = "{:process :nemesis, :type :info, :f :start, :value [:isolated nil]}\n"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (call_text("read", '["x" nil]', '["x" 3]'), ("read", "x", 3)),
        (call_text("read", "[:x nil]", "[:x nil]"), ("read", "x", None)),
        (call_text("read", "[[1 2] nil]", "[[1 2] 3]"), ("read", [1, 2], 3)),
        (call_text("cas", "[1 [2 3]]", "[1 [2 3]]"), ("cas", 1, [2, 3])),
        (call_text("cas", "[1 2 3]", "[1 2 3]"), ("cas", 1, [2, 3])),
        (call_text("read", "[1 nil]", "[1 #{4 5}]"), ("read", 1, [4, 5])),
        (call_text("txn", "[7 [[:r 1 nil]]]", "[7 [[:r 1 2]]]"), ("txn", 7, [["r", 1, 2]])),
        (
            call_text("read", "#jepsen.independent.Tuple{:key 1, :value nil}",
                   "#jepsen.independent.Tuple{:key 1, :value 2}"),
            ("read", 1, 2),
        ),
        (
            call_text("read", "#clojure.lang.MapEntry[1 nil]", "#clojure.lang.MapEntry[1 2]"),
            ("read", 1, 2),
        ),
        (call_text("read", "[1 2]", "[1 2]"), ("read", 1, 2)),
        # not tuples
        (call_text("read", "[:x :y]", "[3 4]"), ("read", None, [3, 4])),
        (call_text("read", "[[1 nil] [2 nil]]", "[[3 3] [2 4]]"), ("read", None, [[3, 3], [2, 4]])),
        (call_text("read", "nil", "[1 2]"), ("read", None, [1, 2])),
        (call_text("cas", "[1 2]", "[1 2]"), ("cas", None, [1, 2])),
        (call_text("cas", "[[1 2] [3 4]]", "[[1 2] [3 4]]"), ("cas", None, [[1, 2], [3, 4]])),
        (call_text("txn", "[[:r 1 nil] [:r 2 nil]]", "[[:r 1 3] [:r 2 4]]"),
         ("txn", None, [["r", 1, 3], ["r", 2, 4]])),
        (call_text("add", "[1 2]", "[1 2]") + call_text("read", "nil", "[[1 2]]"),
         ("read", None, [[1, 2]])),
    ],
)  # fmt: skip
def test_invocations_of_reads_show_whether_values_are_tuples(tmp_path, text, expected):
    assert ops_of(tmp_path, NEMESIS + text)[-1] == expected


def test_a_file_that_mixes_tuples_and_plain_values_needs_the_flag(tmp_path):
    text = call_text("read", "[1 nil]", "[1 2]") + call_text("write", "5", "5")
    with pytest.raises(
        MalformedFile, match=r"history:3: the history mixes values .*--no-independent"
    ):
        ops_of(tmp_path, text)
    with pytest.raises(
        MalformedFile, match=r"history:3: .*\[key value\] pair, although --independent requires"
    ):
        ops_of(tmp_path, text, independent=True)
    assert ops_of(tmp_path, text, independent=False)[1] == ("read", None, [1, 2])


# --- order ---------------------------------------------------------------------------------------

INVOKED = '{"process":%d,"type":"invoke","f":"read","time":%s}\n'


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            INVOKED % (0, 9) + INVOKED % (1, 5) + INVOKED % (2, "null"),
            ":2: .*line 3 has no time",
        ),
        (
            (INVOKED % (0, "null")).replace("{", '{"index":0,') * 2,
            ":2: index 0 was already used at line 1",
        ),
        (INVOKED % (0, '"noon"'), ":1: .*invalid value 'noon' .*integer number of nanoseconds"),
        (INVOKED % (0, 1 << 70) + INVOKED % (1, 1), ":1: .*does not fit in 64 bits"),
    ],
)
def test_events_that_cannot_be_ordered_are_rejected(tmp_path, text, message):
    with pytest.raises(MalformedFile, match=message):
        ops_of(tmp_path, text)


@pytest.mark.parametrize(
    ("times", "message"),
    [
        (("ts", 5), 'the times in field "ts" are ignored, because event 1 has no such field'),
        (("ts", 5, "ts", "noon"), "event 1 has the invalid time noon"),
        (("ts", 5, "ts", 3), 'times are read from field "ts", whose unit is unknown'),
        (
            ("timestamp", 1734757805123, "timestamp", 1734757805100),
            "in milliseconds since 1970",
        ),
    ],
)
def test_a_note_explains_how_nonstandard_times_were_read(tmp_path, times, message):
    path = tmp_path / "history"
    clocks = [dict([times[:2]]), dict([times[2:]] if times[2:] else [])]
    events = [
        {"process": n, "type": "invoke", "f": "read", **clock} for n, clock in enumerate(clocks)
    ]
    path.write_text("\n".join(map(json.dumps, events)))
    assert any(message in note for note in read(path).notes)


def test_events_with_equal_times_are_concurrent(tmp_path):
    call = '{"process":%d,"type":"%s","f":"read","time":7}\n'
    text = "".join(call % (process, kind) for process in (0, 1) for kind in ("invoke", "ok"))
    path = tmp_path / "history"
    path.write_text((INVOKED % (5, 9)) + text)
    assert [op.type for op in read(path).history] == ["invoke", "invoke", "ok", "ok", "invoke"]


# --- invalid input -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"\x1f\x8b\x08\x00", "the gzip data is truncated"),
        (b"BZh91AY", "compressed with bzip2. Decompress it first"),
        (b"{'process': 0, 'type': 'invoke', 'f': 'read'}\n", ":1: .*Write it with json.dumps"),
        (
            b'{"results": {}}',
            r'without a list of operations \(fields: results\).* a field named "history"',
        ),
        (b'[{"process": 0, "type": "invoke"}]', "operation 1: .*missing required field `f`"),
        (b'{"process":0,\n"type":"invoke",\n"f":"read"}\n{"process":}', ":4: invalid JSON"),
        (
            INVOKED.encode() % (0, b"1") + b'{"value":' + b"[" * 9999 + b"]" * 9999 + b"}",
            "too deep",
        ),
        (b"0\t:invoke\t:write\t[1\n", ":1: not an operation: .* never closed"),
        (b"0\t:invoke\t:write\t1\n0\t:ok\n", ":2: not an operation: expected PROCESS"),
    ],
)
def test_invalid_files_are_rejected_with_line_and_cause(tmp_path, data, message):
    path = tmp_path / "history"
    path.write_bytes(data)
    with pytest.raises(MalformedFile, match=message):
        read(path)


# --- formats of public corpora, and format detection --------------------------------------------

ETCD = """INFO  jepsen.util - 0\t:invoke\t:write\t3
INFO  jepsen.util - 1   :invoke :cas    [3 4]
INFO  jepsen.util - 2\t:invoke\t:read\tnil
INFO  jepsen.util - 0\t:info\t:write\t:timed-out
INFO  jepsen.util - 1\t:fail\t:cas\t[3 4]
INFO  jepsen.util - 2\t:fail\t:read\t:timed-out
"""
KV = """{:process 0, :type :invoke, :f :append, :key "1", :value "x 0 0 y"}
{:process 0, :type :ok, :f :append, :key "1", :value "x 0 0 y"}
"""


def write_file(tmp_path, text):
    path = tmp_path / "file"
    path.write_text(text)
    return path


def test_an_etcd_log_implies_its_model_and_outcomes(tmp_path):
    recorded = read(write_file(tmp_path, ETCD))
    assert (recorded.format, recorded.model) == ("etcd-log", "cas-register")
    ops = recorded.history
    assert [(o.type, o.f, o.value, o.error) for o in ops[:2]] == [
        ("invoke", "write", 3, None), ("invoke", "cas", [3, 4], None)
    ]  # fmt: skip
    assert (ops[3].type, ops[3].error) == ("info", "timed-out")
    assert ops[4].ext == {"mismatch": True}
    assert ops[5].type == "fail"


def test_kv_text_implies_its_model_and_initial_value(tmp_path):
    recorded = read(write_file(tmp_path, KV))
    assert (recorded.format, recorded.model) == ("kv-text", "kv")
    assert recorded.options == {"initial": ""}
    assert (recorded.history[0].key, recorded.history[0].value) == ("1", "x 0 0 y")


@pytest.mark.parametrize(
    ("text", "form", "line", "message"),
    [
        (ETCD + "rubbish\n", "etcd-log", 7, "not an event"),
        (ETCD.replace("[3 4]", "3", 1), "etcd-log", 2, "for a cas: expected \\[old new\\]"),
        (ETCD + "INFO  jepsen.util - 9\t:ok\t:read\t1\n", "etcd-log", 7, "without an open"),
        (KV + "{:process 0}\n", "kv-text", 3, "is missing the required key :type"),
        (KV + "\n\n[1]\n", "kv-text", 5, "not an operation"),
        (KV + "{:process 0, :type :invoke", "kv-text", 3, "never closed"),
    ],
)
def test_errors_identify_the_malformed_line(tmp_path, text, form, line, message):
    path = write_file(tmp_path, text)
    with pytest.raises(MalformedFile, match=message) as caught:
        read(path, form)
    assert caught.value.line == line


def test_unknown_formats_and_missing_files_are_rejected(tmp_path):
    with pytest.raises(UnknownName, match="did you mean jsonl"):
        read(write_file(tmp_path, KV), "json")
    with pytest.raises(MalformedFile, match="--format"):
        detect_format(write_file(tmp_path, "hello\n"))
    with pytest.raises(MalformedFile, match="cannot read the file"):
        detect_format(tmp_path / "absent")


@pytest.mark.parametrize(
    ("text", "form"),
    [
        (ETCD, "etcd-log"),
        (ETCD + "INFO  jepsen.util - :nemesis\t:info\t:start\tnil\n\n", "jepsen-log"),
        (ETCD.replace("nil", "[1 nil]") + "\n", "jepsen-log"),
        ("WARN  jepsen.core - odd\n" + ETCD, "jepsen-log"),
        (KV.replace(":append", ":write"), "edn"),
        ('{\n  "process": 0}', "jsonl"),
        ("[\n {:process 0}]", "edn"),
        ("#jepsen.history.Op{:process 0}", "edn"),
        (":nemesis\t:info\t:start\tnil", "jepsen-log"),
    ],
)
def test_the_format_is_detected_from_the_content(tmp_path, text, form):
    assert detect_format(write_file(tmp_path, text)) == form


def test_bare_transactions_are_the_same_in_json_and_in_edn(tmp_path):
    edn, json_ = tmp_path / "bare.edn", tmp_path / "bare.json"
    edn.write_text(
        "{:type :ok, :value [[:append :x 1] [:r :y [1]]]}\n{:type :ok, :value [[:append :y 1]]}"
    )
    json_.write_text(
        '[{"type": "ok", "value": [["append", "x", 1], ["r", "y", [1]]]},'
        ' {"type": "ok", "value": [["append", "y", 1]]}]'
    )
    fields = [
        [(op.process, op.type, op.f, op.value) for op in read(path).history]
        for path in (edn, json_)
    ]
    assert fields[0] == fields[1]
    assert [op[:3] for op in fields[0]] == [
        (0, "invoke", "txn"), (1, "invoke", "txn"), (0, "ok", "txn"), (1, "ok", "txn"),
    ]  # fmt: skip
