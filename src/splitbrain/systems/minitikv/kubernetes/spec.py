"""The spec of the custom resource: the keys of ``cluster.toml``, and the resources of the Pods.

>>> spec = read_resource_spec({"cpus": 2, "resources": {"requests": {"memory": "1Gi"}}})
>>> spec.container_resources("n1")
{'requests': {'memory': '1Gi'}, 'limits': {'cpu': '2000m'}}
>>> spec.container_resources("pd1")
{'requests': {'memory': '1Gi'}}
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from fractions import Fraction
from typing import Any, Literal, TypeAlias

import msgspec

from splitbrain.systems.minitikv.reconcile.nodes import member_names
from splitbrain.systems.minitikv.reconcile.spec import ClusterSpec, InvalidSpec, spec_of

ResourceName: TypeAlias = Literal["cpu", "memory", "ephemeral-storage"]
QUANTITY = (
    r"([0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})([KMGTPE]i|[mkMGTPE]|[eE][-+]?[0-9]{1,2})?"
)
"""A Kubernetes quantity that is not negative: the number, and its suffix."""
_FACTORS = {
    "": Fraction(1),
    "m": Fraction(1, 1000),
    **{suffix: Fraction(1000**power) for power, suffix in enumerate("kMGTPE", start=1)},
    **{f"{suffix}i": Fraction(1024**power) for power, suffix in enumerate("KMGTPE", start=1)},
}


class Resources(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The requests and limits of a container, in the notation of Kubernetes."""

    requests: dict[ResourceName, int | str] = {}
    limits: dict[ResourceName, int | str] = {}


class ResourceSpec(ClusterSpec, frozen=True, kw_only=True):
    """The desired state of a cluster.

    Attributes:
        resources: requests and limits of each Pod.
        placement_driver_resources: replaces ``resources`` for the Pods of the placement driver.
    """

    resources: Resources = Resources()
    placement_driver_resources: Resources | None = None

    def container_resources(self, node: str) -> dict[str, dict[str, str]]:
        """The ``resources`` field of this node's container."""
        is_store = node not in member_names(self)
        chosen = (
            self.resources if is_store else self.placement_driver_resources or self.resources
        )
        limits = dict(chosen.limits)
        if is_store and self.cpus:
            limits["cpu"] = f"{max(1, self.cpus * 1000):.0f}m"
        return {
            kind: {name: str(value) for name, value in sorted(values.items())}
            for kind, values in (("requests", chosen.requests), ("limits", limits))
            if values
        }


def read_resource_spec(raw: Mapping[str, Any]) -> ResourceSpec:
    """Parse and check the ``spec`` of a custom resource.

    Raises:
        InvalidSpec: the spec is malformed, or Kubernetes would reject its Pods.
    """
    spec = spec_of(raw, ResourceSpec)
    if spec.cpus and "cpu" in spec.resources.limits:
        raise InvalidSpec(
            ("cpus",), "resources.limits.cpu sets the same limit; remove one of them"
        )
    _check_resources("resources", spec.container_resources("n1"))
    _check_resources("placement_driver_resources", spec.container_resources("pd1"))
    return spec


def _check_resources(field: str, resources: Mapping[str, Mapping[str, str]]) -> None:
    for kind, values in resources.items():
        for name, text in values.items():
            if not re.fullmatch(QUANTITY, text):
                problem = f"{text!r} is not a quantity; write it as 500m, 2 or 1Gi"
                raise InvalidSpec((field, kind, name), problem)
    for name, request in resources.get("requests", {}).items():
        limit = resources.get("limits", {}).get(name)
        if limit is not None and _amount(request) > _amount(limit):
            problem = f"{request} exceeds the limit, which is {limit}"
            raise InvalidSpec((field, "requests", name), problem)


def _amount(quantity: str) -> Fraction:
    """The value of a quantity.

    >>> [float(_amount(text)) for text in ("500m", "1.5Ki", "2k", "1e3")]
    [0.5, 1536.0, 2000.0, 1000.0]
    """
    match = re.fullmatch(QUANTITY, quantity)
    assert match is not None, "the quantity has been checked"
    suffix = match[2] or ""
    return Fraction(match[1]) * _FACTORS[suffix] if suffix in _FACTORS else Fraction(quantity)
