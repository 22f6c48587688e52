"""The output of ``--dry-run``: the pods and the permissions as comments, and then the RBAC."""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.contracts.spec import TestSpec
from splitbrain.substrates.kubernetes import permissions
from splitbrain.substrates.kubernetes.admission import rejections
from splitbrain.substrates.kubernetes.helper_patch import PATCH_ADVICE
from splitbrain.substrates.kubernetes.kubectl import ApiError, Kubectl
from splitbrain.substrates.kubernetes.manifests import namespace_manifest, yaml_lines
from splitbrain.substrates.kubernetes.needs import Needs
from splitbrain.substrates.kubernetes.options import KubernetesOptions
from splitbrain.substrates.kubernetes.pods import Pod
from splitbrain.substrates.kubernetes.selection import select
from splitbrain.substrates.kubernetes.volume_usage import inspect_storage


def plan_lines(spec: TestSpec) -> list[str]:
    options, needs = KubernetesOptions.of(spec), Needs.of(spec)
    has_namespace = _has_helper_namespace(options)
    manifests = list(permissions.rbac_manifests(options, needs))
    if needs.helpers or not has_namespace:  # otherwise, applying it would remove its label
        manifests.insert(
            0, namespace_manifest(options.helper_namespace, is_privileged=needs.helpers)
        )
    # A line break in an option must not turn a comment into YAML.
    comments = "\n".join(
        _comments(spec, options, needs, has_namespace=has_namespace)
    ).splitlines()
    return [
        *(f"# {line}".rstrip() for line in comments),
        *(line for manifest in manifests for line in yaml_lines(manifest)),
    ]


def _has_helper_namespace(options: KubernetesOptions) -> bool:
    try:
        Kubectl(options.context).get_blocking(f"/api/v1/namespaces/{options.helper_namespace}")
    except ApiError as error:
        return not error.has_reason("NotFound")
    return True


def _comments(
    spec: TestSpec, options: KubernetesOptions, needs: Needs, *, has_namespace: bool
) -> Iterator[str]:
    pods = select(options).pods
    storages = inspect_storage(pods, options)
    yield f"Pods in the namespace {options.namespace} of the context {options.context}:"
    for node in spec.nodes:
        yield f"  {node}: {_describe(pods[node], needs) if node in pods else 'no pod yet'}"
        if node in pods:
            yield f"    {storages[node].describe()}"
    faults = [name for name in dict.fromkeys(spec.fault_names) if name != "all"]
    yield f"Faults: {', '.join(faults) or 'none'}"
    if "kill" in faults and any(
        each.is_deleted_in_back_off(spec) for each in storages.values()
    ):
        yield "  A killed pod is deleted if the kubelet delays its restart."
    if not (options.disposable or all(each.is_persistent for each in storages.values())):
        yield "  Faults that could discard data require --option kubernetes.disposable=true."
    machines = sorted({pod.machine for pod in pods.values()} - {""}) if needs.helpers else []
    if machines or needs.relay:
        yield from _own_pods(options, machines, has_namespace=has_namespace)
    yield "Permissions:"
    required = permissions.required(options, needs)
    denied = permissions.denied(Kubectl(options.context), required)
    for permission in required:
        yield f"  {'MISSING' if permission in denied else 'granted'}  {permission}"
    yield ""
    yield "To create a service account with these permissions, pass this output to kubectl apply."


def _own_pods(
    options: KubernetesOptions, machines: list[str], *, has_namespace: bool
) -> Iterator[str]:
    namespace = options.helper_namespace
    yield f"New pods in the namespace {namespace}, from {options.helper_image}:"
    if machines:
        yield f"  a helper on each of {', '.join(machines)}, which amounts to root on that machine"
        if not options.privileged:
            yield "  Helpers require --option kubernetes.privileged=true, or the namespace below."
    if options.uses_relay:
        yield "  a relay for the clients, without privileges"
        machines = [*machines, ""]
    yield "Admission:"
    if not has_namespace:
        yield f"  {namespace} does not exist yet, so these results are for the namespace default."
        namespace = "default"
    reasons = rejections(options, namespace, machines)
    yield from (f"  REJECTED  {reason}" for reason in reasons)
    yield f"  {PATCH_ADVICE}" if reasons else "  The API server admits these pods."


def _describe(pod: Pod, needs: Needs) -> str:
    containers = ", ".join(container.name for container in pod.containers)
    machine = pod.machine or "no machine"
    text = f"{pod.name} on {machine} {pod.describe_state()}; containers: {containers}"
    if pod.empty_dirs and (needs.deletion or needs.eviction):
        text += f"; a replacement starts with empty {', '.join(pod.empty_dirs)}"
    return text
