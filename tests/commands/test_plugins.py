"""Plugins that return invalid values cause exit code 4 and one message that lists every problem.

The partial history stays on disk and can be checked.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

from splitbrain.results.runs import read_run

Invoke = Callable[..., Result]

BASE = """
import msgspec
import splitbrain
from splitbrain.contracts.fault import Proof
from splitbrain.contracts.generator import PENDING, Emit
from splitbrain.history.op import Op
from splitbrain.workloads.clients import KvClient
from splitbrain.workloads.register import register


def mine(**parts):
    return lambda spec: msgspec.structs.replace(register(spec), **parts)

"""

CLIENT = """
class Rotten(KvClient):
    count = 0
    async def invoke(self, op):
        done = await super().invoke(op)
        Rotten.count += 1
        if Rotten.count < 30:
            return done
        return msgspec.structs.replace(done, process=99, type="maybe", error=7, value=self)
    async def open(self, node):
        return Rotten(self._opener, await self._opener(node))

WORKLOADS = {"mine": mine(client=Rotten)}
"""

GENERATOR = """
class Rotten:
    def __init__(self, count):
        self.count = count
    def op(self, test, ctx):
        process = ctx.some_free_process()
        if process is None:
            return PENDING
        if self.count < 30:
            op = Op(process=process, type="invoke", f="read", key=1, time_ns=ctx.time_ns)
            return Emit(op, Rotten(self.count + 1))
        return Emit(Op(process=99, type="ok", f=3, value=self), "nothing")
    def update(self, test, ctx, event):
        return self

WORKLOADS = {"mine": mine(generator=Rotten(0))}
"""


INJECTOR = """
class Rotten(splitbrain.FaultInjector):
    name = "rot"
    async def start(self, injection):
        injection.targets, injection.parameters = "n1", []
        return [Proof(target="n1", effective="yes"), 7]

NEMESES = {"rotten": Rotten}
"""


OWN = """
async def nothing(context, node):
    pass
async def Rotten(context, node):
    return "yes"

NEMESES = {"rotten": splitbrain.fault("rot", nothing, nothing, Rotten)}
"""


@pytest.mark.parametrize(
    ("text", "messages", "recorded"),
    [
        pytest.param(
            CLIENT,
            ("client Rotten (", "process must remain ", ", but is 99",
             "type must be ok or fail or info, not 'maybe'",
             "error must be a string or None, not 7", "value cannot be written as JSON",
             "invocation was Op(", "completion was Op("),
            29,
            id="client",
        ),
        pytest.param(
            GENERATOR,
            ("generator Rotten (", "invalid operation Op(", "process must be 9, not 99",
             "type must be invoke, not 'ok'", "f must be a string, not 3",
             "time_ns must be at least 0", "value cannot be written as JSON",
             "the second argument of Emit must be a generator, not 'nothing'"),
            10,
            id="generator",
        ),
        pytest.param(
            INJECTOR,
            ("fault Rotten (", "in start: targets must be a list of names, not 'n1'",
             "parameters must be a mapping, not []", "Expected `bool | null`, got `str`",
             "proof 7: ", "the injection's id is rot-1"),
            30,
            id="injector-start",
        ),
        pytest.param(
            OWN,
            ("fault 'rot' violated its contract: probe=Rotten (", "returned 'yes' for n"),
            30,
            id="fault",
        ),
    ],
)  # fmt: skip
def test_contract_violation_names_the_plugin_and_keeps_the_history(
    text: str, messages: tuple[str, ...], recorded: int, invoke: Invoke, tmp_path: Path
) -> None:
    text = BASE + text
    (tmp_path / "mine.py").write_text(text)
    workload_arguments = (
        ["mine"] if "WORKLOADS" in text else ["register", "--nemesis", "rotten"]
    )
    args = ["--load", "mine.py", "--time-limit", "3", "--nemesis-interval", "1", "--seed", "1"]
    result = invoke("run", *workload_arguments, "--on", "sim", *args)
    assert result.exit_code == 4, result.output
    message, history_note = result.stderr.splitlines()
    for part in ("splitbrain: ", *messages, f"mine.py:{line_of_rotten(text)})"):
        assert part in message, message
    directory = tmp_path / history_note.removeprefix("    the partial history was saved in ")
    history = read_run(directory).history
    assert sum(op.type == "ok" for op in history) >= recorded
    assert history[-1].f == "phase"
    assert history[-1].value["error"].split(" (")[0] in f"HarnessError: {message[12:]}"
    check_result = invoke("check", directory / "history.jsonl", "--model", "register")
    assert check_result.exit_code == (0 if recorded else 3), check_result.output
    check_result = invoke("check", directory, "--load", "mine.py")
    assert check_result.exit_code == 3, check_result.output


def line_of_rotten(text: str) -> int:
    """Return the line on which the definition of Rotten begins."""
    lines = text.splitlines()
    return next(
        n for n, line in enumerate(lines, 1) if re.search(r"(class|def) Rotten\b", line)
    )


ROT = """import splitbrain
async def inject(context, node): await context.nme(node)
async def other(context, node): return False
NEMESES = {'rot': splitbrain.fault('rot', inject, other, other)}
"""


@pytest.mark.parametrize(
    ("text", "args", "code", "message"),
    [
        ("x = 1\ny = nme", "mine", 2, "mine.py:2: NameError: name 'nme' is not defined"),
        (
            ROT,
            "register --nemesis rot",
            4,
            "mine.py:2: AttributeError: 'RunContext' object has no attribute 'nme'; all 2 calls",
        ),
        (
            ROT.replace("return False", "return context.nme"),
            "register --nemesis rot",
            4,
            "mine.py:3: AttributeError: 'RunContext' object has no attribute 'nme'; all 2 calls",
        ),
    ],
)
def test_typo_in_a_plugin_with_a_relative_path_is_reported_with_its_line(
    text: str, args: str, code: int, message: str, invoke: Invoke, tmp_path: Path
) -> None:
    (tmp_path / "own").mkdir()
    (tmp_path / "own" / "mine.py").write_text(text)
    options = ["--load", "own/../own/mine.py", "--nemesis-interval", "1", "--time-limit", "20"]
    result = invoke("run", *args.split(), "--on", "sim", *options)
    assert result.exit_code == code, result.output
    assert message in result.stderr


SILENT = """import splitbrain as sb

class Client:
    def __init__(self, address, timeout_s): pass
    def get(self, key): pass
    def put(self, key, value): pass

class Silent(sb.SystemUnderTest):
    name, client = "silent", Client

    def program(self, spec, node, links):
        return sb.Program(name="silent", argv=("sleep", "60"))

SYSTEMS = {"silent": Silent}
"""


@pytest.mark.processes
def test_program_that_does_not_listen_is_reported_with_the_expected_address(
    invoke: Invoke, tmp_path: Path
) -> None:
    (tmp_path / "silent.py").write_text(SILENT)
    options = ["--load", "silent.py", "--nodes", "1", "--option", "ready-seconds=1"]
    result = invoke("run", "register", "--system", "silent", *options)
    assert result.exit_code == 4, result.output
    assert "was not ready after 1 s (n1 at 127.0.0.1:" in result.stderr


@pytest.mark.parametrize("args", ["mine", "register --nemesis rot", "register --system mine"])
def test_unknown_name_suggests_loading_a_plugin(
    args: str, invoke: Invoke, one_line: Callable[[Result], str]
) -> None:
    line = one_line(invoke("run", *args.split(), "--on", "sim"))
    assert line.endswith("If a plugin defines it, load the plugin with --load FILE.py")


@pytest.mark.parametrize(
    ("args", "table"),
    [
        ("mine", "WORKLOADS"),
        ("register --nemesis rot", "NEMESES"),
        ("register --system mine", "SYSTEMS"),
    ],
)
def test_unknown_name_suggests_the_table_of_a_loaded_plugin(
    args: str, table: str, invoke: Invoke, one_line: Callable[[Result], str], tmp_path: Path
) -> None:
    (tmp_path / "mine.py").write_text("class Mine: ...\n")
    line = one_line(invoke("run", *args.split(), "--on", "sim", "--load", "mine.py"))
    assert line.endswith(f"If a plugin defines it, add it to the plugin's {table} table")
