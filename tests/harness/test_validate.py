"""Validation of plugin results. Each error lists all problems and names the plugin."""

import asyncio
import re
import sys

import msgspec
import pytest

from splitbrain.contracts.generator import Emit
from splitbrain.errors import HarnessError, describe_origin
from splitbrain.harness.generator import clients, invocations, lift, map, stagger  # noqa: A004
from splitbrain.harness.validate import (
    check_awaitable,
    check_client_answer,
    check_nemesis_answer,
    proof_problems,
)
from splitbrain.harness.workers import ClientWorker
from splitbrain.history.op import NEMESIS, Op
from splitbrain.runner.plugins import load_module

READ = Op(index=4, time_ns=5, process=3, type="invoke", f="read", key="k")
START = Op(
    index=1, time_ns=2, process=NEMESIS, type="info", f="start-kill",
    value={"id": "kill-1", "fault": "kill", "targets": ["leader"], "parameters": {}},
)  # fmt: skip


@pytest.fixture
def plugin(tmp_path):
    """A plugin module with a class that serves as both a client and a generator."""
    path = tmp_path / "own.py"
    path.write_text(
        "\n\nclass Own:\n    def op(self, *_):\n        return 7\n    update = op\n"
    )
    yield load_module(path), path
    del sys.modules["splitbrain_plugin_own"]


def message_of(check, *arguments):
    with pytest.raises(HarnessError) as info:
        check(*arguments)
    assert "\n" not in str(info.value)
    return str(info.value)


def test_all_problems_of_a_client_are_reported_with_its_file(plugin):
    module, path = plugin
    answer = Op(
        index=9, time_ns=8, process=4, type="invoke", f="write", value=object(),
        error=["x"], ext={"a": {1, object()}},
    )  # fmt: skip
    text = message_of(check_client_answer, READ, answer, module.Own())
    for part in (
        f"client Own ({path}:3) violated its contract",
        "process must remain 3, but is 4",
        "f must remain 'read', but is 'write'",
        "key must remain 'k', but is None",
        "type must be ok or fail or info, not 'invoke'",
        "index is set by the harness and must remain 4, but is 9",
        "time_ns is set by the harness and must remain 5, but is 8",
        "error must be a string or None, not ['x']",
        "value cannot be written as JSON",
        "ext cannot be written as JSON",
        "invocation was Op(time_ns=5, process=3",
        "completion was Op(time_ns=8, process=4",
    ):
        assert part in text


@pytest.mark.parametrize(
    ("value", "fine"),
    [(None, True), ([1, {"a": "b"}], True), (b"x", True), (object(), False),
     ("\ud800", False), ({(1, 2): 3}, False)],
)  # fmt: skip
def test_value_must_be_serializable(value, fine):
    answer = msgspec.structs.replace(READ, type="ok", value=value)
    if fine:
        assert check_client_answer(READ, answer) is answer
    else:
        assert "value cannot be written as JSON" in message_of(
            check_client_answer, READ, answer
        )


def test_completion_that_is_not_an_op_is_reported():
    assert "it must return an Op, not NoneType" in message_of(check_client_answer, READ, None)


def test_newly_created_completion_needs_no_index_or_time():
    answer = Op(process=3, type="ok", f="read", key="k", value=1)
    assert check_client_answer(READ, answer) is answer


def test_plain_function_instead_of_a_coroutine_is_reported(plugin):
    module, path = plugin
    text = message_of(check_awaitable, READ, module.Own(), "invoke")
    assert f"Own ({path}:3).invoke returned Op(" in text
    assert "async def invoke" in text


def test_client_with_a_synchronous_invoke_aborts_the_test():
    """Otherwise each of its operations would have an indeterminate outcome."""

    class Plain:
        async def open(self, node):
            return self

        def invoke(self, op):
            return msgspec.structs.replace(op, type="ok")

        async def close(self):
            pass

        setup = teardown = close

    completions, failures = [], []

    async def main():
        worker = ClientWorker(
            0, lambda _, op: completions.append(op), failures.append, Plain(), "n1"
        )
        worker.start()
        worker.give(msgspec.structs.replace(READ, process=0), 1 << 62)
        await asyncio.sleep(0.01)
        await worker.stop()

    asyncio.run(main())
    assert completions == []
    (failure,) = failures
    assert isinstance(failure, HarnessError)
    assert "async def invoke" in str(failure)


def test_all_problems_of_a_generator_are_reported_together(plugin):
    module, path = plugin

    class Wrong:
        def op(self, test, ctx):
            return Emit(Op(process=9, type="ok", f=3, value=object()), "nothing")

        def update(self, test, ctx, event):
            return self

    text = message_of(invocations, Wrong())
    for part in (
        "process must be 1, not 9",
        "type must be invoke, not 'ok'",
        "f must be a string, not 3",
        "time_ns must be at least 0, not -1 (the current time is 0)",
        "value cannot be written as JSON",
        "the second argument of Emit must be a generator, not 'nothing'",
    ):
        assert part in text
    text = message_of(invocations, module.Own())
    message = (
        f"generator Own ({path}:3) returned 7, which is not a valid result. A generator's "
        "op() method must return PENDING, None, or Emit(op, next)"
    )
    assert message in text
    assert message in message_of(invocations, clients(stagger(1, module.Own()))), (
        "the error must name the plugin, not a combinator"
    )


@pytest.mark.parametrize(
    ("following", "becomes", "problem"),
    [
        ("nothing", None, "the second argument of Emit must be a generator, not 'nothing'"),
        (None, "rust", "returned 'rust' from its update() method for the event Op("),
    ],
)
def test_invalid_successor_is_attributed_to_its_generator_inside_combinators(
    following, becomes, problem
):
    class Forgets:
        def op(self, test, ctx):
            process = ctx.some_free_process()
            return Emit(
                Op(process=process, type="invoke", f="read", time_ns=0), following or self
            )

        def update(self, test, ctx, event):
            return becomes or self

    text = message_of(invocations, clients(stagger(1, Forgets())))
    assert re.match(rf"generator \S+Forgets \({__file__}:\d+\) (produced|returned) ", text)
    assert problem in text


def test_emit_without_an_op_is_reported():
    class Dicts:
        def op(self, test, ctx):
            return Emit({"f": "read"}, self)

        def update(self, test, ctx, event):
            return self

    assert "returned an Emit of {'f': 'read'}" in message_of(invocations, Dicts())


def test_exception_report_names_the_line_the_method_and_the_generator():
    gen = map(lambda op: op.value["x"], lift({"f": "read", "value": {}}))
    text = message_of(invocations, gen)
    for part in ("failed in op() at 0 ns with free threads [-1, 0, 1]: KeyError: 'x'",
                 f"at {__file__}:", "<lambda> (", ") inside Map("):  # fmt: skip
        assert part in text


def test_all_problems_of_a_nemesis_are_reported_together():
    value = {"id": "other", "fault": "pause", "targets": "n1", "parameters": [],
             "proof": [{"target": "n1", "effective": "yes"}, 3, {"target": "n", "x": 1}]}  # fmt: skip
    wrong_type = msgspec.structs.replace(START, type="ok")
    assert "type must be info, not 'ok'" in message_of(check_nemesis_answer, START, wrong_type)
    text = message_of(check_nemesis_answer, START, msgspec.structs.replace(START, value=value))
    for part in (
        "value['id'] must remain 'kill-1', but is 'other'",
        "value['fault'] must remain 'kill', but is 'pause'",
        "value['targets'] must be a list of names, not 'n1'",
        "value['parameters'] must be a mapping, not []",
        "Expected `bool | null`, got `str`",
        "proof 3: Expected `object`, got `int`",
        "unknown field 'x'",
    ):
        assert part in text


def test_nemesis_completion_without_a_value_is_reported():
    text = message_of(check_nemesis_answer, START, msgspec.structs.replace(START, value=None))
    assert "value must be a mapping with the id 'kill-1', not None" in text


def test_valid_nemesis_completion_passes():
    proof = [{"target": "n1", "effective": None, "observed": "gone"}]
    answer = msgspec.structs.replace(
        START, value={**START.value, "targets": ("n1",), "proof": proof}
    )
    assert check_nemesis_answer(START, answer) is answer
    assert proof_problems(proof[0]) == []


def test_built_in_objects_are_named_without_a_file():
    assert describe_origin(READ) == "Op"
    assert describe_origin(ClientWorker) == "ClientWorker"
