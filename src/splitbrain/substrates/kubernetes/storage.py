"""Decides which faults would discard the data of a pod.

A restarted container loses everything outside its volumes. A replaced pod also loses the volumes that
are not persistent.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.substrates.kubernetes.needs import ends_back_off
from splitbrain.substrates.kubernetes.options import KubernetesOptions
from splitbrain.substrates.kubernetes.pods import Container, Mount, Pod

Usage = Mapping[tuple[str, str], bool]
"""Whether a container keeps data at a mount path, by its name and the path, where that is known."""
ROOT: Final = "/"
"""The path that stands for a container's own file system."""
_ALLOW: Final = "To allow that, add --option kubernetes.disposable=true"


class Storage(msgspec.Struct, frozen=True):
    """Where one pod keeps its data. The ``why_no`` methods return "" if the fault is allowed."""

    pod: Pod
    options: KubernetesOptions
    usage: Usage = {}

    def why_no_kills(self) -> str:
        loss = self._loss(self._containers(), is_replaced=False)
        return self.pod.why_no_kills() or self._refusal(
            f"killing or deleting {self.pod.name} could", loss
        )

    def why_no_deletion(self) -> str:
        loss = self._loss(self._containers(), is_replaced=True)
        cause = f"deleting {self.pod.name} could"
        return self.pod.why_no_deletion() or self._refusal(cause, loss)

    def why_no_stalls(self) -> str:
        """Pauses and link faults can make a liveness probe fail, which restarts its container."""
        probed = [each for each in self._containers() if "liveness" in each.probes]
        cause = f"a liveness probe could restart {self.pod.name} and"
        return self._refusal(cause, self._loss(probed, is_replaced=False))

    def is_deleted_in_back_off(self, spec: TestSpec) -> bool:
        """Whether a killed pod may be replaced. That must not lose more data than the kill did."""
        return ends_back_off(spec) and self.is_persistent and not self.pod.why_no_deletion()

    @property
    def is_persistent(self) -> bool:
        return not self._loss(self._containers(), is_replaced=True)

    def describe(self) -> str:
        containers = self._containers()
        if loss := self._loss(containers, is_replaced=False):
            return f"a kill or a deletion could discard the data, because {loss}"
        if loss := self._loss(containers, is_replaced=True):
            return f"a deletion could discard the data, because {loss}"
        mounts = [mount for each in containers for mount in self._data_mounts(each)]
        volumes = ", ".join(sorted({mount.volume for mount in mounts if mount.is_persistent}))
        return f"the data is on the volume {volumes}"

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
            mount for mount in container.mounts if self.usage.get((container.name, mount.path))
        ]

    def _loss(self, containers: list[Container], *, is_replaced: bool) -> str:
        """Return why data could be lost if the containers started again, or ""."""
        for container in containers:
            subject, mounts = f"the container {container.name}", self._data_mounts(container)
            if not container.mounts:
                return f"{subject} has no writable volume"
            if not self.options.data_volume:
                paths = (ROOT, *(mount.path for mount in container.mounts))
                if any((container.name, path) not in self.usage for path in paths):
                    return f"the open files of {subject} could not be inspected"
                if self.usage[container.name, ROOT]:
                    return f"{subject} writes to a file outside its volumes"
            if not mounts:
                volumes = ", ".join(sorted({mount.volume for mount in container.mounts}))
                return f"{subject} does not appear to keep data on its volumes ({volumes})"
            for mount in mounts:
                if is_replaced and not mount.is_persistent:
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
