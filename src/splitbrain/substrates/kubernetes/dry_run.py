"""The output of ``--dry-run``: the pods and the permissions as comments, and then the RBAC."""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.contracts.spec import TestSpec
from splitbrain.substrates.kubernetes import permissions
from splitbrain.substrates.kubernetes.kubectl import Kubectl
from splitbrain.substrates.kubernetes.needs import Needs
from splitbrain.substrates.kubernetes.options import KubernetesOptions
from splitbrain.substrates.kubernetes.pods import Pod, is_deleted_in_back_off
from splitbrain.substrates.kubernetes.selection import select


def plan_lines(spec: TestSpec) -> list[str]:
    options, needs = KubernetesOptions.of(spec), Needs.of(spec)
    # A line break in an option must not turn a comment into YAML.
    comments = "\n".join(_comments(spec, options, needs)).splitlines()
    return [
        *(f"# {line}".rstrip() for line in comments),
        *permissions.rbac_lines(options, needs),
    ]


def _comments(spec: TestSpec, options: KubernetesOptions, needs: Needs) -> Iterator[str]:
    pods = select(options).pods
    yield f"Pods in the namespace {options.namespace} of the context {options.context}:"
    for node in spec.nodes:
        yield f"  {node}: {_describe(pods[node], needs) if node in pods else 'no pod yet'}"
    faults = [name for name in dict.fromkeys(spec.fault_names) if name != "all"]
    yield f"Faults: {', '.join(faults) or 'none'}"
    if "kill" in faults and any(is_deleted_in_back_off(pod, spec) for pod in pods.values()):
        yield "  A killed pod is deleted if the kubelet delays its restart."
    if needs.helpers or needs.relay:
        yield f"New pods in the namespace {options.helper_namespace}, from {options.helper_image}:"
    if needs.helpers:
        machines = ", ".join(sorted({pod.machine for pod in pods.values()} - {""}))
        yield f"  a helper on each of {machines}, which amounts to root on that machine"
    if needs.relay:
        yield "  a relay for the clients, without privileges"
    yield "Permissions:"
    required = permissions.required(options, needs)
    denied = permissions.denied(Kubectl(options.context), required)
    for permission in required:
        yield f"  {'MISSING' if permission in denied else 'granted'}  {permission}"
    yield ""
    yield "To create a service account with these permissions, pass this output to kubectl apply."


def _describe(pod: Pod, needs: Needs) -> str:
    containers = ", ".join(container.name for container in pod.containers)
    machine = pod.machine or "no machine"
    text = f"{pod.name} on {machine} {pod.describe_state()}; containers: {containers}"
    if pod.empty_dirs and (needs.deletion or needs.eviction):
        text += f"; a replacement starts with empty {', '.join(pod.empty_dirs)}"
    return text
