"""What the bundled databases share on Kubernetes."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Final

from splitbrain.contracts.clients import RELAY
from splitbrain.contracts.declarations import Timeouts
from splitbrain.contracts.spec import TestSpec

ROLE_TIMEOUT_S: Final = 2.0
"""The time within which a pod must respond to count as a leader."""
OPERATOR_TIMEOUTS: Final = Timeouts(election_s=10.0, operation_s=4.0)
"""Patroni and Sentinel wait 30 s by default, and a fault that is meant to cause a failover lasts
three election timeouts."""


def has_several_pods(spec: TestSpec) -> bool:
    return spec.traits.has_pods and len(spec.nodes) > 1


@contextlib.contextmanager
def connecting_to_pod(node: str) -> Iterator[None]:
    """Lead the current task's new connections to one pod, whichever host they name.

    The driver still sees the host in ``--endpoints``, which certificates and password files name.
    """
    relay = RELAY.get()
    assert relay is not None
    token = RELAY.set(lambda _, port: relay(node, port))
    try:
        yield
    finally:
        RELAY.reset(token)
