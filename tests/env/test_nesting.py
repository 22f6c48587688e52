"""Every JSON and TOML reader rejects deeply nested values with exit code 2."""

from __future__ import annotations

import json
import shlex
import shutil
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from splitbrain import decode_value
from splitbrain.cli import main
from splitbrain.env.nesting import DEPTH_MAX, NestedTooDeeply, check_json_depth, parse_toml
from splitbrain.errors import MalformedFile, Undecodable

DEPTHS = (300, 100_000)
"""The parsers can handle the first depth, but later processing might not."""
RUN = "run register --on sim --nodes 3 --time-limit 0.3 --seed 1"
HISTORY = """\
{"process":0,"type":"invoke","f":"read","key":1}
{"process":0,"type":"ok","f":"read","key":1}
"""
DRILL = '[[scenario]]\nname = "a"\nworkload = "register"\non = "sim"\ntime-limit = 1\n'


def nested(depth: int) -> str:
    return "[" * depth + "]" * depth


def assert_rejected(command: str, source: str) -> None:
    result = CliRunner().invoke(main, shlex.split(command))
    assert result.exit_code == 2, result.output[:500]
    assert "nested too deeply" in result.output
    assert source in result.output
    assert len(result.output) < 1000


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def depth_of(value: Any) -> int:
    if not isinstance(value, dict | list):
        return 0
    items = value.values() if isinstance(value, dict) else value
    return 1 + max(map(depth_of, items), default=0)


TEXTS = st.text('[]{}"\\a', max_size=6)


@given(st.recursive(TEXTS, lambda inner: st.lists(inner) | st.dictionaries(TEXTS, inner)))
def test_json_text_depth_equals_the_depth_of_its_value(value: Any) -> None:
    depth = depth_of(value) + 1
    check_json_depth(json.dumps([value]), depth)
    with pytest.raises(NestedTooDeeply):
        check_json_depth(json.dumps([value]), depth - 1)


def test_punctuation_in_toml_strings_comments_and_numbers_is_not_nesting() -> None:
    marks = "[{." * 300
    text = (
        f'a = "\\"{marks}"  # {marks}\nb = \'{marks}\\\'\nc = """\n\\"""{marks}\n""""\n'
        f"d = '''\n{marks}'''\ne = [{'1.5, ' * 300}]\nf = {nested(DEPTH_MAX - 1)}\n"
    )
    assert parse_toml(text, "x") == tomllib.loads(text)
    with pytest.raises(MalformedFile, match="x: a value is nested"):
        parse_toml(f"{text}g = {nested(500)}", "x")
    with pytest.raises(MalformedFile, match="too many digits"):
        parse_toml(f"a = {'1' * 5000}", "x")


@pytest.mark.parametrize("part", ["a", " 'a.b' ", r'"\""'])
def test_a_very_long_dotted_key_never_reaches_the_parser(part: str, monkeypatch) -> None:
    monkeypatch.delattr(tomllib, "loads")  # it would need tens of gigabytes
    with pytest.raises(MalformedFile, match="nested too deeply"):
        parse_toml(f"{'.'.join([part] * 100_000)} = 1", "x")


@pytest.mark.parametrize(
    "command",
    [
        "drill deep.toml",
        "drill fine.toml --seeds deep.toml",
        "experiment deep.toml",
        "up --spec deep.toml --dry-run",
    ],
)
def test_deeply_nested_toml_files_are_rejected(command: str) -> None:
    Path("fine.toml").write_text(DRILL)
    key = ".".join("a" * 150)
    for text in (
        f"name = {nested(100_000)}",
        f"name = {'{a = ' * 300}1{'}' * 300}",
        f"{'.'.join('a' * 5000)} = 1",
        f"{'.'.join('a' * 300)} = 1",
        f"[{' . '.join([repr('a')] * 5000)}]",
        f"name = {f'{{{key} = ' * 20}1{'}' * 20}",
    ):
        Path("deep.toml").write_text(text)
        assert_rejected(command, "deep.toml")


@pytest.mark.parametrize("depth", DEPTHS)
@pytest.mark.parametrize(
    ("command", "file", "content"),
    [
        (f"{RUN} --faults", "f.jsonl", '{"time_ns":1,"f":"start-kill","value":{"a":DEEP}}'),
        (f"{RUN} --operations", "o.jsonl", '{"time_ns":1,"f":"write","key":1,"value":DEEP}'),
        ("hunt --minutes 0.01 --directory .", "hunt.json", '{"format":1,"other":DEEP}'),
        ("up --dir .", "up.json", '{"other":DEEP}'),
    ],
)
def test_deeply_nested_json_files_are_rejected(
    command: str, file: str, content: str, depth: int
) -> None:
    Path(file).write_text(content.replace("DEEP", nested(depth)) + "\n")
    assert_rejected(command if command.endswith(".") else f"{command} {file}", file)


@pytest.mark.parametrize("depth", DEPTHS)
@pytest.mark.parametrize(
    "command",
    ["check h.jsonl --model register --initial", "export h.jsonl --format edn --key"],
)
def test_deeply_nested_option_values_are_rejected(command: str, depth: int) -> None:
    Path("h.jsonl").write_text(HISTORY)
    assert_rejected(f"{command} {nested(depth)}", command.split()[-1])


@pytest.fixture(scope="module")
def run_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    store = tmp_path_factory.mktemp("store")
    CliRunner().invoke(main, [*RUN.split(), "--results-dir", str(store)])
    return (store / "latest").resolve()


@pytest.mark.parametrize("file", ["spec.json", "result.json", "events.jsonl", "faults.jsonl"])
def test_deeply_nested_files_in_a_run_directory_are_rejected(
    run_directory: Path, file: str
) -> None:
    shutil.copytree(run_directory, "run")
    commands = ["check run", "report run", "compare run run", "replay run", "shrink run"]
    if file == "spec.json":
        commands += [f"{RUN} --{option} run/spec.json" for option in ("faults", "operations")]
    for depth in DEPTHS:
        Path("run", file).write_text(f'{{"other":{nested(depth)}}}\n')
        for command in commands:
            assert_rejected(command, file)


def test_a_stored_value_that_is_nested_too_deeply_is_undecodable() -> None:
    with pytest.raises(Undecodable):
        decode_value(nested(100_000).encode(), "key")


PROGRAM = """
import json, sys
deep = "[" * int(sys.argv[1]) + "]" * int(sys.argv[1])
for line in sys.stdin:
    request = json.loads(line)
    kind = request["body"]["type"]
    body = {"type": kind + "_ok", "in_reply_to": request["body"]["msg_id"]}
    if kind != "init":
        body["value"] = "DEEP"
    reply = {"src": request["dest"], "dest": request["src"], "body": body}
    print(json.dumps(reply).replace('"DEEP"', deep), flush=True)
"""


@pytest.mark.processes
@pytest.mark.parametrize("depth", DEPTHS)
@pytest.mark.parametrize(
    "options",
    ["--endpoints unused --client-program ", "--system maelstrom --nodes 1 --option program="],
)
def test_deeply_nested_program_replies_are_rejected(options: str, depth: int) -> None:
    assert_rejected(run_with_program(options, depth), "")


def run_with_program(options: str, depth: int) -> str:
    path = Path("program.py").resolve()
    path.write_text(PROGRAM)
    program = shlex.quote(shlex.join([sys.executable, str(path), str(depth)]))
    return f"run register --time-limit 1 --concurrency 1 {options}{program}"


@pytest.mark.processes
def test_a_reply_at_the_depth_limit_can_be_checked_stored_and_reread() -> None:
    run = run_with_program("--endpoints unused --client-program ", DEPTH_MAX - 2)
    for command, code in ((run, 1), ("check store/latest", 1), ("report store/latest", 0)):
        result = CliRunner().invoke(main, shlex.split(command))
        assert result.exit_code == code, result.output
        assert "Recursion" not in result.output
