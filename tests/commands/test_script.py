"""``--operations``: clients run the scripted operations, and invalid ones are rejected."""

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import MalformedFile, RequestError
from splitbrain.history.op import NEMESIS
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.request import run_trial
from splitbrain.runner.script import find_operations

CATALOG = catalogs.builtin()


def workload(name):
    return catalogs.make_workload(TestSpec(workload=name), CATALOG)


def invocations(run, *, until_ns=10**18):
    return [
        (op.process, op.f, op.key, op.value)
        for op in run.history
        if op.type == "invoke" and op.process != NEMESIS and op.time_ns < until_ns
    ]


def test_clients_run_the_scripted_operations(tmp_path):
    rows = [(1.5, 0, "write", 0, 7), (1.6, 1, "read", 0), (1.7, 0, "write", 0, 8)]
    arguments = {"workload": "register", "nodes": 1, "operations": rows}
    run = run_trial(arguments, store=tmp_path, seed=1)
    assert invocations(run)[:3] == [
        (0, "write", 0, 7),
        (1, "read", 0, None),
        (0, "write", 0, 8),
    ]
    assert run.valid, run.sentence
    assert len(invocations(run)) <= 7, "the final phase adds only a few operations"

    file = run.directory / "history.jsonl"
    repeated_run = run_trial({**arguments, "operations": str(file)}, store=tmp_path, seed=2)
    assert invocations(repeated_run)[:3] == invocations(run)[:3]
    assert len(invocations(repeated_run)) == len(invocations(run)), (
        "the final phase's operations must not become part of the script"
    )


@pytest.mark.parametrize(
    ("name", "line", "problem"),
    [
        (
            "register",
            '{"time_ns":5,"f":"write","key":1,"value":[3]}',
            "write takes a value such",
        ),
        (
            "register",
            '{"time_ns":5,"f":"cas","key":1,"value":3}',
            "unknown register operation 'cas'",
        ),
        ("register", '{"time_ns":5,"f":"read","key":1,"who":3}', "unknown field 'who'"),
        ("bank", '{"time_ns":-5,"f":"read"}', "must not be negative"),
    ],
)
def test_unsupported_operation_is_rejected_with_its_line(tmp_path, name, line, problem):
    path = tmp_path / "operations.jsonl"
    good = '{"time_ns":1,"f":"read"}' if name == "bank" else '{"time_ns":1,"f":"read","key":1}'
    path.write_text(f"{good}\n{line}\n")
    with pytest.raises(MalformedFile, match=problem) as rejected:
        find_operations(str(path), workload(name))
    assert rejected.value.line == 2


def test_invalid_row_is_rejected_with_its_number():
    with pytest.raises(
        RequestError,
        match=r"row 2 of the operations list, .* is invalid: .* form \(time, worker",
    ):
        find_operations([(1, 0, "read", 1), ("soon", 0, "read", 1)], workload("register"))
