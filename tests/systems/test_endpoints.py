"""Tests of ``--endpoints``: URL parsing, and errors that must not reveal secrets."""

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.systems.endpoints import endpoints_of, tls_of

SCHEMES = {"redis": 6379, "rediss": 6380}


def parse(text):
    return endpoints_of(TestSpec(workload="register", options={"endpoints": text}), SCHEMES)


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
        tls_of(second)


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
