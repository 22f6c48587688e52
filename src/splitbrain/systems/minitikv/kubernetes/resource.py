"""The custom resource ``MinitikvCluster``: its names, its spec and its definition.

The spec has the keys of ``cluster.toml``, plus the resources of the Pods:

>>> spec = read_resource_spec({"cpus": 2, "resources": {"requests": {"memory": "1Gi"}}})
>>> spec.container_resources("n1")
{'requests': {'memory': '1Gi'}, 'limits': {'cpu': '2000m'}}
>>> spec.container_resources("pd1")
{'requests': {'memory': '1Gi'}}

The API server validates the name and each individual field against a schema that is derived from
``ResourceSpec``. The operator reports contradictions between fields in the ``Degraded`` condition.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from fractions import Fraction
from typing import Any, Literal, TypeAlias, get_args

import msgspec

from splitbrain.contracts.documents import describe
from splitbrain.errors import RequestError
from splitbrain.systems.minitikv.reconcile.spec import (
    SITE,
    ClusterSpec,
    InvalidSpec,
    Recovery,
    Rule,
    member_names,
    spec_of,
)

GROUP = "minitikv.splitbrain"
VERSION = "v1alpha1"
KIND = "MinitikvCluster"
PLURAL = "minitikvclusters"


# -- names that users choose -------------------------------------------------------------------

NAME_LENGTH_MAX = 63
CLUSTER_NAME = "[a-z]([-a-z0-9]*[a-z0-9])?"
"""A cluster's name is also the name of its Service, which must be an RFC 1035 label."""
DEFAULT_DOMAIN = "cluster.local"

_NAMESPACE = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
_PATH_PART = r"[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*"
_IMAGE = re.compile(
    r"(([A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9A-Fa-f:]+\])(:\d+)?/)?"
    rf"{_PATH_PART}(/{_PATH_PART})*"
    r"(:\w[\w.-]{0,127})?(@[a-z0-9]+:[0-9a-f]{32,})?",
    re.ASCII,
)


def check_cluster_name(name: str) -> None:
    """Raise RequestError if the name is not valid for a Service."""
    if len(name) > NAME_LENGTH_MAX or not re.fullmatch(CLUSTER_NAME, name):
        raise RequestError(
            f"{name!r} is not a valid cluster name; use at most {NAME_LENGTH_MAX} lowercase "
            "letters, digits and hyphens, starting with a letter and not ending with a hyphen"
        )


def check_namespace(name: str) -> None:
    """Raise RequestError if the name is not valid for a namespace."""
    if len(name) > NAME_LENGTH_MAX or not re.fullmatch(_NAMESPACE, name):
        raise RequestError(
            f"{name!r} is not a valid namespace; use at most {NAME_LENGTH_MAX} lowercase "
            "letters, digits and hyphens, not starting or ending with a hyphen"
        )


def check_image(reference: str) -> None:
    """Raise RequestError if a container runtime would reject this image reference."""
    if not _IMAGE.fullmatch(reference):
        raise RequestError(
            f"{reference!r} is not a valid image reference; write it as REGISTRY/NAME:TAG, "
            "with a lowercase name"
        )


def cluster_domain(resolv_conf: str) -> str:
    r"""Return the Kubernetes DNS domain, based on the search list in a Pod's resolv.conf.

    >>> cluster_domain("search svc.svc.example.org svc.example.org example.org\noptions ndots:5")
    'example.org'
    >>> cluster_domain("nameserver 127.0.0.53")
    'cluster.local'
    """
    match = re.search(r"^search\s+[^.\s]+\.svc\.(\S+)", resolv_conf, re.MULTILINE)
    return match[1].rstrip(".") if match else DEFAULT_DOMAIN


# -- the spec ----------------------------------------------------------------------------------

ResourceName: TypeAlias = Literal["cpu", "memory", "ephemeral-storage"]
QUANTITY = (
    r"([0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})([KMGTPE]i|[mkMGTPE]|[eE][-+]?[0-9]{1,2})?"
)
"""Matches a non-negative Kubernetes quantity. The groups are the number and its suffix."""
_FACTORS = {
    "": Fraction(1),
    "m": Fraction(1, 1000),
    **{suffix: Fraction(1000**power) for power, suffix in enumerate("kMGTPE", start=1)},
    **{f"{suffix}i": Fraction(1024**power) for power, suffix in enumerate("KMGTPE", start=1)},
}


class Resources(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The requests and limits of a container, in Kubernetes notation."""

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
        """Return the ``resources`` field of this node's container."""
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
            ("cpus",),
            "the CPU limit is set by both cpus and resources.limits.cpu; remove one of them",
        )
    _check_resources("resources", spec.container_resources("n1"))
    _check_resources("placement_driver_resources", spec.container_resources("pd1"))
    return spec


def _check_resources(field: str, resources: Mapping[str, Mapping[str, str]]) -> None:
    for kind, values in resources.items():
        for name, text in values.items():
            if not re.fullmatch(QUANTITY, text):
                problem = (
                    f"{text!r} is not a valid quantity; expected a value such as 500m, 2 or 1Gi"
                )
                raise InvalidSpec((field, kind, name), problem)
    for name, request in resources.get("requests", {}).items():
        limit = resources.get("limits", {}).get(name)
        if limit is not None and _amount(request) > _amount(limit):
            problem = f"{request} exceeds the limit, which is {limit}"
            raise InvalidSpec((field, "requests", name), problem)


def _amount(quantity: str) -> Fraction:
    """Parse a quantity.

    >>> [float(_amount(text)) for text in ("500m", "1.5Ki", "2k", "1e3")]
    [0.5, 1536.0, 2000.0, 1000.0]
    """
    match = re.fullmatch(QUANTITY, quantity)
    assert match is not None, "the quantity has been checked"
    suffix = match[2] or ""
    return Fraction(match[1]) * _FACTORS[suffix] if suffix in _FACTORS else Fraction(quantity)


# -- the definition ----------------------------------------------------------------------------

_KINDS = {kind.__name__: kind for kind in (ResourceSpec, Resources, Recovery, Rule)}
_TYPES = {str: "string", int: "integer", float: "number"}


def definition() -> dict[str, Any]:
    """Return the CustomResourceDefinition."""
    version = {
        "name": VERSION,
        "served": True,
        "storage": True,
        "subresources": {"status": {}},
        "additionalPrinterColumns": [
            _column("Ready", "string", '.status.conditions[?(@.type=="Ready")].status'),
            _column(
                "Stores", "integer", ".status.readyStores", "Number of stores that respond."
            ),
            _column("Wanted", "integer", ".status.wantedStores", "Desired number of stores."),
            _column("Regions", "integer", ".status.regions"),
            _column("Status", "string", ".status.message"),
            _column("Age", "date", ".metadata.creationTimestamp"),
        ],
        "schema": {
            "openAPIV3Schema": {
                "description": "A minitikv cluster that is managed by the operator.",
                "type": "object",
                "required": ["spec"],
                "properties": {"metadata": _METADATA, "spec": spec_schema(), "status": _STATUS},
            }
        },
    }
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{PLURAL}.{GROUP}"},
        "spec": {
            "group": GROUP,
            "scope": "Namespaced",
            "names": {
                "kind": KIND,
                "listKind": f"{KIND}List",
                "plural": PLURAL,
                "singular": KIND.lower(),
                "shortNames": ["minitikv"],
            },
            "versions": [version],
        },
    }


def _column(name: str, kind: str, path: str, description: str = "") -> dict[str, str]:
    column = {"name": name, "type": kind, "jsonPath": path}
    return {**column, "description": description} if description else column


# -- schemas -------------------------------------------------------------------------------------


def spec_schema() -> dict[str, Any]:
    """Return the structural schema of ``spec``.

    The schema has no defaults. The API server would write them into each resource, which would then
    keep them even if a newer operator has different defaults.
    """
    _, definitions = msgspec.json.schema_components([ResourceSpec])
    for name, schema in definitions.items():
        describe(schema, _KINDS[name])
    definitions["Resources"]["properties"] = {"requests": _QUANTITIES, "limits": _QUANTITIES}
    definitions["ResourceSpec"]["properties"]["sites"]["items"]["pattern"] = f"^{SITE.pattern}$"
    return _structural({"$ref": "#/$defs/ResourceSpec"}, definitions)


def _structural(schema: dict[str, Any], definitions: dict[str, Any]) -> dict[str, Any]:
    """Inline the references of a schema, and give every level a type."""
    if _INT_OR_STRING in schema:
        return dict(schema)
    if "anyOf" in schema:  # an optional field
        schema = {**schema, **next(inner for inner in schema["anyOf"] if "$ref" in inner)}
    if "$ref" in schema:
        target = definitions[schema["$ref"].rpartition("/")[2]]
        schema = {**target, **{key: schema[key] for key in schema if key != "$ref"}}
    kept_keys = {"type", "description", "minimum", "maximum", "enum", "pattern"}
    result = {key: value for key, value in schema.items() if key in kept_keys}
    if "enum" in schema:
        result["type"] = _TYPES[type(schema["enum"][0])]
    if "exclusiveMinimum" in schema:  # a number in JSON Schema, but a boolean in OpenAPI 3.0
        result |= {"minimum": schema["exclusiveMinimum"], "exclusiveMinimum": True}
    if "items" in schema:
        result["items"] = _structural(schema["items"], definitions)
    if "properties" in schema:
        result["properties"] = {
            name: _structural(inner, definitions)
            for name, inner in schema["properties"].items()
        }
    if schema.get("required"):
        result["required"] = schema["required"]
    return result


def _object(**properties: dict[str, Any]) -> dict[str, Any]:
    return {"type": "object", "properties": properties}


_STRING, _INTEGER = {"type": "string"}, {"type": "integer"}
_TIME = {"type": "string", "format": "date-time"}
_METADATA = _object(
    name={"type": "string", "maxLength": NAME_LENGTH_MAX, "pattern": f"^{CLUSTER_NAME}$"}
)
_INT_OR_STRING = "x-kubernetes-int-or-string"
_QUANTITY = {_INT_OR_STRING: True, "minimum": 0, "pattern": f"^{QUANTITY}$"}
_QUANTITIES = _object(**dict.fromkeys(get_args(ResourceName), _QUANTITY))
_STATUS = _object(
    observedGeneration=_INTEGER,
    message=_STRING,
    readyStores=_INTEGER,
    wantedStores=_INTEGER,
    wantedReason={
        **_STRING,
        "description": "Why a scaling rule requests more stores than the spec.",
    },
    regions=_INTEGER,
    applied={
        **_STRING,
        "description": "The spec that is in effect, as JSON. This is the latest valid spec.",
    },
    nodes={
        "type": "array",
        "items": _object(
            name=_STRING,
            membership={
                **_STRING,
                "description": "A store's membership: joining, up, leaving or gone.",
            },
            regions=_INTEGER,
            silentSince=_TIME,
            starting={"type": "boolean", "description": "The node's Pod has never been ready."},
        ),
    },
    conditions={
        "type": "array",
        "items": {
            **_object(
                type=_STRING,
                status={"type": "string", "enum": ["True", "False", "Unknown"]},
                reason=_STRING,
                message=_STRING,
                lastTransitionTime=_TIME,
                observedGeneration=_INTEGER,
            ),
            "required": ["type", "status", "reason", "message", "lastTransitionTime"],
        },
    },
)
