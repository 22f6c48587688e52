"""Conversions between ops, EDN and JSON lines are lossless, and errors include the line number."""

from __future__ import annotations

import io
import os
import re
from fractions import Fraction
from pathlib import Path

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from splitbrain.errors import MalformedFile
from splitbrain.history import formats
from splitbrain.history.edn import line_of_op, read_edn, write_edn
from splitbrain.history.edn_data import EdnError, Reader, plain
from splitbrain.history.edn_ops import op_of_value, split_key
from splitbrain.history.history import History
from splitbrain.history.jsonl import encode_op, read_history, write_history
from splitbrain.history.op import NEMESIS, Op


def parsed(text):
    return [plain(value) for value in Reader.of(text).values()]


def op_of(text):
    (value,) = Reader.of(text).values()
    return op_of_value(value, 0, 1)


# --- the oracle: a slow, character-by-character parser that follows the EDN specification --------

CHARACTERS = {
    "newline": "\n", "space": " ", "tab": "\t", "return": "\r", "backspace": "\b", "formfeed": "\f",
}  # fmt: skip
ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f", "\\": "\\", '"': '"'}
DELIMITERS = ' \t\r\n,;"()[]{}\\'


class Oracle:
    def __init__(self, text):
        self.text, self.position = text, 0

    def blank(self):
        while self.position < len(self.text) and self.text[self.position] in " \t\r\n\f\v,;":
            if self.text[self.position] == ";":
                while self.position < len(self.text) and self.text[self.position] != "\n":
                    self.position += 1
            else:
                self.position += 1
        if self.text.startswith("#_", self.position):
            self.position += 2
            self.value()
            self.blank()

    def all(self):
        values = []
        self.blank()
        while self.position < len(self.text):
            values.append(self.value())
            self.blank()
        return values

    def until(self, closer):
        items = []
        self.blank()
        while self.text[self.position] != closer:
            items.append(self.value())
            self.blank()
        self.position += 1
        return tuple(items)

    def word(self):
        start = self.position
        self.position += 1
        while self.position < len(self.text) and self.text[self.position] not in DELIMITERS:
            self.position += 1
        return self.text[start : self.position]

    def value(self):
        self.blank()
        for opener, closer in (("#{", "}"), ("{", "}"), ("[", "]"), ("(", ")")):
            if self.text.startswith(opener, self.position):
                self.position += len(opener)
                items = self.until(closer)
                if opener == "{":
                    return ("map", frozenset(zip(items[::2], items[1::2], strict=True)))
                return (opener, frozenset(items) if opener == "#{" else items)
        letter = self.text[self.position]
        if letter == '"':
            return self.string()
        if letter == "\\":
            self.position += 1
            name = self.word()
            long = len(name) == 5 and name[0] == "u"
            return ("char", chr(int(name[1:], 16)) if long else CHARACTERS.get(name, name))
        if letter == "#" and self.text[self.position + 1] != "#":
            return ("tag", self.word(), self.value())
        return self.number(self.word())

    def string(self):
        letters = []
        self.position += 1
        while (letter := self.text[self.position]) != '"':
            self.position += 1
            if letter == "\\":
                letter = self.text[self.position]
                self.position += 1
                if letter == "u":
                    letter = chr(int(self.text[self.position : self.position + 4], 16))
                    self.position += 4
                else:
                    letter = ESCAPES[letter]
            letters.append(letter)
        self.position += 1
        text = "".join(letters).encode("utf-16", "surrogatepass").decode("utf-16")
        return ("string", text)

    def number(self, word):
        for kind, read in (
            ("int", int), ("big", lambda w: int(w.removesuffix("N"))),
            ("ratio", lambda w: Fraction(w if "/" in w else "")),
            ("float", lambda w: repr(float(w if w[-1].isdigit() else ""))),
            ("decimal", lambda w: Fraction(w.removesuffix("M"))),
        ):  # fmt: skip
            try:
                number = read(word)
            except ValueError:
                continue
            if kind == "ratio" and number.denominator == 1:
                return ("int", int(number))
            return ("big" if kind == "int" and not -(2**63) <= number < 2**63 else kind, number)
        return ("word", word)


def ops_as_data(text):
    """Parse the maps of a history, without the enclosing bracket."""
    values = Oracle(text).all()
    return list(values[0][1]) if len(values) == 1 and values[0][0] in ("[", "(") else values


# --- ops -> EDN -> ops ---------------------------------------------------------------------------

TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=8)
WORDS = st.sampled_from(
    ["a", "read", "r", "w", "nil", "true", "x y", "1", "-0", "01", ":k", "a/b", "vanil", ""]
)
FLOATS = st.floats(allow_nan=False, allow_infinity=False)
LEAVES = st.none() | st.booleans() | st.integers() | FLOATS | TEXT | WORDS
JSON = st.recursive(
    LEAVES,
    lambda inner: (
        st.lists(inner, max_size=4) | st.dictionaries(TEXT | WORDS, inner, max_size=3)
    ),
    max_leaves=8,
)
MICRO = st.tuples(st.sampled_from(["r", "w", "append", "", "x y"]) | JSON, JSON, JSON).map(list)
VALUES = JSON | st.lists(MICRO | JSON, max_size=3)
ORIGINAL_TEXTS = st.sampled_from(
    ["{:process 0, :type :invoke, :f :read, :value :a}", "{:process 0}", "{}", "[:a", "", "\n",
     "{:index 0, :process 0, :type :invoke, :f :read, :value nil}", "#t {:f :a}"]
)  # fmt: skip
NAMES = st.sampled_from(
    ["start_ts", "observed", "time", "value", "ext", "edn", "independent", "a b", "a/b", "é"]
)
EXT = st.none() | st.dictionaries(NAMES | TEXT, JSON, max_size=3) | st.fixed_dictionaries(
    {"edn": ORIGINAL_TEXTS | JSON}, optional={"start_ts": JSON}
)  # fmt: skip
COMMON = {
    "time_ns": st.integers(-1, 2**62),
    "key": JSON,
    "value": VALUES,
    "node": st.none() | TEXT,
    "error": st.none() | WORDS | TEXT | st.sampled_from(["cas-mismatch: 3", "a:b", "a: "]),
    "ext": EXT,
}
FUNCTIONS = st.sampled_from(["txn", "read", "start-kill", "phase", "x y", "nil", "1"]) | TEXT


@st.composite
def histories(draw):
    ops = []
    for process in range(draw(st.integers(0, 3))):
        f = draw(FUNCTIONS)
        kinds = ["invoke", draw(st.sampled_from(["ok", "fail", "info"]))]
        nemesis = draw(st.booleans())
        for kind in ["info"] if nemesis else kinds[: draw(st.integers(1, 2))]:
            ops.append(Op(process=-1 if nemesis else process, type=kind, f=f,
                          **draw(st.fixed_dictionaries(COMMON))))  # fmt: skip
    return History(ops)


@settings(deadline=None)
@given(history=histories())
def test_every_op_round_trips_through_edn(history, tmp_path_factory):
    path = tmp_path_factory.getbasetemp() / "ops.edn"
    write_edn(path, history)
    assert [encode_op(op) for op in read_edn(path)] == [encode_op(op) for op in history]
    assert len(ops_as_data(path.read_text())) == len(history)


def test_an_empty_function_name_is_not_replaced_by_txn(tmp_path):
    history = History([Op(process=0, type="invoke", f="", value=[["r", 1, None]])])
    write_edn(tmp_path / "ops.edn", history)
    assert read_edn(tmp_path / "ops.edn") == history


# --- EDN -> ops -> EDN ---------------------------------------------------------------------------

ATOMS = st.sampled_from(
    ["nil", "true", "0", "-1", "7N", "-0", "01", "1.5", "1.50", "2e3", "-0.0",
     "1.1M", "1.10000000000000000001M",
     "22/7",
     "4/2",
     ":a", ":a.b/c", ":1", ":é", "sym", "ns/sym", "+", "\\a", "\\newline", "\\u00e9", "\\\\", '"s"',
     '"x y"', '"a\\"b\\n\\u00e9\\ud83d\\ude00"', "##NaN", "##-Inf", "99999999999999999999",
     "99999999999999999999N",
     '#inst "2024-01-01"', "#_ 1 2", "; c\n3", '""', '"nil"', '":a"', '"1"', "#{}", "()", "[]", "{}"]
)  # fmt: skip
BLANKS = st.sampled_from([" ", "  ", ", ", "\n", " ; c\n"])


def collections(inner):
    many = st.lists(inner, max_size=4)
    unique = st.lists(inner, max_size=4, unique_by=lambda text: repr(Oracle(text).value()))
    joined = st.builds(lambda items, blank: blank.join(items), many, BLANKS)
    return st.one_of(
        joined.map(lambda text: f"[{text}]"),
        joined.map(lambda text: f"({text})"),
        unique.map(lambda items: "#{" + " ".join(items) + "}"),
        st.tuples(unique, st.randoms()).map(
            lambda pair: (
                "{" + ", ".join(f"{key} {pair[1].choice(pair[0])}" for key in pair[0]) + "}"
            )
        ),
        inner.map(lambda text: f"#my.own/Tag {text}"),
    )


EDN = st.recursive(ATOMS, collections, max_leaves=8)
MICROS = st.lists(
    st.tuples(st.sampled_from([":append", ":r", '"r"', "r"]), ATOMS, EDN), max_size=3
).map(lambda micros: "[" + " ".join(f"[{' '.join(words)}]" for words in micros) + "]")
OPTIONAL = {
    ":value": EDN | MICROS,
    ":index": st.sampled_from(["0", "10", ":a", "nil"]),
    ":time": st.sampled_from(["5", "-1", "7N", "123456789"]),
    ":key": EDN,
    ":independent": st.sampled_from(["true", "false", "1"]),
    ":error": EDN | st.just('[:code "detail"]'),
    ":node": EDN,
    ":ext": EDN,
    ":edn": EDN,
    ":exception": EDN,
    ":value ": EDN,
    "3": EDN,
    '"value"': EDN,
    ":a/b": EDN,
}
PROCESSES = st.sampled_from(
    [
        (":nemesis", ":info"),
        (":nemesis", ":invoke"),
        ("0", ":invoke"),
        ("-1", ":info"),
        ("3N", ":invoke"),
    ]
)


@st.composite
def lines(draw):
    process, kind = draw(PROCESSES)
    f = draw(st.sampled_from([":txn", ":read", ":phase", '"read"', "nil", "sym", ":a/b"]))
    fields = {":process": process, ":type": kind, ":f": f}
    fields |= draw(st.fixed_dictionaries({}, optional=OPTIONAL))
    fields.pop(":value ", None)
    names = draw(st.permutations(sorted(fields)))
    blank = draw(st.sampled_from([", ", " ", ",\n "]))
    tag = draw(st.sampled_from(["", "", "#jepsen.history.Op", "#my/tag "]))
    return tag + "{" + blank.join(f"{name} {fields[name]}" for name in names) + "}"


@settings(deadline=None)
@given(line=lines(), split=st.booleans())
@example(
    line="{:process 0, :type :invoke, :f :read, :value [1 2], "
    ':ext nil, :edn nil, :independent true, 3 nil, "value" nil}',
    split=True,
)
def test_every_map_round_trips_through_ops_and_json_lines(line, split, tmp_path_factory):
    op = op_of(line)
    if split and op.process != NEMESIS:
        op = split_key(op) or op
    path = tmp_path_factory.getbasetemp() / "ops.jsonl"
    write_history(path, [op])
    assert encode_op(read_history(path)[0][0]) == encode_op(op)
    assert Oracle(line_of_op(op)).all() == Oracle(line).all()
    assert "\n" not in line_of_op(op)


# --- whole files ---------------------------------------------------------------------------------

ELLE = """\
; T1 ww T3 on 9
{:index 10, :time 0, :type :invoke, :process 2, :f :txn, :value [[:append 9 2]]}
{:index 11, :time 0, :type :ok, :process 2, :f :txn, :value [[:append 9 2]]}
; what nobody expected
{:index 12, :time 1, :type :invoke, :process 3, :f :read, :value nil,
 :exception {:via [{:type Boom :at [a.B "f" 1]}]}}
{:index 13, :time 2, :type :info, :process :nemesis, :f :start, :value #{"n1" :n2}}
"""


def check_round_trip(path, tmp_path, *, independent=False):
    history = read_edn(path, independent=independent)
    write_history(tmp_path / "kept.jsonl", history)
    stored, _ = read_history(tmp_path / "kept.jsonl")
    assert stored == history
    again = tmp_path / "again.edn"
    write_edn(again, stored)
    assert ops_as_data(again.read_text()) == ops_as_data(path.read_text())
    assert read_edn(again, independent=independent) == history
    return history


@pytest.mark.parametrize("around", ["{}", "[{}]", "({})", "\ufeff{}"])
def test_a_file_round_trips(tmp_path, around):
    path = tmp_path / "h.edn"
    path.write_text(around.replace("{}", ELLE).replace("\ufeff", ""))
    history = check_round_trip(path, tmp_path)
    assert history[0].value == [["append", 9, 2]]
    assert history[0].ext == {"edn": ELLE.splitlines()[1]}
    assert history[2].ext["exception"] == {"via": [{"type": "Boom", "at": ["a.B", "f", 1]}]}


def test_foreign_names_and_indexes_round_trip(tmp_path):
    path = tmp_path / "h.edn"
    path.write_text(
        '{:index 7, :type :invoke, :process "a b", :f :read, :value nil}\n'
        "{:index 5, :type :invoke, :process :c/d, :f :read, :value nil}\n"
        "{:index 9, :type :ok, :process :c/d, :f :read, :value (1 :x)}\n"
    )
    history = check_round_trip(path, tmp_path)
    assert [op.process for op in history] == [0, 1, 1]
    again = tmp_path / "sorted.edn"
    write_edn(again, formats.read(path).history)
    first, second, third = ops_as_data(path.read_text())
    assert ops_as_data(again.read_text()) == [second, first, third]


COMPLETIONS = """
{:process 0, :type :ok, :value [[:r :x nil] [:append :x 1]]}
{:process 3, :type :ok, :value [[:r :x [1]]]}
{:process 0, :type :ok, :value [[:r :x [1]]]}
"""
WITHOUT_PROCESSES = """
{:type :invoke, :value [[:append :x 1]]}
{:type :ok, :value [[:append :x 1]]}
{:type :invoke, :process nil, :f nil, :value [[:r :x nil]]}
"""
ONLY_COMPLETIONS = "[{:type :info, :value [[:w :x 1]]} {:type :ok, :value [[:r :x 1]]}]"


@pytest.mark.parametrize(
    ("text", "events"),
    [
        (COMPLETIONS, ["3 invoke", "0 invoke", "0 ok", "0 invoke", "3 ok", "0 ok"]),
        (WITHOUT_PROCESSES, ["0 invoke", "0 ok", "1 invoke"]),
        (ONLY_COMPLETIONS, ["0 invoke", "1 invoke", "0 info", "1 ok"]),
    ],
    ids=["completions", "without processes", "both"],
)
def test_missing_processes_and_invocations_are_filled_in(tmp_path, text, events):
    path = tmp_path / "h.edn"
    path.write_text(text)
    history = formats.read(path).history
    assert [f"{op.process} {op.type}" for op in history] == events
    assert {op.f for op in history} == {"txn"}
    again = tmp_path / "again.edn"
    write_edn(again, history)
    assert [f"{op.process} {op.type}" for op in read_edn(again)] == events


def test_unmarked_tuples_round_trip(tmp_path):
    path = tmp_path / "h.edn"
    path.write_text(
        "{:index 0, :type :invoke, :process 0, :f :cas, :value [7 [1 2]]}\n"
        "{:index 1, :type :ok, :process 0, :f :cas, :value [7 [1 2]]}\n"
    )
    history = check_round_trip(path, tmp_path, independent=True)
    assert (history[1].key, history[1].value) == (7, [1, 2])


def test_public_corpora_round_trip(tmp_path):
    corpora = os.environ.get("SPLITBRAIN_CORPORA")
    if not corpora:
        pytest.skip("set SPLITBRAIN_CORPORA=DIR to the directory of public histories")
    files = sorted(Path(corpora).rglob("*.edn"))
    assert files
    for path in files:
        check_round_trip(path, tmp_path)


OLDER_HISTORY = r"""
{"index":0,"process":0,"type":"ok","f":"read","value":["a"],"ext":{"edn":{":index":"",":value":"#{:a}"}}}
{:process 0, :type :ok, :f :read, :value #{:a}}
{"index":0,"process":-1,"type":"info","f":"x","value":["a"],"ext":{"edn":{"#":"my.Op",":value":"#{:a}"}}}
#my.Op{:index 0, :type :info, :process :nemesis, :f :x, :value #{:a}}
{"index":0,"process":4,"type":"invoke","f":"a","ext":{"3":null,"edn":{"3":"nil",":ext":"",":process":":b"}}}
{:index 0, :type :invoke, :process :b, :f :a, :value nil, 3 nil}
{"index":0,"process":0,"type":"ok","f":"cas","key":7,"value":[1,2],"ext":{"edn":{":independent":""}}}
{:index 0, :type :ok, :process 0, :f :cas, :value [7 [1 2]]}
"""


def test_original_field_texts_in_older_histories_are_still_written():
    lines = OLDER_HISTORY.strip().splitlines()
    for kept, line in zip(lines[::2], lines[1::2], strict=True):
        op = msgspec.json.decode(kept, type=Op)
        assert Oracle(line_of_op(op)).all() == Oracle(line).all()
        assert '"new"' in line_of_op(msgspec.structs.replace(op, value="new"))


def test_an_outdated_text_is_not_written():
    text = "{:index 0, :type :invoke, :process 0, :f :write, :value :a}"
    op = op_of(text)
    assert line_of_op(op) == text
    changed = Op(index=0, process=0, type="invoke", f="write", value="b", ext=op.ext)
    assert ':value "b"' in line_of_op(changed)
    assert ":ext" in line_of_op(changed)


def test_tokens_may_span_read_blocks():
    class SlowFile(io.StringIO):
        def read(self, size=-1):
            return super().read(min(size, 3))

    text = ELLE + '{:a "' + "x" * 100 + '" #_ [1 2] :b \\newline}'
    assert list(Reader(SlowFile(text)).values()) == list(Reader.of(text).values())


def test_the_documented_conversions_are_accurate():
    page = (
        Path(__file__)
        .parents[2]
        .joinpath("docs", "reference", "history-formats.md")
        .read_text()
    )
    conversions = page.partition("## Conversion to EDN")[2]
    blocks = re.findall(r"```(clojure|json)\n(.*?)```", conversions, flags=re.DOTALL)
    (_, ours), (_, foreign), (_, kept) = blocks
    for index, line in enumerate(ours.splitlines()):
        op = op_of_value(next(Reader.of(line).values()), index, 1)
        assert op.ext is None
        assert line_of_op(op) == line
    op = op_of(foreign)
    assert encode_op(op) == kept.strip().encode()
    assert Oracle(line_of_op(op)).all() == Oracle(foreign).all()


# --- invalid input -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("[1 -2 3N 1.5 2e3 4M]", [1, -2, 3, 1.5, 2000.0, 4]),
        ("[0x12 -0xfN 017 2r101 36rZz 00]", [18, -15, 15, 5, 1295, 0]),
        ('#object[a.B$c 0x1f "a.B@1f"]', ["a.B$c", 31, "a.B@1f"]),
        (r'"a\"b\\c\nd\u00e9"', 'a"b\\c\ndé'),
        ("#{3 1 2}", [1, 2, 3]),
        ('{:a {1 :b}, "c" nil}', {"a": {"1": "b"}, "c": None}),
        ("(true false nil sym \\a \\newline)", [True, False, None, "sym", "a", "\n"]),
        ("#my/tag [1 #_ 2 3]", [1, 3]),
    ],
)
def test_edn_values_convert_to_plain_values(text, value):
    assert parsed(text) == [value]


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        ("[1\n2", 1, "never closed"),
        ("[1\n2}", 2, "does not match"),
        ('\n"abc', 2, "unterminated string"),
        ("{:a}", 1, "without a value"),
        (")", 1, "unexpected"),
        ("12ab", 1, "invalid number"),
        ("08", 1, "octal"),
        ("2r102", 1, "invalid number"),
        ("#_", 1, "the file ends after #_"),
        ("[1\n{:a 1 :a 2}]", 2, "the key :a twice"),
        ("#{1 1}", 1, "a set contains 1 twice"),
        (r'"\q"', 1, "unknown escape"),
        (r'"\ud800"', 1, "without the other half"),
        ("\\abc", 1, "invalid character"),
        ("1/0", 1, "invalid number"),
        ('#"re"', 1, "invalid EDN"),
        ("^{:a 1} b", 1, "invalid EDN"),
        (":", 1, "invalid keyword"),
        ("1e999", 1, "too large"),
        ("9" * 5000, 1, "digits"),
        ("[" * 300, 1, "levels deep"),
    ],
)
def test_malformed_edn_is_rejected_with_its_line(text, line, message):
    with pytest.raises(EdnError, match=message) as caught:
        parsed(text)
    assert caught.value.line == line


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        (
            "{:process 0 :type :invoke :f :read}\n{:process 0 :type :ok}",
            2,
            "is missing the required key :f",
        ),
        ("[{:process 0\n :type :begin :f :read}]", 1, "invalid value :begin for :type"),
        ("[{:process nil :type :ok :f :read}]", 1, "invalid value nil for :process"),
        ("\n\n{:process 0 :type :ok :f :read}", 3, "without an open invocation"),
        ("[1]", 1, "not an operation"),
        ("{:type :ok :f :read :value []}", 1, "is missing the required key :process"),
        (
            "{:type :invoke :value [[:r 1 nil]]}\n{:type :invoke :value [[:r 1 nil]]}",
            2,
            "overlaps in time with operation 1",
        ),
        ("[{:process 0 :type :invoke :f :read} ", 1, "never closed"),
        ("[] []", 1, "unexpected text after"),
        ("{:process 0 :type :invoke :f :r :time :now}", 1, ":time"),
    ],
)
def test_malformed_histories_are_rejected_with_their_line(tmp_path, text, line, message):
    path = tmp_path / "h.edn"
    path.write_text(text)
    with pytest.raises(MalformedFile, match=message) as caught:
        read_edn(path)
    assert caught.value.line == line


@given(st.text(st.sampled_from("[]{}()#\"\\:;,_/^' \nNMnu0.-e") | st.characters(), max_size=30))
def test_any_text_is_parsed_or_rejected_with_a_valid_line(text):
    line = 1
    try:
        parsed(text)
    except EdnError as error:
        line = error.line
    assert 1 <= line <= text.count("\n") + 1
