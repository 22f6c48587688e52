"""The kind and the explanation of each type of linearizability violation."""

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.explain import explain
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.prepare import Outcome, calls_of
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, UnknownName
from splitbrain.history.history import History
from splitbrain.history.op import Op

from .scripts import scripted


def check(script, model="cas-register", **options):
    history = scripted(script, key="x", step_s=0.1)
    return LinearizableChecker(model).check(history, options, Budget(10))


STALE = "0 write 3, 1 write 9, 4 read 9, 7 read 3"


def test_stale_read_is_explained():
    result = check(STALE)
    anomaly = result.anomalies[0]
    assert (result.verdict, anomaly.kind, anomaly.key) == ("invalid", "stale-read", "x")
    assert anomaly.explanation == (
        'key "x": at 0.300 s, process 1 wrote 9. At 0.700 s, process 7 read 3, although its '
        "read started after that write had completed. At 0.500 s, process 4 read 9. "
        "Either the newer value was lost, or the read was served from an outdated copy of "
        "the data"
    )
    assert anomaly.ops == (0, 1, 2, 3, 4, 5, 6, 7)
    texts = [op["what"] for op in anomaly.picture["ops"]]
    assert texts == ["write 3", "write 9", "read 9", "read 3"]
    assert result.kernel == "zones"


KINDS = {
    "a slow write reappears after another write": (
        "write-applied-twice", "1 write 5 .., 3 read 5, 3 write 7, 1 ok, 2 read 5"
    ),
    "a lagging replica among fresh ones": ("stale-read", "write 1, write 2, read 1, read 2"),
    "nil is read after a value was read": (
        "stale-read", "0 write 1 .., 1 read 1, 2 read nil, 0 ok"
    ),
    "a later cas observes the newer value": (
        "stale-read", "write 1, write 2, read 1, cas 2>3"
    ),
    "an indeterminate write is read again, and then the newer value is": (
        "stale-read", "write? 5, read 5, write 7, read 5, read 7"
    ),
    "the newer value is never read, and the old one stays": (
        "lost-write", "write 1, write 2, read 1, read 1, read 1"
    ),
    "the first write is lost, and reads return nil": ("lost-write", "write 1, read nil, read nil"),
    "the newer value is read only once": (
        "stale-read", "write 1, write 2, read 2, read 1, read 1, write 3, read 3"
    ),
    "the newer value is never read, but there is only one read before the next write": (
        "stale-read", "write 1, write 2, read 1, write 3, read 3"
    ),
    "the lost value was read from an earlier write": (
        "lost-write", "write 2, read 2, write 1, write 2, read 1, read 1"
    ),
    "a cas succeeds on an overwritten value": ("lost-write", "write 1, write 2, cas 1>5"),
    "an unacknowledged write was read before the lost one": (
        "lost-write", "write 1, write? 2, read 2, write 3, read 1, read 1"
    ),
    "a failed cas would have kept the value": ("garbage-read", "write 2, cas! 1>1, cas 1>3"),
    "phantom": ("garbage-read", "write 1, read 77"),
    "observed by a failed cas": ("garbage-read", "write 1, cas! 5>6 saw=8"),
    "failed": ("failed-write-visible", "write! 1, read 1"),
    "failed cas": ("failed-write-visible", "write 1, cas! 1>4, read 4"),
    "a failed write is read before it is retried": (
        "failed-write-visible", "write! 1, read 1, write 1"
    ),
    "future": ("future-read", "read 1, write 1"),
    "a write fails after its value was read": ("future-read", "read 1, write! 1"),
    "two cas calls succeed on the same value": ("not-linearizable", (
    "write 1, 1 cas 1>2 .., 2 cas 1>3 .., 1 ok, 2 ok")),
}  # fmt: skip


@pytest.mark.parametrize("name", KINDS)
def test_violations_get_the_expected_kind(name):
    kind, script = KINDS[name]
    result = check(script)
    anomaly = result.anomalies[0]
    assert (result.verdict, anomaly.kind) == ("invalid", kind), anomaly.explanation
    assert "\n" not in anomaly.explanation
    assert anomaly.explanation in result.summary
    assert check(script) == result


def test_violation_in_a_long_history_is_shrunk():
    before = [f"0 write {n}, 1 read {n}" for n in range(100, 160)]
    for model in ("cas-register", "register"):
        anomaly = check(", ".join([*before, STALE]), model).anomalies[0]
        assert anomaly.kind == "stale-read"
        assert len(anomaly.picture["ops"]) <= 4
        assert min(anomaly.ops) >= 240


def test_jit_violations_shrink_and_give_states_and_reasons():
    failed = [f"0 cas! {n}>{n + 1}" for n in range(30)]
    result = check(
        ", ".join(["5 write? 3", *failed, "0 write 9, 0 write 9, 2 read 9, 1 cas 4>5"]),
        engine="jit",
    )
    anomaly = result.anomalies[0]
    assert (result.kernel, anomaly.kind) == ("jit", "failed-write-visible")
    assert anomaly.explanation.startswith(
        'key "x": at 6.900 s, process 1 changed 4 to 5 with a cas'
    )
    assert len(anomaly.picture["ops"]) <= 3
    assert any("cas 4 to 5 needs the value 4" in reason for reason in anomaly.picture["why"])


def test_violation_is_explained_even_without_time_to_shrink():
    """With an exhausted budget the whole history is explained, without being shortened."""
    shape = HistoryProfile(calls=20_000, functions=("read", "write", "cas"), values=7)
    model = make_model("cas-register")
    past = synthetic(Random(5).stream("long"), shape)
    ops = [Op(process=77, type="invoke", f="cas", key="k0", value=[1, 1]),
           Op(process=77, type="ok", f="cas", key="k0", value=[1, 1])]  # fmt: skip
    whole = History(msgspec.structs.replace(op, index=-1) for op in [*past, *ops])
    calls = calls_of(whole, model)
    outcome = Outcome(verdict="invalid", engine="jit", failed_at=len(calls) - 1)
    anomaly = explain("k0", whole, calls, model, outcome, Budget(0.0))
    assert anomaly.ops[-1] == len(whole) - 1


def test_events_without_time_are_named_by_index():
    ops = [Op(process=0, type="invoke", f="read"), Op(process=0, type="ok", f="read", value=4)]
    result = LinearizableChecker("register").check(History(ops), {}, Budget(5))
    assert "at event 1, process 0 read 4" in result.summary


def test_valid_result_lists_the_indeterminate_operations_it_needs():
    result = check("write? 1, write? 5, read 1")
    assert result.verdict == "valid"
    assert (result.stats["crashed_needed"], result.stats["needed"]) == (1, [0])
    assert "1 indeterminate operation must have taken effect" in result.summary


@pytest.mark.parametrize(
    ("script", "model", "verdict"),
    [
        ("write 1, read nil", make_model("register"), "invalid"),
        ("write 1, read nil", make_model("register", nil_reads="wildcard"), "valid"),
        ("read 0", make_model("register"), "invalid"),
        ("read 0", make_model("register", initial=0), "valid"),
        ("write 1, delete nil, read nil", "kv", "valid"),
        ("write 1, delete nil, read 1", "kv", "invalid"),
        ("write 1, cas! 5>6 saw=nil", "cas-register", "invalid"),
        ("write 1, cas! 5>6", "cas-register", "valid"),
    ],
)
def test_semantics_of_the_register_models(script, model, verdict):
    assert check(script, model).verdict == verdict


def test_the_first_of_several_stale_reads_is_shown():
    history = scripted("write 1, write? 2, read 2, read 1, read 1, read 1")
    (anomaly,) = LinearizableChecker("register").check(history, {}, Budget(5)).anomalies
    assert anomaly.detected_at == 7


def keys_of(*scripts):
    """Concatenate the scripts into one history, each on its own key."""
    ops = [op for n, script in enumerate(scripts) for op in scripted(script, key=f"k{n}")]
    return History(msgspec.structs.replace(op, index=-1) for op in ops)


def test_invalid_keys_are_listed_in_order_of_detection():
    history = keys_of("write 1", "write 1, write 2, read 1", "read 4", "write 1")
    result = LinearizableChecker("register").check(history, {}, Budget(5))
    assert [(anomaly.key, anomaly.kind) for anomaly in result.anomalies] == [
        ("k1", "lost-write"), ("k2", "garbage-read"),
    ]  # fmt: skip
    assert result.summary.endswith("; 2 keys are not linearizable")
    assert not result.undecided
    late = LinearizableChecker("register").check(history[:2], {}, Budget(0.0))
    assert (late.verdict, late.reason) == ("unknown", "budget")
    assert late.undecided == ('key "k0": not attempted',)


def test_invalid_keys_beyond_the_first_thousand_are_only_counted():
    history = keys_of(*["write 1, write 2, cas 2>3, read 1, read 1"] * 1100)
    result = LinearizableChecker("cas-register").check(history, {}, Budget(60))
    assert result.stats["anomalies"] == 1100
    assert [anomaly.key for anomaly in result.anomalies] == [f"k{n}" for n in range(1000)]
    assert {anomaly.kind for anomaly in result.anomalies} == {"stale-read"}
    assert "states" in result.anomalies[0].picture
    assert len(msgspec.json.encode(result)) < 1_000_000


def test_unsupported_function_does_not_hide_an_invalid_key():
    history = keys_of("read 4", "write 1, cas 1>2")
    result = LinearizableChecker("register").check(history, {}, Budget(5))
    assert [anomaly.key for anomaly in result.anomalies] == ["k0"]
    assert "does not support the function 'cas'" in result.undecided[0]


def test_invalid_requests_are_rejected():
    with pytest.raises(UnknownName, match="did you mean zones"):
        LinearizableChecker("register", engine="zone")
    with pytest.raises(UnknownName, match="did you mean cas-register"):
        make_model("casregister")
    with pytest.raises(RequestError, match="does not support the function 'cas'"):
        check("cas 1>2", "register")
    with pytest.raises(RequestError, match="\\[old, new\\]"):
        check("cas 1")
    with pytest.raises(RequestError, match="--engine auto"):
        check("write 1, write 1, read 1", engine="zones")
