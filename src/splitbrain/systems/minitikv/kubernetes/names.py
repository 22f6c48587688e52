"""Rules for the names that users choose, and the DNS domain of the Kubernetes cluster."""

from __future__ import annotations

import re

from splitbrain.errors import RequestError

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
    """Raise RequestError if no Service can have this name."""
    if len(name) > NAME_LENGTH_MAX or not re.fullmatch(CLUSTER_NAME, name):
        raise RequestError(
            f"{name!r} is not a valid cluster name; use at most {NAME_LENGTH_MAX} lowercase "
            "letters, digits and hyphens, starting with a letter and not ending with a hyphen"
        )


def check_namespace(name: str) -> None:
    """Raise RequestError if no namespace can have this name."""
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
    r"""The DNS domain of the Kubernetes cluster, from the search list in a Pod's resolv.conf.

    >>> cluster_domain("search svc.svc.example.org svc.example.org example.org\noptions ndots:5")
    'example.org'
    >>> cluster_domain("nameserver 127.0.0.53")
    'cluster.local'
    """
    match = re.search(r"^search\s+[^.\s]+\.svc\.(\S+)", resolv_conf, re.MULTILINE)
    return match[1].rstrip(".") if match else DEFAULT_DOMAIN
