"""``splitbrain check``: a model either uses or rejects every value and option that it is given."""

import itertools
import json
import tracemalloc

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import FILE_MODELS, LinearizableChecker
from splitbrain.checkers.linearizable.objects import OBJECTS
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op

VALID, INVALID, UNKNOWN = 0, 1, 3


def history_file(directory, script):
    """Write sequential operations as EDN: ``[process] f[?!] request [-> response [extra fields]]``.

    ``?`` marks a timeout and ``!`` a failure. Operations are separated by semicolons.
    """
    lines = []
    for operation in script.split(";"):
        request, _, response = operation.strip().partition(" -> ")
        process, request = request.split(" ", 1) if request[0].isdigit() else (0, request)
        f, _, value = request.partition(" ")
        kind = {"?": "info", "!": "fail"}.get(f[-1], "ok")
        head = f"{{:process {process}, :f :{f.rstrip('?!')}, :type"
        lines.append(f"{head} :invoke, :value {value or 'nil'}}}\n")
        lines.append(f"{head} :{kind}, :value {response or value or 'nil'}}}\n")
    (directory / "h.edn").write_text("".join(lines))
    return directory / "h.edn"


def hazelcast(process, f, uid, client, fence=0):
    return f'{process} {f} {uid} -> {{:client "{client}", :fence {fence}, :uid {uid}}}'


HANDOVER = "; ".join(
    [
        hazelcast(0, "acquire", 7, "a", 4),
        hazelcast(1, "release", 8, "a"),
        hazelcast(2, "acquire", 9, "b", "FENCE"),
    ]
)
REENTERED = f"{hazelcast(0, 'acquire', 6, 'a', 4)}; {hazelcast(0, 'release', 5, 'a')}"
VERDICTS = [
    ("register", "write 1; write 2 -> false; read -> 1", VALID),
    ("register", "write 1; write 2 -> false; read -> 2", INVALID),
    ("register", "write false; read false", VALID),
    ("cas-register", "write 1; delete -> false; cas [1 2] -> 1; read -> 2", VALID),
    ("counter", "add 1; add 1; add 2 -> false; read -> 2", VALID),
    ("counter", "add 1 -> 1; add 1 -> 2; add 2 -> 4", VALID),
    ("counter", "add 1 -> 1; add 1 -> 3; add 1 -> 3; read -> 3", INVALID),
    ("counter", "add 1 -> 1; add 1 -> 1; add 1 -> 3", INVALID),
    ("counter", "add 1; read -> 1; read -> nil", VALID),
    ("counter --nil-reads value", "read -> nil; add 1; read -> 1", VALID),
    ("counter --nil-reads value", "add 1; read -> 1; read -> nil", INVALID),
    ("sequential-set --nil-reads value", "add 1; read -> [1]; read -> nil", INVALID),
    (
        "fifo-queue",
        "enqueue 1 -> true; enqueue 2 -> false; dequeue -> 1; dequeue -> 2",
        INVALID,
    ),
    ("stack", "push 1; push 2 -> false; pop -> 1", VALID),
    ("multi-register", "txn [[:w :x 1]] -> false; txn [[:r :x nil]] -> [[:r :x 1]]", INVALID),
    ('multi-register --initial {"1":0}', "txn [[:r 1 nil]] -> [[:r 1 0]]", VALID),
    ('multi-register --initial {"1":0}', "txn [[:r 1 nil]] -> [[:r 1 5]]", INVALID),
    # Locks
    ("lock", '0 acquire? "a"; 1 acquire "a"; 1 release "a"; 1 release "a"', VALID),
    ("lock", '0 acquire -> {:client "a"}; 0 release -> {:client "b"}', INVALID),
    ("lock", '0 acquire {:owner "a"}; 1 release {:owner "a"}', VALID),
    ("lock", HANDOVER.replace("FENCE", "5"), VALID),
    ("lock", HANDOVER.replace("FENCE", "3"), INVALID),
    ("fenced-lock", HANDOVER.replace("FENCE", "5"), VALID),
    (
        "fenced-lock",
        f"{hazelcast(0, 'acquire', 1, 'a', 1)}; 1 release? 2; {hazelcast(2, 'acquire', 3, 'b', 2)}",
        VALID,
    ),
    (
        "fenced-lock",
        f"1 acquire? 1; {hazelcast(2, 'release', 2, 'a')}; {hazelcast(3, 'acquire', 3, 'b', 2)}",
        VALID,
    ),
    ("fenced-lock", "0 acquire 1 -> 5; 0 release 1; 1 acquire 2 -> 2", INVALID),
    ("fenced-lock", "acquire -> 0; release; acquire -> 1", VALID),
    ("fenced-lock", "acquire -> 5; release; acquire -> 0", INVALID),
    ("fenced-lock", "acquire -> 5; release {:fence 4}", INVALID),
    (
        "reentrant-lock",
        HANDOVER.replace("FENCE", "5").replace(";", f"; {REENTERED};", 1),
        VALID,
    ),
    (
        "reentrant-lock",
        HANDOVER.replace("FENCE", "4").replace(";", f"; {REENTERED};", 1),
        INVALID,
    ),
    ("semaphore --initial 3", "acquire 2; acquire 2", INVALID),
    ("semaphore --initial 3", "acquire 2; acquire; release {:permits 3}; acquire 3", VALID),
    (
        "semaphore --initial 2",
        f"{hazelcast(0, 'acquire', 7, 'a')}; {hazelcast(1, 'acquire', 8, 'b')}",
        VALID,
    ),
    ("fenced-lock", "acquire 7 -> {:uid 7, :fence 1}; release 8 -> {:uid 8}", VALID),
    # Drains
    ("unordered-queue", "enqueue 1; enqueue 2; enqueue 3; dequeue -> 1; drain -> [3 2]", VALID),
    ("unordered-queue", "enqueue 1; enqueue 2; drain -> [2]", INVALID),
    ("fifo-queue", "enqueue 1; enqueue 2; drain! -> :timeout; drain -> []", INVALID),
    ("fifo-queue", "enqueue 1; enqueue 2; drain? -> :timeout; drain -> []", VALID),
    ("fifo-queue", "enqueue 1; enqueue 2; drain? -> [1]; drain -> [1 2]", INVALID),
    ("fifo-queue --initial [1,2]", "drain?; dequeue -> nil", VALID),
    ("priority-queue", "enqueue 2; enqueue 1; drain -> [1 2]", VALID),
    ("priority-queue", "enqueue 2; enqueue 1; drain -> [2 1]", INVALID),
    # No operation observed the state
    ("register", "write 1; write 2; read?", UNKNOWN),
    ("kv", 'append "a"; cas? ["a" "b"]; read -> nil', UNKNOWN),
    ("counter", "add 2; read?; add 1", UNKNOWN),
    ("fifo-queue", "enqueue 1; dequeue?; drain?", UNKNOWN),
    ("sequential-set", "add 1; remove 1", UNKNOWN),
    ("multi-register", "txn [[:w :x 1]]", UNKNOWN),
    ("fenced-lock", "acquire 1; release 1", UNKNOWN),
    # Keys in values
    (
        "fifo-queue",
        "enqueue [:a 1]; enqueue [:b 2]; dequeue [:b nil] -> [:b 2]; drain [:a nil] -> [:a [1]]",
        VALID,
    ),
    ("mutex", "0 acquire [:a nil]; 1 acquire [:b nil]", VALID),
    ("priority-queue", "enqueue [2 :a]; enqueue [1 :b]; dequeue -> [1 :b]", VALID),
    # An order reported by the server
    ("fifo-queue --order n", "enqueue 1 -> {:n 0}; drain -> [{:value 1, :n 0}]", VALID),
    ("fifo-queue --order n", "enqueue 1 -> {:n 0}; dequeue -> {:value 1, :n 0}", VALID),
    ("fifo-queue --order n", "enqueue 1 -> {:n 0}; enqueue 2 -> {:n 0}; dequeue -> 1", INVALID),
    ("register --order n", "write 1 -> {:n 9}; write 2 -> {:n 9}; read -> 2", INVALID),
    (
        "register --order n",
        "write 1 -> {:n 9}; write 1 -> {:n 9}; read -> {:value 1, :n 9}",
        VALID,
    ),
    ("counter --order n", "add 1 -> {:n 2}; read -> {:value 1, :n 1}", INVALID),
    ("counter --order n", "add 1 -> {:n 2}; add 0 -> {:n 2}; read -> {:value 1, :n 2}", VALID),
    (
        "sequential-set --order n",
        "add 1 -> {:value true, :n 2}; add 2 -> {:value true, :n 1}",
        INVALID,
    ),
    ("fenced-lock --order n", "acquire -> {:fence 1, :n 2}; release -> {:n 1}", INVALID),
]


@pytest.mark.parametrize(("options", "script", "code"), VERDICTS)
def test_values_affect_the_verdict(options, script, code, invoke, tmp_path):
    result = invoke("check", history_file(tmp_path, script), "--model", *options.split())
    assert result.exit_code == code, result.output


@pytest.mark.parametrize(
    ("options", "script", "line", "problem"),
    [
        ("register", "write 1 -> 2; read -> 1", 2, 'field "value" of this write response is 2'),
        ("register", "write 1; read :x -> 1", 3, "read takes no argument"),
        ("register", "write 1; read -> 1, :key :x", 4, 'this read response has the key "x"'),
        ("cas-register", "write 1; cas [1 2] -> 7", 4, "cas response is 7"),
        ("cas-register", "write 1; delete 1", 3, "a delete takes no argument"),
        ("counter", "add 1 -> :busy", 2, "an add must return the new sum"),
        ("counter", "add 2 -> 0; add 1 -> 2", 2, "the sum before the add"),
        ("fifo-queue", "enqueue 1 -> :full", 2, 'enqueue response is "full"'),
        ("fifo-queue", "enqueue 1; dequeue 2 -> 1", 3, "dequeue takes no argument"),
        ("fifo-queue", "drain -> 3", 2, "a drain must return a list"),
        ("fifo-queue --order n", "enqueue 1 -> {:n 1, :size 4}", 2, "enqueue response"),
        ("stack", "drain -> []", 1, "does not support the function 'drain'"),
        ("sequential-set", "add 5 -> 0", 2, "whether the set changed"),
        ("sequential-set", "add 5; read -> [5 5]", 4, "an element twice"),
        ("multi-register", "txn [[:r :x nil]] -> true", 2, "must list each of its reads"),
        ("mutex", "acquire -> 7", 2, "--model fenced-lock"),
        ("lock", "acquire -> {:ttl 5}", 2, 'field "ttl" of this acquire response is 5'),
        ("lock", 'acquire {:client "a"} -> {:client "b"}', 2, 'names the owner "b"'),
        (
            "fenced-lock",
            "acquire -> 1; release -> 2",
            4,
            "a release does not return a result",
        ),
        ("semaphore --initial 3", "acquire 2 -> 1", 2, "acquire response is 1"),
        ("semaphore --initial 3", "acquire 0", 1, "a positive number of permits"),
        pytest.param(
            "register", f"write {'[' * 300}{']' * 300}", 1, "nested more than", id="deep"
        ),
        ("counter", "add [:a 1]", 1, "add --independent"),
    ],
)
def test_other_values_are_rejected_with_line_and_field(
    options, script, line, problem, invoke, one_line, tmp_path
):
    path = history_file(tmp_path, script)
    result = invoke("check", path, "--model", *options.split())
    assert result.exit_code == 2, result.output
    assert one_line(result).startswith(f"{path}:{line}: ")
    assert problem in one_line(result)


@pytest.mark.parametrize(
    ("options", "script", "problem"),
    [
        ("counter --initial [1]", "read -> 1", "invalid value [1] for --initial"),
        ('fifo-queue --initial {"a":1}', "dequeue -> 1", "a list of elements"),
        ("lock --initial 1", "acquire", "--initial does not apply"),
        ("stack --nil-reads wildcard", "pop -> nil", "--nil-reads does not apply"),
        ("fifo-queue --order n", "enqueue 1; dequeue -> {:value 1, :n 4}", "has no effect"),
    ],
)
def test_an_option_without_effect_is_rejected(
    options, script, problem, invoke, one_line, tmp_path
):
    result = invoke("check", history_file(tmp_path, script), "--model", *options.split())
    assert (result.exit_code, problem in one_line(result)) == (2, True)


def test_values_that_look_like_keyed_pairs_suggest_independent(invoke, tmp_path):
    path = history_file(tmp_path, "0 acquire [:a :c0]; 1 acquire [:b :c1]")
    result = invoke("check", path, "--model", "lock")
    assert (result.exit_code, "add --independent" in result.stdout) == (INVALID, True)
    assert invoke("check", path, "--model", "lock", "--independent").exit_code == VALID


REQUESTS = {"cas": [1, 2], "append": "a", "txn": [["r", 1, None], ["w", 1, 2]]}
ODD_VALUES = [
    None,
    True,
    False,
    0,
    -1,
    1.5,
    "a",
    [],
    [1],
    [None],
    ["a", 1],
    [[1], 2],
    {},
    {"a": 1},
]


@pytest.mark.parametrize("name", FILE_MODELS)
def test_no_initial_state_or_value_crashes_a_model(name):
    functions = (
        (*OBJECTS[name].functions, "drain")
        if name in OBJECTS
        else ("read", "write", "cas", "append")
    )
    has_initial = "initial" in FILE_MODELS[name].__signature__.parameters
    for f, odd, where in itertools.product(functions, ODD_VALUES, ("initial", "invoke", "ok")):
        initial = odd if where == "initial" else 2 if name == "semaphore" else None
        ops = [
            Op(
                process=0,
                type=kind,
                f=g,
                value=odd if (kind, g) == (where, f) else REQUESTS.get(g, 1),
            )
            for g in (functions[0], f, functions[0])
            for kind in ("invoke", "ok")
        ]
        checker = FILE_MODELS[name](
            witness=True, **({"initial": initial} if has_initial else {})
        )
        try:
            result = checker.check(History(ops), {"file": True}, Budget(10))
        except RequestError:
            continue
        assert result.reason in (None, "vacuous")


@pytest.mark.parametrize("name", ["fifo-queue", "stack", "unordered-queue", "sequential-set"])
def test_the_witness_of_a_backlog_needs_linear_memory(name):
    put, take = ("add", "remove") if name == "sequential-set" else OBJECTS[name].functions

    def peak(count):
        steps = [(put, n) for n in range(count)] + [(take, count - 1 if name == "stack" else 0)]
        ops = [Op(process=0, type=t, f=f, value=v) for f, v in steps for t in ("invoke", "ok")]
        tracemalloc.start()
        try:
            result = LinearizableChecker(name, witness=True).check(History(ops), {}, Budget(60))
            assert len(result.stats["witness"][0]["order"]) == count + 1
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    peak(10)  # loads the modules
    assert peak(4_000) < 6 * peak(1_000)


CUSTOM = """
from collections.abc import Mapping

import splitbrain as sb
from splitbrain.checkers.linearizable.objects.queues import FifoQueue
from splitbrain.checkers.linearizable.sequential_object import ANY


class Latch(sb.SequentialObject):
    initial = False

    def apply(self, state, f, value):
        if f == "set":
            return value, ANY
        return state, "closed" if state is True else "other" if state else "open"


class Accounts(sb.SequentialObject):
    initial = {0: 10, 1: 0}

    def apply(self, state, f, value):
        if f == "read":
            return state, {"balances": state, "empty": {n for n in state if not state[n]}}
        assert isinstance(value, Mapping)
        balances = dict(state)
        for account, amount in value["amounts"].items():
            balances[account] += amount
        return balances, value["strict"] is False


class Swap(sb.SequentialObject):
    initial = 0

    def step(self, state, action):
        _, (old, new), result = action
        return None if result is not (state == old) else new if result else state


class Bounded(FifoQueue):
    def apply(self, state, f, value):
        return None if f == "enqueue" and len(state) == 2 else super().apply(state, f, value)


MODELS = {m.__name__.lower(): m for m in (Latch, Accounts, Swap, Bounded)}
"""
TRANSFER = "transfer {:amounts {0 -10, 1 10}, :strict false} -> true"


@pytest.mark.parametrize(
    ("options", "script", "code"),
    [
        ("latch", "get -> :open; set true; get -> :closed; set false; get -> :open", VALID),
        (
            "latch",
            "set 1; get -> :other; set true; get -> :closed; set 1; get -> :other",
            VALID,
        ),
        ("latch", "set false; get -> :closed", INVALID),
        ("latch", "set true; set false", UNKNOWN),
        ("latch --initial true", "get -> :closed", VALID),
        ("accounts", f"{TRANSFER}; read -> {{:balances {{0 0, 1 10}}, :empty #{{0}}}}", VALID),
        (
            "accounts",
            f"{TRANSFER}; read -> {{:balances {{0 10, 1 0}}, :empty #{{1}}}}",
            INVALID,
        ),
        ('accounts --initial {"0":10,"1":5}', TRANSFER, UNKNOWN),
        ("swap", "cas [1 2] -> false; cas [0 1] -> true", VALID),
        ("swap", "cas [0 1] -> false; cas [0 1] -> true", INVALID),
        ("bounded", "enqueue true; enqueue {0 1}; drain -> [true {0 1}]", VALID),
        ("bounded", "enqueue 1; enqueue 2; enqueue 3", INVALID),
    ],
)
def test_custom_models_receive_plain_values(options, script, code, invoke, tmp_path):
    (tmp_path / "mine.py").write_text(CUSTOM)
    path = history_file(tmp_path, script)
    result = invoke("check", path, "--load", tmp_path / "mine.py", "--model", *options.split())
    assert result.exit_code == code, result.output


MISREADING = """
import splitbrain as sb
from splitbrain.history.history import Frozen


class Flag(sb.SequentialObject):
    {member}

    def apply(self, state, f, value):
        return ({state}, sb.ANY) if f == "set" else (state, state)


MODELS = {{"flag": Flag}}
"""


@pytest.mark.parametrize(
    ("member", "state", "script", "problem"),
    [
        ("", 'str(value) == "true"', "set true; get -> true", "receives booleans as True"),
        ("", "value is Frozen.TRUE", "set true; get -> true", "contains Frozen.TRUE"),
        ("initial = True", 'int(str(state) == "true")', "set 0; get -> 1", "failed in init"),
        ("", 'dict(value[1:])["0"]', "set {0 7}; get -> 7", "failed in step"),
        ("def as_value(self, cents): return 0", "value", "set 1; get -> 2", "defines as_value"),
        ("", 'int(str(value) == "true")', 'set "true"; get -> 1', None),
    ],
)
def test_model_that_would_misread_its_values_is_rejected(
    member, state, script, problem, invoke, tmp_path
):
    (tmp_path / "mine.py").write_text(MISREADING.format(member=member, state=state))
    path = history_file(tmp_path, script)
    result = invoke("check", path, "--load", tmp_path / "mine.py", "--model", "flag")
    assert result.exit_code == (VALID if problem is None else 2), result.output
    assert (problem or "") in " ".join(result.stderr.split())


def test_json_object_keys_match_numeric_keys(invoke, tmp_path):
    (tmp_path / "mine.py").write_text(CUSTOM)
    values = {"invoke": None, "ok": {"balances": {0: 10, 1: 0}, "empty": [1]}}
    events = [{"process": 0, "type": t, "f": "read", "value": v} for t, v in values.items()]
    (tmp_path / "h.json").write_text(json.dumps(events))
    result = invoke(
        "check", tmp_path / "h.json", "--load", tmp_path / "mine.py", "--model", "accounts"
    )
    assert result.exit_code == VALID, result.output
