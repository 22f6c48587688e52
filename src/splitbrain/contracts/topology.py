"""Sites: which nodes are in which site, and how far apart sites are.

>>> spec = TestSpec(workload="append", nodes=("n1", "n2", "n3", "n4"), topology="3dc")
>>> [site_of(spec, node) for node in spec.nodes]
['dc1', 'dc2', 'dc3', 'dc1']
>>> distance_ms(spec, "n1", "n2"), distance_ms(spec, "n1", "n4")
(20.0, 0.0)
>>> site_of(TestSpec(workload="append"), "n1")
''
"""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random

TOPOLOGIES: Mapping[str, tuple[str, ...]] = {"3dc": ("dc1", "dc2", "dc3")}
"""The sites of each topology; nodes are assigned to them round-robin."""


def site_of(spec: TestSpec, node: str) -> str:
    """The site of a node; empty if the topology has none."""
    sites = TOPOLOGIES.get(spec.topology, ())
    return sites[spec.nodes.index(node) % len(sites)] if sites else ""


def distance_ms(spec: TestSpec, node: str, other: str) -> float:
    """How much longer a message takes between two nodes than within one site."""
    if site_of(spec, node) == site_of(spec, other):
        return 0.0
    return TestbedOptions.of(spec).site_delay_ms


def jitter_ms(spec: TestSpec, node: str, other: str) -> float:
    """The permanent jitter of a directed link: a fixed fraction of ``link-jitter-ms``.

    >>> spec = TestSpec(workload="append", options={"link-jitter-ms": 30}, seed=1)
    >>> round(jitter_ms(spec, "n1", "n2"), 1), round(jitter_ms(spec, "n2", "n1"), 1)
    (6.5, 7.2)
    """
    max_ms = TestbedOptions.of(spec).link_jitter_ms
    return max_ms and max_ms * Random(spec.seed).fraction("link-jitter", node, other)
