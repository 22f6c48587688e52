"""``splitbrain check --model`` with bundled object models, and with plugin models and their bugs."""

import json

import pytest

MODELS = '''
import splitbrain


class Tickets(splitbrain.SequentialObject):
    """take: each ticket has the next number."""

    name, functions, initial = "tickets", ("take",), 0

    def apply(self, state, f, value):
        return state + 1, state + 1


class Odd(Tickets):
    observing = ("take",)

    def apply(self, state, f, value):
        return ODD


MODELS = {"tickets": Tickets, "odd": Odd}
'''
TAKE = [("invoke", "take", None), ("ok", "take", 1)]


def write_history(path, events):
    lines = [{"process": 0, "type": t, "f": f, "value": value} for t, f, value in events]
    path.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return path


@pytest.mark.parametrize(("second", "code"), [(2, 0), (3, 1)])
def test_custom_model_is_used(second, code, invoke, tmp_path):
    (tmp_path / "mine.py").write_text(MODELS)
    events = [*TAKE, ("invoke", "take", None), ("ok", "take", second)]
    path = write_history(tmp_path / "h.jsonl", events)
    model_options = ["--load", tmp_path / "mine.py", "--model", "tickets"]
    assert invoke("check", path, *model_options).exit_code == code
    assert invoke("check", path, *model_options, "--initial", 1).exit_code == 1
    model_list = invoke("list", "models", "--load", tmp_path / "mine.py").stdout
    assert "take: each ticket has the next number" in model_list


@pytest.mark.parametrize(
    ("returned", "problem"),
    [
        ("5", "apply returned 5; expected (state, result), or None"),
        ("[], 1", "it returned [], not a hashable state"),
        ("state + 1, 1", "take is listed in observing, but it changed the state to 1"),
        ("1 / 0", "mine.py:18: ZeroDivisionError: division by zero"),
    ],
)
def test_model_bug_is_reported_with_the_operation(
    returned, problem, invoke, one_line, tmp_path
):
    (tmp_path / "mine.py").write_text(MODELS.replace("ODD", returned))
    path = write_history(tmp_path / "h.jsonl", TAKE)
    result = invoke("check", path, "--load", tmp_path / "mine.py", "--model", "odd")
    assert result.exit_code == 2
    message = one_line(result)
    assert message.startswith(f"{path}:1: model tickets, Odd (")
    assert "failed in step for take -> 1 in state 0: " in message
    assert problem in message


@pytest.mark.deep_except("*pass")
@pytest.mark.parametrize("loop", ["while True: pass", "while True: value = [value] * 1000"])
def test_looping_model_is_stopped_by_the_budget(loop, invoke, tmp_path):
    (tmp_path / "mine.py").write_text(MODELS.replace("return ODD", loop))
    path = write_history(tmp_path / "h.jsonl", TAKE)
    limits = ["--budget-seconds", 0.5, "--budget-mb", 300]
    result = invoke("check", path, "--load", tmp_path / "mine.py", "--model", "odd", *limits)
    assert result.exit_code == 3, result.output
    assert "UNKNOWN: the checker ran out of " in result.stdout


@pytest.mark.parametrize(
    ("model", "events", "line", "problem"),
    [
        (
            "fifo-queue",
            TAKE,
            1,
            "does not support the function 'take', only dequeue, drain, enqueue",
        ),
        ("stack", [("invoke", "push", None)], 1, "this push has no value"),
        (
            "sequential-set",
            [("invoke", "contains", 3), ("ok", "contains", 3)],
            2,
            "contains must return true or false, not 3",
        ),
        (
            "lock",
            [("invoke", "acquire", 3), ("ok", "acquire", 3), ("invoke", "release", None)],
            3,
            "names the owner 3, but the release at event 2 names no owner",
        ),
    ],
)
def test_unsupported_operation_is_rejected_with_its_line(
    model, events, line, problem, invoke, one_line, tmp_path
):
    path = write_history(tmp_path / "h.jsonl", events)
    result = invoke("check", path, "--model", model)
    assert result.exit_code == 2
    message = one_line(result)
    assert message.startswith(f"{path}:{line}: ")
    assert problem in message


def test_events_with_equal_timestamps_can_be_in_any_order(invoke, tmp_path):
    events = [
        (0, 1, "invoke", "dequeue", None),
        (0, 2, "ok", "dequeue", 5),
        (1, 2, "invoke", "enqueue", 5),
        (1, 3, "ok", "enqueue", 5),
    ]
    names = ("process", "time", "type", "f", "value")
    lines = [json.dumps(dict(zip(names, event, strict=True))) for event in events]
    (tmp_path / "h.jsonl").write_text("\n".join(lines))
    assert invoke("check", tmp_path / "h.jsonl", "--model", "fifo-queue").exit_code == 0


def test_error_in_a_run_names_its_history_file(invoke, one_line, finished):
    run, _ = finished
    result = invoke("check", run, "--model", "stack")
    assert result.exit_code == 2
    message = one_line(result)
    assert message.startswith(f"{run}/history.jsonl:")
    assert "model stack does not support the function" in message
