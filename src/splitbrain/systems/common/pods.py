"""What the bundled databases share on Kubernetes."""

from __future__ import annotations

from typing import Final

from splitbrain import TestSpec, Timeouts

ROLE_TIMEOUT_S: Final = 2.0
"""The time within which a pod must respond to count as a leader."""
OPERATOR_TIMEOUTS: Final = Timeouts(election_s=10.0, operation_s=4.0)
"""Patroni and Sentinel wait 30 s by default, and a fault that is meant to cause a failover lasts
three election timeouts."""


def has_existing_replicas(spec: TestSpec) -> bool:
    """Whether the nodes are several existing servers, any of which may become the primary."""
    return spec.traits.controls_endpoints and len(spec.nodes) > 1
