"""Parsing drill files: each error is reported with its line number before anything starts."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.campaigns.drill.form import MalformedDrill
from splitbrain.campaigns.drill.matrix import Catalogs, Drill, read_drill
from splitbrain.campaigns.drill.plan import make_plan
from splitbrain.contracts.documents import line_index

Write = Callable[[str], Path]
CATALOGS = Catalogs()


def read(path: Path) -> Drill:
    return read_drill(path, CATALOGS)


def parse_error(path: Path) -> MalformedDrill:
    with pytest.raises(MalformedDrill) as caught:
        read(path)
    return caught.value


HEAD = '[[scenario]]\nname = "a"\nworkload = "register"\non = "sim"\n'
"""The first four lines of a file. The text that a test appends starts at line 5."""


@pytest.mark.parametrize(
    ("added", "message"),
    [
        ("seds = [1]", "5: scenario 'a': unknown key 'seds'; did you mean seeds?"),
        ("\n# x\nrate = -1", "7: scenario 'a': rate: invalid value -1: expected a number >= 0"),
        ("rate = inf", "5: scenario 'a': rate: invalid value inf: expected a number <= "),
        ("rate = true",
         "5: scenario 'a': rate: invalid value True: expected a number, got true or false"),
        ("time-limit = 0", "5: scenario 'a': time-limit: invalid value 0: expected a number > 0"),
        ("nodes = 0", "5: scenario 'a': nodes: invalid value 0: expected an integer >= 1"),
        ("nodes = 2.5", "5: scenario 'a': nodes: invalid value 2.5: expected an integer"),
        ("seeds = []", "5: scenario 'a': seeds: invalid value []: expected a list of length >= 1"),
        ("seeds = [3, 4, 3]", "5: scenario 'a': seeds: 3 is listed twice"),
        ('seeds = "9..3"', "5: scenario 'a': seeds: invalid value '9..3': expected at most 100000"),
        ('seeds = "1-20"', 'invalid value \'1-20\': expected at most 100000 seeds, written as "1..20"'),
        ('seeds = "1..999999999"', "expected at most 100000 seeds"),
        ("seeds = { from = 1 }", "{ from = 1, to = 20 }"),
        ("seeds = [-1]", "seeds: invalid value [-1]: expected an integer >= 0"),
        ("nemesis = []", "nemesis: invalid value []: expected a list of length >= 1"),
        ('nemesis = "kill,none"', "'none' cannot be combined with other faults"),
        ('nemesis = ["kill", "kill"]', "('kill',) is listed twice"),
        ('nemesis = "partitio"', "5: scenario 'a': unknown fault 'partitio'; did you mean"),
        ('nemesis = ["kill",\n "partitio"]', "5: scenario 'a': unknown fault 'partitio'"),
        ('bugs = ["ack-on-apend"]', "5: scenario 'a': unknown bug 'ack-on-apend'; did you mean"),
        ('topology = "2dc"', "5: scenario 'a': unknown topology '2dc'; did you mean 3dc"),
        ('system = "minitikw"', "5: scenario 'a': unknown system 'minitikw'; did you mean"),
        ('faults = "vote-not"',
         "5: scenario 'a': invalid value 'vote-not' for faults: there is no such"),
        ('concurrency = "2x"', "5: scenario 'a': invalid value '2x' for concurrency: expected an"),
        ("concurrency = 0", "5: scenario 'a': invalid value '0' for concurrency: expected an"),
        ("options = { keys = 0 }",
         "5: scenario 'a': invalid value 0 for option keys: expected an integer from 1"),
        ("[scenario.options]\nscale = 1\nkys = 3", "7: scenario 'a': unknown option 'kys'"),
        ("[scenario.options]\nscale = 1\nattempts = 0",
         "7: scenario 'a': invalid value 0 for option"),
        ("options = 3", "options: invalid value 3: expected a table, got an integer"),
        ("options = { keys = [1] }", "or a string, got a list"),
        ('expect = "ok"',
         '5: scenario \'a\': expect: invalid value \'ok\': expected valid, invalid or unknown'),
        ("found = 1", '5: scenario \'a\': found requires expect = "invalid", but this scenario'),
        ('expect = "invalid"\nfound = 2', "6: scenario 'a': found = 2 requires that many seeds"),
        ('expect = "invalid"\naccept = {}', '6: scenario \'a\': accept requires expect = "valid"'),
        ("accept = { losst = 0 }", "5: scenario 'a': accept: unknown key 'losst'; did you mean lost?"),
        ("accept = { availability = 2 }", "expected a number <= 1.0 - at `$.availability`"),
        ("accept = 1", "accept: invalid value 1: expected a table"),
        ('load = ["no.py"]', "5: scenario 'a': "),
        ("nodes = ", "5: invalid TOML: "),
        ("nodes = 1\nnodes = 2", "6: invalid TOML: "),
        ('[[scenario]]\nname = "b"', "5: scenario 'b': the key 'workload' is missing"),
        ("[[scenario]]\nworkload = 3", "5: scenario 2: the key 'name' is missing"),
        ('[[scenario]]\nname = "b"\nworkload = ""',
         "7: scenario 'b': workload: invalid value '': expected a string"),
        ("[[scenarios]]\nx = 1", "5: unknown key 'scenarios'; did you mean scenario?"),
        ("[defaults]\nname = 'x'", "6: unknown key 'name'; did you mean "),
        ("[defaults]\ntime-limit = 'x'", "6: time-limit: invalid value 'x': expected a number"),
    ],
)  # fmt: skip
def test_each_error_is_reported_with_its_line(added: str, message: str, write: Write) -> None:
    error = parse_error(write(HEAD + added + "\n"))
    assert any(message in line for line in error.lines), error.lines
    assert all(line.startswith(str(write(HEAD + added))) for line in error.lines)
    assert error.exit_code == 2


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "some.toml:1: the file contains no [[scenario]]"),
        (
            "[scenario]\nname = 'a'",
            "some.toml:1: each scenario must start with a [[scenario]] header",
        ),
        ("nam = 'x'\n" + HEAD, "some.toml:1: unknown key 'nam'; did you mean name?"),
        ("\nname = '../x'\n" + HEAD, "some.toml:2: invalid name '../x': use only letters"),
        ("defaults = 3\n" + HEAD, "some.toml:1: defaults must be a table"),
        (HEAD + HEAD, "some.toml:5: scenario 'a': this name is already used on line 1"),
        (
            HEAD.replace('"sim"', '["sim", "local"]') + HEAD.replace('"a"', '"a/sim"'),
            "5: scenario 'a/sim': the name 'a/sim' is also used by the scenario on line 1",
        ),
    ],
)
def test_errors_in_the_structure_of_the_file(text: str, message: str, write: Write) -> None:
    assert message in str(parse_error(write(text)))


def test_all_errors_are_reported_together_and_nothing_starts(
    write: Write, invoke: Callable[..., Any], tmp_path: Path
) -> None:
    path = write(HEAD + "seds = 1\nrate = -1\n" + HEAD.replace('"a"', '"b"') + 'bugs = ["x"]\n')
    result = invoke("drill", path, "--json")
    lines = result.stderr.splitlines()
    assert result.exit_code == 2
    assert [line.split(":")[2] for line in lines] == ["5", "6", "11"]
    assert all(line.startswith(f"splitbrain: {path}:") for line in lines)
    row = json.loads(result.stdout)
    assert row["verdict"] == "error"
    assert [problem["line"] for problem in row["problems"]] == [5, 6, 11]
    assert not (tmp_path / "store").exists()


def test_unsupported_scenario_has_its_own_exit_code(write: Write) -> None:
    impossible = HEAD.replace('"sim"', '"local"') + 'nemesis = "loss"\n'
    error = parse_error(write(impossible))
    assert error.exit_code == 4
    assert ":5: scenario 'a': fault 'loss' is not supported on local" in str(error)
    error = parse_error(
        write(impossible + "seds = 1\n[[scenario]]\nname = 'b'\nworkload = 'x'\n")
    )
    assert error.exit_code == 2


@pytest.mark.parametrize("options", ["--shard 5/4", "--deadline soon", "--keep-size big",
    "--archive x.rar", "--archive no/x.zip", "--seeds no/seeds.toml", "--unknown maybe",
    "--keep-runs 0", "--shard 0/2"])  # fmt: skip
def test_invalid_options_are_rejected(
    options: str, write: Write, invoke: Callable[..., Any], one_line: Callable[..., str]
) -> None:
    result = invoke("drill", write(HEAD), "--dry-run", *options.split())
    assert result.exit_code == 2
    assert one_line(result)


def test_missing_or_undecodable_file_is_rejected(
    invoke: Callable[..., Any], one_line: Callable[..., str], write: Write
) -> None:
    result = invoke("drill", "nowhere.toml")
    assert result.exit_code == 2
    assert one_line(result).startswith("nowhere.toml: no such file. ")
    path = write("")
    path.write_bytes(b"\xff")
    result = invoke("drill", path)
    assert result.exit_code == 2
    assert "invalid UTF-8" in one_line(result)


@pytest.mark.parametrize("name", ["smoke", "nightly"])
def test_bundled_drills_can_be_planned(name: str) -> None:
    drill = read(Path(__file__).parents[3] / "drills" / f"{name}.toml")
    minutes = make_plan(drill).seconds / 60
    assert {scenario.expect for scenario in drill.scenarios} == {"valid", "invalid"}
    assert {scenario.spec.substrate for scenario in drill.scenarios} == {"sim", "local"}
    assert minutes < {"smoke": 5, "nightly": 90}[name]


def test_lists_expand_to_scenarios_named_after_their_elements(write: Write) -> None:
    drill = read(
        write(
            """
            [defaults]
            time-limit = 7
            options = { keys = 3, read-share = 0.5 }
            accept = { lost = 0 }
            [[scenario]]
            name = "r"
            workload = ["register", "cas-register"]
            on = ["sim", "local"]
            nemesis = ["partition, kill", "none", ["pause"]]
            seeds = { from = 5, count = 3 }
            options = { keys = 4 }
            accept = { availability = 0.5 }
            [[scenario]]
            name = "one"
            workload = "register"
            on = "sim"
            bugs = ["ack-on-append"]
            nemesis = "all"
            expect = "invalid"
            """
        )
    )
    names = [scenario.name for scenario in drill.scenarios]
    assert len(names) == 2 * 2 * 3 + 1
    assert names[0] == "r/register/sim/partition+kill"
    assert names[-2:] == ["r/cas-register/local/pause", "one"]
    first, last = drill.scenarios[0], drill.scenarios[-1]
    assert first.spec.nemesis == ("partition", "kill")
    assert first.seeds == (5, 6, 7)
    assert first.spec.options == {"keys": 4, "read-share": 0.5, "check": "replicas"}
    assert (first.accept.lost, first.accept.availability) == (0, 0.5)
    assert first.spec.time_limit_s == 7
    assert last.accept.lost is None, "the default accept is dropped if expect is invalid"
    assert len(last.spec.nemesis) > 3, "all expands to every supported fault"
    assert drill.name == "some"


def test_paths_are_relative_to_the_file(
    write: Write, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "here.jsonl").write_text('{"time_ns":1000000000,"f":"start-kill","id":"k"}\n')
    (tmp_path / "own.py").write_text("OPTIONS = {'my-option': 'x'}\n")
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    text = HEAD + 'faults = "here.jsonl"\nload = "own.py"\noptions = { my-option = 3 }\n'
    (only,) = read(write(text)).scenarios
    assert only.spec.schedule[0].f == "start-kill"
    assert only.spec.load == ("../own.py",)
    assert only.faults == ("schedule here",)
    (shipped,) = read(write(HEAD + 'faults = "vote-not-durable"\nnodes = 3\n')).scenarios
    assert shipped.spec.schedule


VALUES = [
    "1", '"a # b"', "'[[scenario]]'", "[1, 2]", "[\n  1, # [\n  2,\n]", "{ a = 1, b = [2] }",
    '"""\n[[scenario]]\nx = 1\n"""', "'''\n[x]\n\n'''", '"\\""', '"""a"b""c"""""',
    "1979-05-27T07:32:00Z",
    '[["a", "]"],\n\n["b"]]', "-1.5e3",
]  # fmt: skip


@settings(max_examples=150, deadline=None)
@given(st.data())
def test_every_key_is_found_at_its_line(data: st.DataObject) -> None:
    """Build tricky documents line by line, so that the line of each key is known."""
    lines: list[str] = []
    expected: dict[tuple[str | int, ...], int] = {}
    table: tuple[str | int, ...] = ()
    counts: dict[str, int] = {}
    for number in range(data.draw(st.integers(1, 12))):
        kind = data.draw(
            st.sampled_from(["key", "key", "key", "array", "table", "sub", "noise"])
        )
        if kind == "noise":
            lines += data.draw(st.sampled_from([[""], ["# [[scenario]]"], ["", "   "]]))
        elif kind == "key":
            word = data.draw(st.sampled_from([f"k{number}", f"'k {number}'", f'"k.{number}"']))
            expected[(*table, word.strip("'\""))] = len(lines) + 1
            value = data.draw(st.sampled_from(VALUES))
            comment = data.draw(st.sampled_from(["", "  # x = 1"]))
            lines += f"{word} = {value}{comment}".split("\n")
        elif kind == "sub" and len(table) == 2:
            table = (*table, f"t{number}")
            expected[table] = len(lines) + 1
            lines.append(f" [ {table[0]} . t{number} ]")
        else:
            name = data.draw(st.sampled_from(["s", "t"])) if kind == "array" else f"x{number}"
            if kind == "array":
                counts[name] = counts.get(name, -1) + 1
                table = (name, counts[name])
            else:
                table = (name,)
            expected[table] = len(lines) + 1
            lines.append(f"[[{name}]]  # y" if kind == "array" else f"[{name}]")
    text = "\n".join(lines)
    tomllib.loads(text)
    lines_by_key = line_index(text)
    assert {path: lines_by_key.get(path) for path in expected} == expected


def test_name_may_have_any_space_or_emoji_but_no_control_character(tmp_path: Path) -> None:
    path = tmp_path / "drill.toml"
    for name in ("10\u00a0s", "\U0001f469\u200d\U0001f4bb", "a\u3000b\u00adc"):
        path.write_text(HEAD.replace('"a"', f'"{name}"'), encoding="utf-8")
        assert read(path).scenarios[0].name == name
    for name in ("a\nb", "a\u2028b", "a\u202eb", "a\uffff"):
        path.write_text(HEAD.replace('"a"', json.dumps(name)))
        assert "invalid name" in str(parse_error(path))
