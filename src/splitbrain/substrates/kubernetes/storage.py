"""Decides which faults would discard the data of a pod.

A restarted container loses everything outside its volumes. A replaced pod also loses the volumes that
are not persistent.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.substrates.kubernetes.needs import REPLACING_FAULTS
from splitbrain.substrates.kubernetes.options import KubernetesOptions
from splitbrain.substrates.kubernetes.pods import Container, Mount, Pod

Usage = Mapping[tuple[str, str], bool]
"""Whether a container keeps data at a mount path, by its name and the path, where that is known."""
_ALLOW: Final = "To allow that, add --option kubernetes.disposable=true"


class Storage(msgspec.Struct, frozen=True):
    """Where one pod keeps its data. The ``why_no`` methods return "" if the fault is allowed."""

    pod: Pod
    options: KubernetesOptions
    usage: Usage = {}

    def why_no_kills(self) -> str:
        loss = self._loss(self._containers(), is_replaced=False)
        return self.pod.why_no_kills() or self._refusal(
            f"killing or deleting {self.pod.name} would", loss
        )

    def why_no_deletion(self) -> str:
        loss = self._loss(self._containers(), is_replaced=True)
        cause = f"deleting {self.pod.name} would"
        return self.pod.why_no_deletion() or self._refusal(cause, loss)

    def why_no_stalls(self) -> str:
        """Pauses and link faults can make a liveness probe fail, which restarts its container."""
        probed = [each for each in self._containers() if "liveness" in each.probes]
        cause = f"a liveness probe could restart {self.pod.name} and"
        return self._refusal(cause, self._loss(probed, is_replaced=False))

    def is_deleted_in_back_off(self, spec: TestSpec) -> bool:
        """Whether a killed pod may be replaced. That must not lose more data than the kill did."""
        if (
            self.options.back_off == "wait"
            or self.pod.why_no_deletion()
            or not self.is_persistent
        ):
            return False
        if self.options.back_off == "replace" or not self.pod.empty_dirs:
            return True
        return not REPLACING_FAULTS.isdisjoint(spec.fault_names)

    @property
    def is_persistent(self) -> bool:
        return not self._loss(self._containers(), is_replaced=True)

    @property
    def is_assumed(self) -> bool:
        """Whether only the pod's specification indicates that a volume holds the data."""
        return not self.options.data_volume and any(
            (container.name, mount.path) not in self.usage
            for container in self._containers()
            for mount in self._data_mounts(container)
        )

    def describe(self) -> str:
        containers = self._containers()
        if loss := self._loss(containers, is_replaced=False):
            return f"a kill or a deletion discards the data, because {loss}"
        if loss := self._loss(containers, is_replaced=True):
            return f"a deletion discards the data, because {loss}"
        mounts = [mount for each in containers for mount in self._data_mounts(each)]
        volumes = ", ".join(sorted({mount.volume for mount in mounts if mount.is_persistent}))
        return (
            f"the data is {'assumed to be ' if self.is_assumed else ''}on the volume {volumes}"
        )

    def _containers(self) -> list[Container]:
        """Return the containers that may run the database."""
        containers = self.pod.containers_named(self.options.container)
        if self.options.data_volume:
            return list(filter(self._data_mounts, containers)) or containers
        return containers

    def _data_mounts(self, container: Container) -> list[Mount]:
        """Return the mounts that may hold the data."""
        if self.options.data_volume:
            return [
                each for each in container.mounts if each.volume == self.options.data_volume
            ]
        return [
            mount
            for mount in container.mounts
            if self.usage.get((container.name, mount.path), not mount.may_be_file)
        ]

    def _loss(self, containers: list[Container], *, is_replaced: bool) -> str:
        """Return why data would be lost if the containers started again, or ""."""
        for container in containers:
            subject, mounts = f"the container {container.name}", self._data_mounts(container)
            if not container.mounts:
                return f"{subject} has no writable volume"
            if not mounts:
                volumes = ", ".join(sorted({mount.volume for mount in container.mounts}))
                return f"{subject} does not appear to keep data on its volumes ({volumes})"
            if not is_replaced:
                continue
            has_persistent = any(mount.is_persistent for mount in mounts)
            for mount in mounts:
                holds_data = self.usage.get((container.name, mount.path), not has_persistent)
                if holds_data and not mount.is_persistent:
                    return f"{subject} uses the volume {mount.volume}, which is not persistent"
        return ""

    def _refusal(self, cause: str, loss: str) -> str:
        if not loss or self.options.disposable:
            return ""
        sentences = [f"{cause} discard its data, because {loss}", _ALLOW]
        containers = self._containers()
        if len(containers) > 1:
            sentences.append(
                "If another container runs the database, add --option kubernetes.container=NAME"
            )
        elif any(mount.is_persistent for each in containers for mount in each.mounts):
            sentences.append(
                "If one volume holds all of the data, add --option kubernetes.data-volume=NAME"
            )
        return ". ".join(sentences)
