"""Tests of ``--endpoints``: URL parsing, and errors that must not reveal secrets."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.systems.endpoints import Endpoint

SCHEMES = {"redis": 6379, "rediss": 6380}


def parse(text):
    return Endpoint.parse_all(
        TestSpec(workload="register", options={"endpoints": text}), SCHEMES
    )


def test_url_is_parsed_into_host_port_user_and_options():
    first, second = parse("redis://me%40home@db.example/3, rediss://[::1]:7000?cafile=/ca.pem")
    assert (first.host, first.port, first.user, first.path) == (
        "db.example",
        6379,
        "me@home",
        "3",
    )
    assert (second.address, second.options) == ("[::1]:7000", {"cafile": "/ca.pem"})
    with pytest.raises(RequestError, match=r"/ca\.pem: No such file"):
        second.tls_context()


@pytest.mark.parametrize(
    "text",
    [
        "redis://me:hunter2@db/0",
        "redis://db?password=hunter2",
        "hunter2",
        "http://hunter2",
        "redis://a:hunter2",
        "redis://a:1,hunter2/0",
        "redis://hunter2:0",
    ],
)
def test_error_does_not_quote_the_rejected_address(text):
    with pytest.raises(RequestError) as error:
        parse(text)
    assert "hunter2" not in str(error.value)
    assert "--endpoints" in str(error.value)


@given(
    st.sampled_from(
        ["redis://me", "redis://", "me", "redis://a:1,redis://me", "redis://me@corp"]
    ),
    st.lists(st.sampled_from([*"?/#@:,;&=%[]()'\\ \né1x", "x://"]), min_size=1).map("".join),
)
@example("redis://me", "made?up")
@example("redis://me", "1234#up")
@example("redis://me", "1234?a=b")
@example("me", "12,34")
def test_password_with_any_character_is_rejected(user, password):
    if ("," in password and "://" in password) or (user == "me" and password.startswith("//")):
        password = f"x{password}"  # otherwise the text can be a valid list of URLs
    spec = TestSpec(workload="register", options={"endpoints": f"{user}:{password}@hidden:1/0"})
    for check in (Endpoint.addresses, lambda spec: Endpoint.parse_all(spec, SCHEMES)):
        with pytest.raises(RequestError, match="contains a password") as error:
            check(spec)
        assert "hidden" not in str(error.value)


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://a:1,b:2/db?user=me@example.com&passfile=/x",
        "mongodb://me@a:1/?tls=true&appName=@shop@",
        "redis://[::1]:1,redis://me@[::2]:1",
        "https://me@a:1?cafile=ca.pem,https://me@b:1?cafile=ca.pem",
        "me@tcp(a:1)/db,me@tcp(b:1)/db",
    ],
)
def test_address_without_a_password_is_accepted(text):
    assert (
        ",".join(Endpoint.addresses(TestSpec(workload="set", options={"endpoints": text})))
        == text
    )


def test_password_is_rejected_even_if_the_system_ignores_the_address():
    spec = TestSpec(workload="queue", system="nats", options={"endpoints": "nats://me:x@a:1"})
    with pytest.raises(RequestError, match="contains a password"):
        resolve(spec, builtin())
