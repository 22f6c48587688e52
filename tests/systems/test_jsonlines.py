"""Tests of the JSON-lines protocol, and of the ``kv`` session that uses it."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.errors import NOT_REPORTED, Definite, HarnessError
from splitbrain.systems.jsonlines import (
    KvByMessages,
    Message,
    NotAMessage,
    decode,
    encode,
    error_of,
)

VALUES = st.integers(0, 3)
CALLS = st.one_of(
    st.tuples(st.just("get")),
    st.tuples(st.just("put"), VALUES),
    st.tuples(st.just("delete")),
    st.tuples(st.just("cas"), st.none() | VALUES, VALUES),
)


def node(state, body):
    """Reply like a correct store that includes the current value in a failed ``cas``."""
    key, kind = body["key"], body["type"]
    if kind == "write" or (
        kind == "cas" and key not in state and body.get("create_if_not_exists")
    ):
        state[key] = body.get("value", body.get("to"))
    elif key not in state:
        return {"type": "error", "code": 20}
    elif kind == "delete":
        del state[key]
    elif kind == "cas":
        if state[key] != body["from"]:
            return {"type": "error", "code": 22, "value": state[key]}
        state[key] = body["to"]
    return {"type": f"{kind}_ok", **({"value": state[key]} if kind == "read" else {})}


async def outcome(call):
    try:
        return await call
    except Definite as rejection:
        return rejection.code, rejection.observed


@given(st.lists(CALLS, max_size=12))
def test_session_behaves_like_a_register(calls):
    stored = {}

    async def ask(body):
        line = encode(Message(src="c1", dest="n1", body={"msg_id": 1, **body}))
        return node(stored, decode(line).body)

    async def run_calls():
        session, value = KvByMessages(ask), None
        for name, *arguments in calls:
            result = await outcome(getattr(session, name)("x", *arguments))
            if name == "cas" and arguments[0] != value:
                assert result == ("cas-mismatch", value)
            elif name == "get":
                assert result == value
            else:
                assert result is None
                value = arguments[-1] if arguments else None

    asyncio.run(run_calls())


def test_only_the_protocols_definite_codes_are_definite():
    for code in (*range(-1, 2000), None, "11", 11.0, True):
        is_definite = type(code) is int and code in {1, 10, 11, 12, 14, 20, 21, 22, 30}
        assert isinstance(error_of({"type": "error", "code": code}), Definite) == is_definite


def test_failed_cas_without_a_value_has_no_observation():
    assert error_of({"code": 22, "text": "expected 0"}).observed is NOT_REPORTED


@pytest.mark.parametrize("answer", [{"type": "write_ok"}, {"type": "read_ok"}])
def test_malformed_read_reply_is_not_treated_as_an_absent_key(answer):
    async def ask(_):
        return answer

    with pytest.raises(
        HarnessError, match=r"invalid reply to read: expected read_ok with 'value', got .*"
    ):
        asyncio.run(KvByMessages(ask).get("x"))


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        (b"Connected to 127.0.0.1:1\n", "'Connected to 127.0.0.1:1' is not a valid message"),
        (b"\xff\n", "is not a valid message"),
        (b'{"src": "n1", "dest": "c1"}\n', "`body`"),
        (b'{"src": "n1", "dest": "c1", "body": {}}\n', 'no "type"'),
        (
            b'{"src": "n1", "dest": "c1", "body": {"type": "a", "in_reply_to": "1"}}',
            "in_reply_to",
        ),
        (b"x" * 900, "xxx... *' is not a valid message"),
    ],
)
def test_invalid_line_is_quoted_in_the_error(line, problem):
    with pytest.raises(NotAMessage, match=problem):
        decode(line)
