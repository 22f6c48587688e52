"""A programming error on every call aborts the run, but an occasional one does not."""

import asyncio
import inspect
import sqlite3

import msgspec
import pytest

from splitbrain.errors import Definite, HarnessError, mistake_in
from splitbrain.harness.validate import is_permanent
from splitbrain.history.op import Op
from splitbrain.workloads.clients import KvClient

HERE = r"test_plugin_errors\.py:\d+: "


def misspelt(toy):
    toy.dtaa  # noqa: B018


def wrong_statement(toy):
    raise sqlite3.ProgrammingError("no column w")  # the name from PEP 249


def wrapped(toy):
    try:
        wrong_statement(toy)
    except sqlite3.Error as error:
        raise Definite("unavailable", str(error)) from error


def absent(toy):
    """Raise the error that a careless client raises for a key that has not been written."""
    int(toy.data.get("x"))


def missing_name(toy):
    {}["valeu"]


class Half:
    def put(self, key):
        """A ``put`` that is missing its value parameter. The class also has no ``get``."""


@pytest.mark.parametrize(
    ("step", "text", "seconds"),
    [
        (misspelt, "AttributeError: 'Toy' object has no attribute 'dtaa'; all 10 calls", 1),
        (wrong_statement, "sqlite3.ProgrammingError: no column w; all 2", 2),
        (wrapped, "sqlite3.ProgrammingError: no column w; all 2", 2),
        (missing_name, r"KeyError: 'valeu'; all \d+ calls", 7),
    ],
)
def test_function_that_always_fails_aborts_the_run_with_file_and_line(toy, step, text, seconds):
    run = toy(time_limit_s=60.0)
    run.hooks["read"] = step
    with pytest.raises(HarnessError, match=HERE + text):
        run.run()
    assert run.recorder.ops[-1].time_ns < (seconds + 0.5) * 10**9
    assert run.ops(type="ok", f="write"), "the other function kept working"


def test_programming_error_in_open_aborts_the_run(toy):
    run = toy(time_limit_s=60.0)
    run.open_errors = None  # makes every lookup raise AttributeError
    with pytest.raises(HarnessError, match="'NoneType' object has no attribute 'get'; all 1"):
        run.run()


@pytest.mark.parametrize(
    ("f", "text"),
    [("write", "TypeError: Half.put() takes 2"), ("read", "AttributeError: 'Half' object has")],
)
def test_missing_session_method_is_reported_at_the_class_definition(f, text):
    """The caller is splitbrain's own client, so the traceback has no line of the user's code."""
    client = KvClient(None, Half())
    with pytest.raises((AttributeError, TypeError)) as info:
        asyncio.run(client.invoke(Op(process=0, type="invoke", f=f, key="k", value=1)))
    error = info.value.with_traceback(info.value.__traceback__.tb_next)
    begins = inspect.getsourcelines(Half)[1]
    assert mistake_in(error).startswith(f"test_plugin_errors.py:{begins}: {text}")
    assert is_permanent(error)


def test_occasional_error_or_error_in_an_optional_function_does_not_abort_the_run(toy):
    run = toy()
    run.hooks["read"] = lambda toy: absent(toy) if len(toy.opened) % 7 else None
    run.run()
    assert any("mistake" in (op.ext or {}) for op in run.ops(type="info"))
    run = toy()
    run.hooks["read"] = misspelt
    run.workload = msgspec.structs.replace(run.workload, functions=("write",))
    run.run()


@pytest.mark.parametrize(
    "raised", [ConnectionError("x"), RuntimeError("x"), TimeoutError(), Definite("no")]
)
def test_operational_errors_are_not_programming_errors(raised):
    with pytest.raises(type(raised)) as info:
        raise raised
    assert mistake_in(info.value) is None
