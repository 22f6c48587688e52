"""The NetworkPolicy that admits the agents' probes. splitbrain prints it, and never applies it."""

from __future__ import annotations

import contextlib

from splitbrain.substrates.kubernetes.kubectl import ApiError, Kubectl, path
from splitbrain.substrates.kubernetes.manifests import yaml_lines
from splitbrain.substrates.kubernetes.options import KubernetesOptions
from splitbrain.substrates.kubernetes.selection import select, selector_object, selector_text
from splitbrain.substrates.packets.net import AGENT_PORT


def policy_advice(options: KubernetesOptions) -> str:
    """Cover only directions that are restricted, because any other would become restricted too."""
    selector = select(options).selector
    directions = _restricted_directions(options, selector)
    advice = (
        "A NetworkPolicy restricts the pods. To admit the probes, apply this additional one:"
    )
    if not directions:
        directions = ["Ingress"]
        advice = (
            f"Allow UDP port {AGENT_PORT} between them, in both directions. Apply this policy only "
            "if another one already restricts their ingress, because it admits nothing else:"
        )
    pods = {"podSelector": selector_object(selector)}
    ports = [{"protocol": "UDP", "port": AGENT_PORT}]
    rules = {
        each.lower(): [{"from" if each == "Ingress" else "to": [pods], "ports": ports}]
        for each in directions
    }
    policy = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "splitbrain-probes", "namespace": options.namespace},
        "spec": {**pods, "policyTypes": directions, **rules},
    }
    return "\n".join((advice, *yaml_lines(policy), "---"))


def _restricted_directions(options: KubernetesOptions, selector: str) -> list[str]:
    """Return the directions in which policies are known to restrict all selected pods."""
    kubectl = Kubectl(options.context)

    def names(labels: str) -> set[str]:
        pods = kubectl.get_blocking(path(options.namespace, "pods", labelSelector=labels))
        return {pod["metadata"]["name"] for pod in pods["items"]}

    with contextlib.suppress(ApiError):  # no test requires the permission to list policies
        restricted: dict[str, set[str]] = {"Ingress": set(), "Egress": set()}
        for policy in kubectl.get_blocking(path(options.namespace, "networkpolicies"))["items"]:
            for direction in policy["spec"]["policyTypes"]:
                restricted[direction] |= names(selector_text(policy["spec"]["podSelector"]))
        return [direction for direction, pods in restricted.items() if names(selector) <= pods]
    return []
