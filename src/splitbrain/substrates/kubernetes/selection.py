"""Finds the pods that the user has selected, before a test starts."""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

import msgspec

from splitbrain.errors import HostError, RequestError
from splitbrain.substrates.kubernetes.kubectl import ApiError, Kubectl, Object, path
from splitbrain.substrates.kubernetes.options import KubernetesOptions
from splitbrain.substrates.kubernetes.pods import Pod, by_node

PODS_MAX: Final = 50
_CACHE_S: Final = 10
"""A hunt validates hundreds of tests in a row, and must not list the pods for each."""
_TERM: Final = re.compile(r"(!?)\s*([\w./-]+)\s*(?:(!=|==?|in|notin)\s*(\(.*?\)|[^,]*))?")
_OPERATORS: Final = {
    "In": "{key} in ({values})",
    "NotIn": "{key} notin ({values})",
    "Exists": "{key}",
    "DoesNotExist": "!{key}",
}


class Selection(msgspec.Struct, frozen=True, kw_only=True):
    """The selected pods.

    Attributes:
        selector: the labels, in the syntax of ``--selector``.
        url: lists the pods that have the labels.
        controller: the controller that the pods must also have, or "" for any.
        nodes: the names of the nodes. A StatefulSet may not have created all of their pods yet.
        pods: the existing pods, by node.
    """

    selector: str
    url: str
    controller: str
    nodes: tuple[str, ...]
    pods: Mapping[str, Pod]


def select(options: KubernetesOptions) -> Selection:
    """Find the pods.

    Raises:
        RequestError: the options are incomplete, or select no pods or too many.
        HostError: the cluster is unreachable, or does not permit listing the pods.
    """
    options.validate()
    kubectl, period = Kubectl(options.context), time.monotonic() // _CACHE_S
    try:
        selection = _select(
            kubectl, options.namespace, options.selector, options.statefulset, period
        )
    except ApiError as error:
        if error.has_reason("BadRequest", "NotFound") or "context was not found" in str(error):
            raise RequestError(str(error)) from None
        if error.has_reason("Forbidden"):
            raise HostError(
                f"{error}. To print the roles that this test needs, an administrator can run "
                "it with --dry-run"
            ) from None
        raise
    for pod in selection.pods.values():
        names = [container.name for container in pod.containers]
        if options.container and options.container not in names:
            raise RequestError(
                f"invalid value {options.container!r} for option kubernetes.container: the "
                f"containers of {pod.name} are {', '.join(names)}",
                option="kubernetes.container",
            )
        containers = pod.containers_named(options.container)
        volumes = sorted({mount.volume for each in containers for mount in each.mounts})
        if options.data_volume and options.data_volume not in volumes:
            raise RequestError(
                f"invalid value {options.data_volume!r} for option kubernetes.data-volume: "
                f"expected a writable volume of {pod.name} ({', '.join(volumes) or 'it has none'})",
                option="kubernetes.data-volume",
            )
    return selection


@lru_cache(maxsize=1)
def _select(
    kubectl: Kubectl, namespace: str, selector: str, statefulset: str, _period: float
) -> Selection:
    controller = ""
    replicas: list[str] = []
    if statefulset:
        spec = kubectl.get_blocking(path(namespace, "statefulsets", statefulset))["spec"]
        selector, controller = selector_text(spec["selector"]), f"StatefulSet/{statefulset}"
        first = spec.get("ordinals", {}).get("start", 0)
        replicas = [f"{statefulset}-{first + number}" for number in range(spec["replicas"])]
    url = path(namespace, "pods", labelSelector=selector)
    listed = map(Pod.of, kubectl.get_blocking(url)["items"])
    pods = by_node(pod for pod in listed if controller in ("", pod.controller))
    nodes = tuple(replicas or pods)
    if not 0 < len(nodes) <= PODS_MAX:
        raise RequestError(
            f"{controller or selector} selects {len(nodes)} pods in the namespace {namespace}, "
            f"but a test needs from 1 to {PODS_MAX}. To see the pods, run: kubectl get pods "
            f"--namespace {namespace} --show-labels"
        )
    return Selection(selector=selector, url=url, controller=controller, nodes=nodes, pods=pods)


def selector_text(selector: Object) -> str:
    """Convert a label selector in an object to the syntax of ``--selector``.

    >>> tier = {"key": "tier", "operator": "NotIn", "values": ["a", "b"]}
    >>> selector_text({"matchLabels": {"app": "db"}, "matchExpressions": [tier]})
    'app=db,tier notin (a,b)'
    """
    terms = [f"{key}={value}" for key, value in selector.get("matchLabels", {}).items()]
    for expression in selector.get("matchExpressions", ()):
        values = ",".join(expression.get("values", ()))
        terms.append(
            _OPERATORS[expression["operator"]].format(key=expression["key"], values=values)
        )
    return ",".join(terms)


def selector_object(text: str) -> Object:
    """Convert a ``--selector`` that the API server has accepted to the form that objects use.

    >>> selector_text(selector_object("app==db, tier notin (a, b),x!=1,!y,example.com/z"))
    'app in (db),tier notin (a,b),x notin (1),!y,example.com/z'
    """
    expressions: list[Object] = []
    for negation, key, operator, values in _TERM.findall(text):
        if operator:
            name = "NotIn" if operator in ("!=", "notin") else "In"
            items = [each.strip() for each in values.strip("()").split(",")]
            expressions.append({"key": key, "operator": name, "values": items})
        else:
            expressions.append(
                {"key": key, "operator": "DoesNotExist" if negation else "Exists"}
            )
    return {"matchExpressions": expressions}
