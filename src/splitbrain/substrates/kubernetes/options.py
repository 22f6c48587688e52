"""The options of ``--on kubernetes``."""

from __future__ import annotations

import re
from typing import Final, Literal

from splitbrain.contracts.option import Options, option
from splitbrain.errors import RequestError

IN_CLUSTER: Final = "in-cluster"
"""The context that stands for the service account of the pod in which splitbrain runs."""
READY_S: Final = 120.0
"""The default of ``ready-seconds`` for pods."""
_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")


class KubernetesOptions(Options):
    context: str = option("", "The context in the kubeconfig. Equivalent to --context.")
    namespace: str = option("", "The namespace of the pods. Equivalent to --namespace.")
    selector: str = option("", "The labels of the pods. Equivalent to --selector.")
    statefulset: str = option("", "The StatefulSet of the pods. Equivalent to --statefulset.")
    container: str = option(
        "", "The container that runs the database. By default, faults strike all containers."
    )
    api_server: Literal["majority", "all"] = option(
        "majority", "Which pods can still reach the API server during a partition."
    )
    isolation: Literal["full", "selected"] = option(
        "full",
        "What the minority of a partition is cut off from. With 'full', that is everything except "
        "the test's clients and the kubelet. With 'selected', or with kubernetes.api-server=all, "
        "it still reaches unselected pods and other hosts.",
    )
    expected_exit: str = option(
        "",
        "A regular expression for log lines after which a container exits by design, for example "
        "because it cannot reach a peer or the API server.",
    )
    back_off: Literal["auto", "replace", "wait"] = option(
        "auto",
        "What to do if the kubelet delays the restart of a killed container for more than 20 s. "
        "With 'replace', a pod that has a persistent volume is deleted, which ends the delay. "
        "With 'auto', it is deleted only in a test that has the fault delete, evict or restart.",
    )
    privileged: bool = option(
        False,
        "Allow the helper pods that inject kills, pauses and network faults, and that amount to "
        "root on their machines. This is not needed if their namespace is already labeled privileged.",
    )
    disposable: bool = option(
        False, "Allow faults that could discard a pod's data, because no volume preserves it."
    )
    data_volume: str = option(
        "",
        "The volume that holds all of the database's data. By default, splitbrain looks at the "
        "files that the containers have open.",
    )
    indirect: bool = option(
        False,
        "Allow --endpoints that do not lead directly to the selected pods, such as a pooler.",
    )
    readiness: bool = option(
        True,
        "Wait until all pods are ready, before the test and after faults. Turn this off if some "
        "pods are never ready by design.",
    )
    clients: Literal["auto", "relay", "direct"] = option(
        "auto",
        "Whether clients connect through a relay pod. With 'auto', they do unless the context "
        "is in-cluster.",
    )
    helper_image: str = option(
        "docker.io/library/python:3.13-slim",
        "The image of the helper and relay pods. It must contain python3, version 3.9 or later.",
    )
    helper_namespace: str = option("splitbrain", "The namespace of the helper and relay pods.")
    helper_patch: str = option(
        "",
        "A patch for the helper and relay pods, as for kubectl patch, in JSON or YAML. The value "
        "can also be the name of a file.",
    )

    @property
    def uses_relay(self) -> bool:
        if self.clients == "auto":
            return self.context != IN_CLUSTER
        return self.clients == "relay"

    @property
    def isolates_fully(self) -> bool:
        return self.isolation == "full" and self.api_server == "majority"

    def validate(self) -> None:
        """Raise RequestError unless the options select pods explicitly."""
        if not self.namespace:
            raise RequestError(
                "--on kubernetes requires the pods' namespace. Add --namespace NAME",
                setting="on",
            )
        if bool(self.selector.strip()) == bool(self.statefulset):
            raise RequestError(
                "--on kubernetes requires either --selector LABELS, such as app=postgres, or "
                "--statefulset NAME",
                setting="on",
            )
        names = {
            "--namespace": self.namespace,
            "--statefulset": self.statefulset,
            "option kubernetes.helper-namespace": self.helper_namespace,
        }
        for flag, name in names.items():
            if name and not _NAME.fullmatch(name):
                raise RequestError(
                    f"invalid value {name!r} for {flag}: expected lowercase letters, digits "
                    "and hyphens",
                    setting=flag.removeprefix("--"),
                )
        if self.helper_namespace == self.namespace:
            raise RequestError(
                f"the helper pods need a separate namespace, but {self.namespace} contains "
                "the database. Choose another with --option kubernetes.helper-namespace=NAME"
            )
        try:
            re.compile(self.expected_exit)
        except re.error as error:
            raise RequestError(
                f"invalid regular expression {self.expected_exit!r} for the option "
                f"kubernetes.expected-exit: {error.msg}"
            ) from None
        if not self.context:
            raise RequestError(
                "--on kubernetes injects faults into running pods, so it requires the name of "
                "the cluster's context. Add --context NAME (see 'kubectl config get-contexts'), "
                f"or --context {IN_CLUSTER} inside a pod",
                setting="on",
            )


KubernetesOptions._qualify("kubernetes")
