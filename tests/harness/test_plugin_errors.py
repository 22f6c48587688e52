"""A programming error in each call ends the run; one that occurs now and then does not."""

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


def misspelt(world):
    world.dtaa  # noqa: B018


def wrong_statement(world):
    raise sqlite3.ProgrammingError("no column w")  # the name that PEP 249 gives it


def wrapped(world):
    try:
        wrong_statement(world)
    except sqlite3.Error as error:
        raise Definite("unavailable", str(error)) from error


def absent(world):
    """The client's own error for keys that nobody has written."""
    int(world.data.get("x"))


def missing_name(world):
    {}["valeu"]


class Half:
    def put(self, key):
        """Takes no value; and there is no ``get``."""


@pytest.mark.parametrize(
    ("step", "text", "seconds"),
    [
        (misspelt, "AttributeError: 'Toy' object has no attribute 'dtaa'; each of 10 calls", 1),
        (wrong_statement, "sqlite3.ProgrammingError: no column w; each of 2", 2),
        (wrapped, "sqlite3.ProgrammingError: no column w; each of 2", 2),
        (missing_name, "KeyError: 'valeu'; each of", 7),
    ],
)
def test_a_function_that_cannot_work_ends_the_run_with_file_and_line(toy, step, text, seconds):
    run = toy(time_limit_s=60.0)
    run.answers["read"] = step
    with pytest.raises(HarnessError, match=HERE + text):
        run.run()
    assert run.recorder.ops[-1].time_ns < (seconds + 0.5) * 10**9
    assert run.ops(type="ok", f="write"), "the other function went on working"


def test_a_client_that_cannot_be_opened_by_mistake_ends_the_run(toy):
    run = toy(time_limit_s=60.0)
    run.refuse_open = None  # nothing can be looked up in it
    with pytest.raises(
        HarnessError, match="'NoneType' object has no attribute 'get'; each of 1"
    ):
        run.run()


@pytest.mark.parametrize(
    ("f", "text"),
    [("write", "TypeError: Half.put() takes 2"), ("read", "AttributeError: 'Half' object has")],
)
def test_what_a_session_lacks_is_told_by_where_its_class_begins(f, text):
    """It is called by splitbrain's client, so the traceback has no line of the user's code."""
    client = KvClient(None, Half())
    with pytest.raises((AttributeError, TypeError)) as info:
        asyncio.run(client.invoke(Op(process=0, type="invoke", f=f, key="k", value=1)))
    error = info.value.with_traceback(info.value.__traceback__.tb_next)
    begins = inspect.getsourcelines(Half)[1]
    assert mistake_in(error).startswith(f"test_plugin_errors.py:{begins}: {text}")
    assert is_permanent(error)


def test_one_that_fails_so_now_and_then_or_of_a_function_that_need_not_succeed_goes_on(toy):
    run = toy()
    run.answers["read"] = lambda world: absent(world) if len(world.opened) % 7 else None
    run.run()
    assert any("mistake" in (op.ext or {}) for op in run.ops(type="info"))
    run = toy()
    run.answers["read"] = misspelt
    run.workload = msgspec.structs.replace(run.workload, functions=("write",))
    run.run()


@pytest.mark.parametrize(
    "raised", [ConnectionError("x"), RuntimeError("x"), TimeoutError(), Definite("no")]
)
def test_what_tells_of_the_world_is_no_mistake(raised):
    with pytest.raises(type(raised)) as info:
        raise raised
    assert mistake_in(info.value) is None
