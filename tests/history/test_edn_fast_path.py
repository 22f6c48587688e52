"""The fast path for EDN must agree with the general parser on every text."""

from __future__ import annotations

import io
import random
from collections import Counter

import pytest

from splitbrain.errors import MalformedFile
from splitbrain.history import edn_blocks, formats
from splitbrain.history.append_table import AppendTable, read_appends
from splitbrain.history.edn_blocks import read_blocks
from splitbrain.history.edn_data import EdnError, Reader
from splitbrain.history.edn_ops import op_of_value, original_index, unmarked
from splitbrain.history.file_events import NO_PROCESS, ProcessNames

USUAL = ["0", "1", "2", "7", "-3", "nil", "true", "false", ":a", ":r", ":vanilla", ":a.b/c", '"a"',
         '"1"', '"x y"', '""', '"nil"', '":a {b}, [c] ; #_ %s null"', '"}\\n{\\"\\\\"', '"é"',
         '"} {:f 1"', "1.5"]  # fmt: skip
UNUSUAL = ["-0", "01", "08", "+1", "1N", "1.0M", "1.50", "1.", "2e3", "1e999", "1e-999", "-0.0",
           "22/7", "4/2", "0x1F", "9" * 19, "-" + "9" * 19, "-9223372036854775808", "1" * 4100,
           "null", "nnil", "nil1", "NaN", "Infinity", "-Infinity", "##NaN", "sym",
           "a.b$c/d", "<init>", "a:b", "a:", "a#", "nil?", "true1", "#a b", "-", "#", "%s",
           "\\a", '\\"', "\\}", "::a", ":", ":a:b", ":1", ":é", ":a#", ":null", '"\\u0000"', '"\\/"',
           '"\\q"', '"\\ud83d"', '"a\tb"', '"a\x7fb"', '"a\u2028b"', '"a\nb"', "#_ 1 2", "#_1",
           "; c\n3", '#inst "2024"', "#x.Tuple{:key 1, :value 2}", "#<a} {:f b>", "#1", "1 2", "",
           "[1", "2]", "(1]", "(1}", "{1 2)", "#(1)", "[1][2]", "[1, 2]", "[ 1]", "{1}", "#{1, 2}",
           "{:a 1 :b 2}", "{:a 1,:b 2}", '{:a 1, "a" 2}', '{1 1, "1" 2}', '#{:a "a"}',
           "#{1 true 1.0}", "[" * 199 + "]" * 199, "(" * 200 + ")" * 200, "[" * 2000 + "]" * 2000,
           '\n"\n{:process 0, :type :ok, :f :read}\n"']  # fmt: skip
OTHER_KEYS = [":error", ":node", ":key", ":independent", ":term", ":a/b"]
ODD_KEYS = [":ext", ":edn", ":f", ":value", '"value"', "3"]


class Texts:
    """Random histories, in which each part is unusual with the probability ``odd``."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.odd = self.rng.choice([0, 0.003, 0.02])

    def pick(self, usual, unusual):
        return self.rng.choice(unusual if self.rng.random() < self.odd else usual)

    def value(self, depth=0):
        brackets = self.rng.choice(["[]", "[]", "()", "{}", "#{}", *[""] * (2 + 4 * depth)])
        if not brackets:
            return (
                self.pick(USUAL, UNUSUAL)
                if self.rng.random() < 0.7
                else self.pick("5", UNUSUAL)
            )
        items = [self.value(depth + 1) for _ in range(self.rng.randrange(4))]
        if "{" in brackets and self.rng.random() >= 10 * self.odd:
            items = self.rng.sample(
                self.rng.choice([USUAL[:5], USUAL[8:12], USUAL]), len(items)
            )
        if brackets == "{}":
            return "{" + ", ".join(f"{key} {self.value(depth + 1)}" for key in items) + "}"
        return brackets[:-1] + " ".join(items) + brackets[-1]

    def field(self, key, index):
        usual = {
            ":index": [str(index)] * 5 + ["3", "-1"],
            ":time": [str(index), "-1"],
            ":process": ["0", "12"],
            ":type": [":invoke", ":ok", ":fail", ":info"],
            ":f": [":read", ":cas", ":txn"],
            ":independent": ["true"],
            ":error": [":timeout", '[:timeout "a: b"]', '["timeout" "a"]', self.value()],
            ":value": [self.value(), f"[{self.value(1)} {self.value(1)}]", "[[:r 1 nil]]"],
        }.get(key) or [self.value()]
        return f"{key} {self.pick(usual, [*UNUSUAL, *[':nemesis'] * 50])}"

    def layout(self):
        keys = [":process", ":type", ":f"]
        keys += [key for key in (":index", ":time", ":value") if self.rng.random() < 0.85]
        keys += self.rng.sample(OTHER_KEYS, self.rng.choice([0, 0, 1, 2]))
        return sorted(keys, key=lambda key: (ord(key[-1]) * len(key)) % 7)

    def history(self):
        layouts, entries = [self.layout(), self.layout()], []
        tag = self.rng.choice(["", "", "#jepsen.history.Op", "#my/tag "])
        between = self.rng.choice(["\n", "\n", "\n ", ",\n", " ", "\n\n; c\n"])
        for index in range(12):
            keys = [self.pick([key], ODD_KEYS) for key in self.rng.choice(layouts)]
            comma = self.pick([", "], [" ", ",\n", ",,"])
            text = tag + "{" + comma.join(self.field(key, index) for key in keys) + "}"
            if self.rng.random() < self.odd:
                cut = self.rng.randrange(len(text))
                text = text[:cut] + text[cut + 1 :]
            before = self.pick(
                [""], ["#_", "#_\n", "; ", "#t\n", '"\n', "[\n", "]\n", "\r", "\\"]
            )
            entries.append(before + text + between)
        return self.rng.choice(["%s", "%s", "[%s]", "(\n%s)\n"]) % "".join(entries)


def general(text):
    """Yield the op, line and index of each entry, using only the general parser."""
    reader, names = Reader.of(text), ProcessNames()
    token = reader.significant()
    closer = {("open", "["): ("close", "]"), ("open", "("): ("close", ")")}.get(token)
    opening_line, position = reader.line, 0
    if closer:
        token = reader.significant()
    while token not in (None, closer):
        line, value = reader.line, reader.value(token)
        op = op_of_value(
            value, position, line, lambda name: names.number(name) if name else NO_PROCESS
        )
        yield op, line, original_index(value)
        token, position = reader.significant(), position + 1
    if closer and token is None:
        raise EdnError(opening_line, "the opening bracket of the history is never closed")
    if closer and reader.significant():
        raise EdnError(reader.line, "unexpected text after the history's closing bracket")


def in_blocks(text, paths, *, keep_text):
    for block in read_blocks(
        io.StringIO(text, newline=""), ProcessNames(), keep_text=keep_text
    ):
        paths.update("fast" if text else "general" for text in block.texts)
        assert exactly(block.packed(keep_text=keep_text)()) == exactly(block.ops)
        yield from zip(block.ops, block.lines, block.indexes, strict=True)


def exactly(value):
    """Describe a value, including the types and orders that equality ignores."""
    if hasattr(value, "__struct_fields__"):
        return [exactly(getattr(value, name)) for name in value.__struct_fields__]
    if isinstance(value, dict):
        return type(value), exactly([*value.items()]), getattr(value, "original_keys", None)
    return (
        (type(value), [*map(exactly, value)])
        if isinstance(value, list | tuple)
        else repr(value)
    )


def outcome(entries, change=lambda op: op):
    result = []
    try:
        for op, line, index in entries:
            result.append((exactly(change(op)), line, index))
    except EdnError as error:
        result.append(str(error))
    return result


@pytest.mark.parametrize("seeds", [50, pytest.param(1000, marks=pytest.mark.deep)])
def test_the_events_lines_and_errors_are_those_of_the_general_parser(seeds, monkeypatch):
    paths, errors = Counter(), 0
    for seed in range(seeds):
        monkeypatch.setattr(edn_blocks, "_CHARACTERS", [7, 300, 10_000][seed % 3])
        monkeypatch.setattr(edn_blocks, "_LONG_LINE", [1, 1000][seed % 2])
        text = Texts(seed).history()
        expected = outcome(general(text))
        assert outcome(in_blocks(text, paths, keep_text=True)) == expected, seed
        lean = outcome(in_blocks(text, paths, keep_text=False), unmarked)
        assert lean == outcome(general(text), unmarked), seed
        errors += isinstance(expected[-1], str)
    assert paths["fast"] > paths["general"] > seeds
    assert seeds / 10 < errors < seeds / 2


@pytest.mark.parametrize("key", [":value", ":error", ":term"])
@pytest.mark.parametrize("around", ["%s", "[%s]", "#{%s}", "{%s 1}"])
def test_each_unusual_value_among_usual_ones(key, around):
    usual = f"{{:index 1, :type :ok, :process 0, :f :read, {key} %s}}\n"
    for value in UNUSUAL:
        text = "".join(usual % each for each in ("0", "1", around % value, "[2]"))
        assert outcome(in_blocks(text, Counter(), keep_text=True)) == outcome(general(text)), (
            value
        )


def test_brackets_in_different_lines_do_not_match():
    usual = "{:type :ok, :process 0, :f :read, :value %s}\n"
    text = "".join(usual % each for each in ("0", "1 2 3", "[4", "5]"))
    assert (
        outcome(in_blocks(text, Counter(), keep_text=False))[1:] == outcome(general(text))[1:]
    )


JEPSEN = """\
{:type :invoke, :f :read, :process 6, :time 10, :index 0}
#jepsen.history.Op{:index 1, :time 11, :type :ok, :process 6, :f :read, :value {0 8, 1 -2}}
{:type :fail, :f :transfer, :value {:from 1, :to 2}, :process 6, :time 12, :error [:a "b: {c}"]}
{:type :ok, :f :read, :value [3 #{2 1}], :process 6, :time 13, :op-index 4}
{:type :info, :f :start, :value [:isolated {"n1" #{"n2"}}], :process :nemesis, :time 14}
{:type :info, :f :read, :process 6, :exception {:via [{:type a.B$1, :at [<init> "B" 1]}]}}
{:index 6, :type :ok, :process 0, :f :read, :value ["x" (1 2)], :independent true, :node "n1"}
"""


@pytest.mark.parametrize("between", ["\n", "\n\n; comment\n ", " "])
def test_only_unusual_entries_take_the_general_parser(between):
    paths = Counter()
    text = "[" + JEPSEN.replace("\n", between) * 100 + "]"
    list(in_blocks(text, paths, keep_text=False))
    assert 100 <= paths["general"] <= 103  # the nemesis, and the first and last lines


@pytest.mark.parametrize(
    "value", ["[1 2]", "(1 2)", "#{1 2}", "[nil 2]", "[1 2 3]", "#{1 2 3}"]
)
@pytest.mark.parametrize("f", ["write", "cas"])
def test_the_original_text_does_not_affect_the_keys(tmp_path, f, value):
    path = tmp_path / "h.edn"
    path.write_text(
        "{:type :invoke, :process 0, :f :read, :value [1 nil]}\n"
        f"{{:type :invoke, :process 1, :f :{f}, :value {value}}}\n"
        "{:type :invoke, :process 2, :f :sync}\n"
    )

    def events(keep_text):
        try:
            history = formats.read(path, keep_text=keep_text).history
        except MalformedFile as error:
            return str(error)
        assert history[2].ext == {"edn": "{:type :invoke, :process 2, :f :sync}"}
        return [*map(unmarked, history)]

    assert events(keep_text=False) == events(keep_text=True)


APPENDS = """\
{:index 5, :time 0, :type :invoke, :process 0, :f :txn, :value [[:append :x 1] [:r :y nil]]}
{:index 6, :time 1, :type :invoke, :process 1, :f :txn, :value [[:r :x nil]]}
{:index 7, :time 2, :type :info, :process :nemesis, :f :kill, :value #{"n1"}}
{:index 8, :time 3, :type :info, :process 0, :f :txn, :value [[:append :x 1] [:r :y nil]], :error :eof}
{:index 9, :time 4, :type :ok, :process 1, :f :txn, :value [[:r :x [1]]]}
{:index 10, :time 5, :type :invoke, :process 1, :f :txn, :value [[:r :x nil]]}
{:index 11, :time 6, :type :ok, :process 1, :f :txn, :value [[:r :x [1]]], :ts 4}
"""


@pytest.mark.parametrize("keep_text", [False, True])
def test_list_append_files_are_read_into_columns(tmp_path, keep_text):
    path = tmp_path / "h.edn"
    path.write_text(APPENDS)
    table = formats.read(path, model="list-append", keep_text=keep_text)
    general_result = formats.read(path, keep_text=keep_text)
    assert isinstance(table.history, AppendTable)
    assert list(table.history) == list(general_result.history)
    assert table.options == general_result.options
    assert table.history.with_extra_fields()[-1].ext["ts"] == 4
    assert table.history.elements.tolist() == [1, 1]


@pytest.mark.parametrize(
    ("old", "new"),
    [(":index 9", ":index 1"), ("[1]]]}", "[1]]], :error :odd}"), ("[1]]]}", '["a"]]]}'),
     (":txn, :value [[:r :x nil]]", ":read, :value [[:r :x nil]]"), ("]]]}", "]]}")],
)  # fmt: skip
def test_other_list_append_files_take_the_general_reader(tmp_path, old, new):
    path = tmp_path / "h.edn"
    path.write_text(APPENDS.replace(old, new))
    assert read_appends(path, "edn") is None
