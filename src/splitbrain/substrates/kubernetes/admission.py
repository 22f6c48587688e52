"""Finds out whether the cluster would admit splitbrain's pods, without creating them."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Final

from splitbrain.substrates.kubernetes.helper_patch import patched, read_patch
from splitbrain.substrates.kubernetes.kubectl import ApiError, Kubectl, Object, path
from splitbrain.substrates.kubernetes.manifests import pod_manifest
from splitbrain.substrates.kubernetes.options import KubernetesOptions

_FACTORS: Final = {
    **{unit: Decimal(1000) ** n for n, unit in enumerate((*"num", "", *"kMGTPE"), -3)},
    **{f"{unit}i": Decimal(1024) ** n for n, unit in enumerate("KMGTPE", 1)},
}


def rejections(
    options: KubernetesOptions, namespace: str, machines: Sequence[str]
) -> list[str]:
    """Return why pods would be rejected. The machine "" stands for the relay."""
    kubectl, patch = Kubectl(options.context), read_patch(options.helper_patch)
    url = path(namespace, "pods", dryRun="All", fieldValidation="Strict")
    reasons, admitted = [], []
    for machine in machines:
        role = "helper" if machine else "relay"
        pod = patched(
            kubectl, pod_manifest(role, "dry-run", options.helper_image, machine), patch
        )
        try:
            response = kubectl.call_blocking("create", "--raw", url, "-f", "-", body=pod)
        except ApiError as error:
            reasons.append(f"the {role}: {error}")
        else:
            admitted.append(json.loads(response))
    try:
        quotas = kubectl.get_blocking(path(namespace, "resourcequotas"))["items"]
    except ApiError:  # no test requires this permission
        quotas = []
    reasons += [reason for quota in quotas for reason in _excesses(quota, admitted)]
    return list(dict.fromkeys(reasons))


def _excesses(quota: Object, pods: Sequence[Object]) -> Iterator[str]:
    """The API server compares each pod with a quota separately, but a test needs all at once."""
    if quota["spec"].get("scopes") or quota["spec"].get("scopeSelector"):
        return
    for resource, limit in quota["spec"].get("hard", {}).items():
        used = quota["status"].get("used", {}).get(resource, "0")
        needed = sum(_demand(pod, resource) for pod in pods)
        if needed and needed + _quantity(used) > _quantity(limit):
            yield (
                f"the {len(pods)} pods together exceed the quota {quota['metadata']['name']} "
                f"({resource}: {needed} needed, {used} of {limit} used)"
            )


def _demand(pod: Object, resource: str) -> Decimal:
    if resource in ("pods", "count/pods"):
        return Decimal(1)
    kind = "limits" if resource.startswith("limits.") else "requests"
    name = resource.removeprefix(f"{kind}.")
    amounts = (
        each["resources"].get(kind, {}).get(name, "0") for each in pod["spec"]["containers"]
    )
    return sum(map(_quantity, amounts), Decimal())


def _quantity(text: str) -> Decimal:
    """Parse a quantity that the API server has returned.

    >>> [float(_quantity(text)) for text in ("50m", "2", "1e3", "2Ki")]
    [0.05, 2.0, 1000.0, 2048.0]
    """
    number = re.sub(r"[a-zA-Z]+$", "", text)
    return Decimal(number) * _FACTORS[text.removeprefix(number)]
