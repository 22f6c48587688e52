"""The permissions that a test needs, and the RBAC objects that grant them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from splitbrain.errors import HostError
from splitbrain.substrates.kubernetes.kubectl import ApiError, Kubectl, Object
from splitbrain.substrates.kubernetes.manifests import SECURITY_LABEL
from splitbrain.substrates.kubernetes.needs import Needs
from splitbrain.substrates.kubernetes.options import KubernetesOptions

ACCOUNT: Final = "splitbrain"
_RBAC: Final = "rbac.authorization.k8s.io"
_GROUPS: Final = {"statefulsets": "apps", "endpointslices": "discovery.k8s.io"}


class Permission(NamedTuple):
    """One verb on one resource. ``name`` restricts it to a single object."""

    namespace: str
    resource: str
    verb: str
    name: str = ""

    def __str__(self) -> str:
        name = f" {self.name}" if self.name else ""
        return f"{self.verb} {self.resource}{name} in {self.namespace}"


def required(options: KubernetesOptions, needs: Needs) -> list[Permission]:
    permissions: list[Permission] = []

    def add(namespace: str, resource: str, *verbs: str, name: str = "") -> None:
        permissions.extend(Permission(namespace, resource, verb, name) for verb in verbs)

    add(options.namespace, "pods", "list", "watch")
    if needs.deletion:
        add(options.namespace, "pods", "delete")
    if needs.eviction:
        add(options.namespace, "pods/eviction", "create")
    add(options.namespace, "pods/log", "get")
    add(options.namespace, "events", "list", "watch")
    add(options.namespace, "services", "list")
    add(options.namespace, "endpointslices", "list")
    if options.statefulset:
        add(options.namespace, "statefulsets", "get", name=options.statefulset)
    if needs.helpers or needs.relay:
        add(options.helper_namespace, "pods", "create", "get", "list", "watch", "delete")
        add(options.helper_namespace, "pods/exec", "create")
    if needs.api_addresses:
        add("default", "services", "get", name="kubernetes")
        add("default", "endpointslices", "get", name="kubernetes")
    return permissions


def denied(kubectl: Kubectl, permissions: Sequence[Permission]) -> list[Permission]:
    """Ask the API server which of the permissions the user is missing. This changes nothing."""
    reviews = {"apiVersion": "v1", "kind": "List", "items": list(map(_review, permissions))}
    output = kubectl.call_blocking(
        "create",
        "--validate=false",
        "-f",
        "-",
        "-o",
        'jsonpath={.status.allowed}{" "}',
        body=reviews,
    )
    answers = zip(permissions, output.split(), strict=True)
    return [permission for permission, answer in answers if answer != b"true"]


def require_consent(kubectl: Kubectl, options: KubernetesOptions, needs: Needs) -> None:
    """Raise HostError unless the user or an administrator has allowed the test's helper pods."""
    if not needs.helpers or options.privileged:
        return
    try:
        namespace = kubectl.get_blocking(f"/api/v1/namespaces/{options.helper_namespace}")
    except ApiError as error:
        if error.has_reason("Forbidden"):  # an administrator has given this account its roles
            return
        if not error.has_reason("NotFound"):
            raise
    else:
        if namespace["metadata"].get("labels", {}).get(SECURITY_LABEL) == "privileged":
            return
    raise HostError(
        "kills, pauses and network faults need helper pods that amount to root on their machines, "
        f"and the cluster has no privileged namespace {options.helper_namespace} for them. To "
        "allow them, add --option kubernetes.privileged=true, or apply the output of --dry-run"
    )


def _review(permission: Permission) -> Object:
    resource, _, subresource = permission.resource.partition("/")
    attributes = {
        **permission._asdict(),
        "group": _GROUPS.get(resource, ""),
        "resource": resource,
        "subresource": subresource,
    }
    return {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": attributes},
    }


def rbac_manifests(options: KubernetesOptions, needs: Needs) -> Iterator[Object]:
    """Yield a service account, and roles with the required permissions."""
    account = {"name": ACCOUNT, "namespace": options.helper_namespace}
    yield {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": account}
    permissions = required(options, needs)
    if needs.helpers or needs.relay:
        # Without the first, kubectl falls back from WebSockets to SPDY, which some gateways reject.
        permissions.append(Permission(options.helper_namespace, "pods/exec", "get"))
        permissions.append(Permission(options.helper_namespace, "resourcequotas", "list"))
    for namespace in dict.fromkeys(permission.namespace for permission in permissions):
        metadata = {"name": options.helper_namespace, "namespace": namespace}
        rules = _rules([each for each in permissions if each.namespace == namespace])
        yield {
            "apiVersion": f"{_RBAC}/v1",
            "kind": "Role",
            "metadata": metadata,
            "rules": rules,
        }
        yield {
            "apiVersion": f"{_RBAC}/v1",
            "kind": "RoleBinding",
            "metadata": metadata,
            "roleRef": {"apiGroup": _RBAC, "kind": "Role", "name": metadata["name"]},
            "subjects": [{"kind": "ServiceAccount", **account}],
        }


def _rules(permissions: Sequence[Permission]) -> list[Object]:
    rules: dict[tuple[str, str], dict[str, list[str]]] = {}
    for _, resource, verb, name in permissions:
        empty = {"apiGroups": [_GROUPS.get(resource, "")], "resources": [resource], "verbs": []}
        rule = rules.setdefault((resource, name), empty)
        rule["verbs"].append(verb)
        if name:
            rule["resourceNames"] = [name]
    return list(rules.values())
