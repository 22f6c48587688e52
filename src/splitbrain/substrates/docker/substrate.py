"""The substrate ``docker``: each node of a testbed is a container of one engine on this machine."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import RunInfo, Testbed
from splitbrain.errors import SplitbrainError
from splitbrain.substrates.docker.image import connect
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.packets.testbed import LINK_FAULTS, missing_link_faults
from splitbrain.substrates.real.testbed import RealSubstrate, RealTestbed

_NO_CONTROL_SOCKET = (
    "the program of an existing container has no control socket for this fault: leave it out"
)
_LIMITS_KEPT = "the limits of existing containers are not changed: leave it out"
_RELIABLE_DISK = (
    "the data of an existing container are on a disk that cannot fail or lose anything: let the test "
    "start its own containers, by --system"
)
_MOUNTS_NEED_ROOT = (
    "only root can mount a disk with faults that containers see: run splitbrain as root, or use --on "
    "local"
)
_DATA_KEPT = "the data of existing containers are not damaged: leave it out"
_IMPOSSIBLE_IF_ATTACHED = (
    ("clock", _NO_CONTROL_SOCKET),
    ("disk", _RELIABLE_DISK),
    ("power", _RELIABLE_DISK),
    ("cpu", _LIMITS_KEPT),
    ("oom", _LIMITS_KEPT),
    ("bit-flip", _DATA_KEPT),
    ("truncate", _DATA_KEPT),
)
"""Faults that existing containers cannot have: a part of the fault's name, and the reason."""


@functools.cache
def _missing() -> Mapping[Fault, str]:
    """The faults that are not possible here, and why.

    Cached, because an agent tries them in a new network namespace.
    """
    if sys.platform != "linux":
        return dict.fromkeys(Fault, "containers must be processes of this machine: use Linux")
    try:
        connect().close()
    except SplitbrainError as error:
        return dict.fromkeys(Fault, str(error))
    if os.geteuid() == 0 and shutil.which("nsenter"):
        return missing_link_faults()
    if shutil.which("docker"):
        return {}  # a helper container has what it needs in its image
    reason = "root and nsenter, or the command docker to start helper containers, are missing"
    return dict.fromkeys(LINK_FAULTS, reason)


class DockerSubstrate(RealSubstrate):
    """Containers on this machine; links are faulted packet by packet."""

    name = "docker"

    @property
    def missing_here(self) -> Mapping[Fault, str]:
        """The other faults, and how to make each possible."""
        return _missing()

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """The faults that existing containers cannot have.

        Raises:
            RequestError: an option of the substrate is malformed.
        """
        if not DockerOptions.from_spec(spec).attached:
            return {}
        return {
            fault: why
            for fault in Fault
            for part, why in _IMPOSSIBLE_IF_ATTACHED
            if part in str(fault)
        }

    def why_no_mounts(self, spec: TestSpec) -> str | None:
        """Why programs cannot have disks with faults in containers; None if they can."""
        return _MOUNTS_NEED_ROOT if os.geteuid() else super().why_no_mounts(spec)

    def rehearsal(
        self,
        spec: TestSpec,
        say: Callable[[str], None],
        ports: Sequence[str] = (),
        needs: Mapping[str, str] = {},
    ) -> Testbed:
        """A testbed that does nothing, but prints each command that it would run.

        Raises:
            RequestError: an option is malformed, or a container is not there.
            HostError: no engine answers, where it is asked which containers there are.
        """
        from splitbrain.substrates.docker.dryrun import rehearsal

        has_queue = Fault.DELAY not in self.missing
        return rehearsal(spec, say, ports, needs, has_queue=has_queue)

    async def _testbed(self, run: RunInfo) -> RealTestbed[Any]:
        options = DockerOptions.from_spec(run.spec)
        client = await asyncio.to_thread(connect)
        # These modules need the package docker; ``connect`` has raised an error if it is missing.
        from splitbrain.substrates.docker.borrowed import BorrowedTestbed
        from splitbrain.substrates.docker.testbed import CreatedTestbed, find_image

        try:  # before the testbed's time begins, because this may take minutes
            image = await asyncio.to_thread(find_image, client, options, run.needs)
        except BaseException:
            client.close()
            raise
        testbed_class = BorrowedTestbed if options.attached else CreatedTestbed
        return testbed_class(run, options, client, image)


def node_names(spec: TestSpec) -> tuple[str, ...]:
    """The names of the nodes that the options ``compose``, ``containers`` and ``port`` describe.

    Raises:
        RequestError: the options do not go together, or name no container.
        HostError: no engine answers, or these containers cannot be nodes.
    """
    options = DockerOptions.from_spec(spec)
    with contextlib.closing(connect()) as client:
        # This module needs the package docker; ``connect`` has raised an error if it is missing.
        from splitbrain.substrates.docker.borrowed import find_targets

        return tuple(target.node for target in find_targets(client, options))
