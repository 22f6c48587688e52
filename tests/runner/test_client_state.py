"""Only clients that hold nothing between their operations may be replaced."""

import pytest
from msgspec.structs import replace

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.runner.catalog import builtin, make_workload


def state_of(base: str, **changes) -> str:
    """Return the state of a plugin's workload that is derived from a bundled one."""
    factory = builtin().workloads[base]
    workloads = {"mine": lambda spec: replace(factory(spec), **changes)}
    catalog = replace(builtin(), workloads=workloads)
    return make_workload(TestSpec(workload="mine"), catalog).client_state


@pytest.mark.parametrize(
    ("base", "changes", "expected"),
    [
        ("register", {"client_state": ""}, "stateless"),
        ("register", {"client_state": "stateful"}, "stateful"),
        ("register", {"functions": ("reserve",), "client_state": "stateless"}, "stateless"),
        ("register", {"functions": ("read", "reserve")}, "stateful"),
        ("register", {"functions": ()}, "stateful"),
        ("queue", {"functions": ("add", "read")}, "stateless"),
    ],
)
def test_a_plugin_gets_its_own_declaration_or_the_default(base, changes, expected):
    assert state_of(base, **changes) == expected


def test_an_invalid_declaration_is_rejected():
    with pytest.raises(RequestError, match="invalid value False for client_state"):
        state_of("register", client_state=False)
