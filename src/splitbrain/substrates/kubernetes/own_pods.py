"""Creates splitbrain's own pods, starts a program in each, and deletes them."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import secrets
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from splitbrain.errors import HostError
from splitbrain.substrates.kubernetes.helper_patch import (
    PATCH_ADVICE,
    RESOURCES_ADVICE,
    patched,
)
from splitbrain.substrates.kubernetes.kubectl import ApiError, Kubectl, Object, path
from splitbrain.substrates.kubernetes.manifests import (
    CONTAINER,
    RUN_LABEL,
    namespace_manifest,
    pod_manifest,
)
from splitbrain.substrates.kubernetes.pods import Pod
from splitbrain.substrates.kubernetes.tasks import Tasks
from splitbrain.substrates.package_tree import POD_PROGRAMS, zip_application

_START_S: Final = 180.0
"""This includes pulling the image."""
_CREATE_ATTEMPTS: Final = 10
_IMAGE_ERRORS: Final = ("ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName")
_EXITED: Final = "command terminated with exit code"
_TRACEBACK: Final = "Traceback (most recent call last):"
_LOADER: Final = """\
import ctypes, os, runpy, sys
archive, size = ctypes.CDLL(None).memfd_create(b"splitbrain", 1), int(sys.argv[1])
while size:
    size -= os.write(archive, os.read(0, size) or sys.exit(1))
runpy.run_path(f"/proc/self/fd/{archive}", run_name="__main__")
"""
"""Runs the zip application at the start of its input, so the image needs no splitbrain.

Some builds of Python have no ``os.memfd_create``. The flag is ``MFD_CLOEXEC``.
"""


class Session(NamedTuple):
    """The output and input of a program in a pod."""

    reader: asyncio.StreamReader
    write: Callable[[bytes], None]


class OwnPods:
    """The helper and relay pods of one run.

    Args:
        log: the file for the programs' error output.
        patch: the text of ``kubernetes.helper-patch``.
        is_privileged: whether to label the namespace as privileged, if it must be created.

    Attributes:
        relay_ips: the addresses of the relay pod, once it runs.
    """

    def __init__(
        self,
        kubectl: Kubectl,
        namespace: str,
        image: str,
        tasks: Tasks,
        log: str,
        *,
        patch: str,
        is_privileged: bool = False,
    ) -> None:
        self._is_privileged = is_privileged
        self.patch = patch
        self.relay_ips: tuple[str, ...] = ()
        self._kubectl = kubectl
        self._namespace = namespace
        self._image = image
        self._tasks = tasks
        self._log = Path(log)
        self._run = hashlib.sha256(kubectl.label.encode()).hexdigest()[:12]
        self._selector = f"{RUN_LABEL}={self._run}"
        self._url = path(namespace, "pods", labelSelector=self._selector)
        self._pods: dict[str, Object] = {}
        self._watch: asyncio.Task[None] | None = None

    async def list(self) -> Sequence[Object]:
        return tuple((await self._kubectl.get(self._url))["items"])

    async def delete(self, *, wait: bool) -> None:
        await self._kubectl.call(
            "delete",
            "pods",
            f"--namespace={self._namespace}",
            f"--selector={self._selector}",
            f"--wait={str(wait).lower()}",
            "--ignore-not-found",
        )

    @contextlib.asynccontextmanager
    async def session(self, module: str, machine: str = "") -> AsyncIterator[Session]:
        """Run a module of ``remote`` in a new helper pod on a machine, or else in a relay pod."""
        name = f"{'helper' if machine else 'relay'}-{self._run}-{secrets.token_hex(3)}"
        if self._watch is None:
            watch = self._kubectl.watch(self._url, self._on_list, self._on_change)
            self._watch = self._tasks.start(watch)
        manifest = pod_manifest(name, self._run, self._image, machine)
        await self._create(
            await asyncio.to_thread(patched, self._kubectl, manifest, self.patch)
        )
        pod = await self._await_start(name)
        if not machine:
            self.relay_ips = pod.ips
        archive = zip_application(f"{__package__}.remote.{module}", POD_PROGRAMS)
        target = (f"--namespace={self._namespace}", f"--container={CONTAINER}", name)
        command = ("python3", "-I", "-c", _LOADER, str(len(archive)))
        with self._log.open("ab") as log:
            execution = self._kubectl.process("exec", "-i", *target, "--", *command, stderr=log)
            async with execution as process:
                stdin, stdout = process.stdin, process.stdout
                assert stdin is not None
                assert stdout is not None

                def write(data: bytes) -> None:
                    if not stdin.is_closing():
                        stdin.write(data)

                write(archive)
                yield Session(stdout, write)

    def lost(self, what: str) -> HostError:
        """Return the error for a session that has ended early."""
        lines = self._log.read_text(encoding="utf-8", errors="replace").splitlines()
        if lines and lines[-1].startswith(_EXITED) and _TRACEBACK in lines:
            exception = next(line for line in reversed(lines) if not line.startswith(_EXITED))
            return HostError(
                f"the program in {what} has failed ({exception}). It requires Python 3.9 or later, "
                f"with the whole standard library. To replace {self._image}, add --option "
                "kubernetes.helper-image=IMAGE"
            )
        cause = f" ({lines[-1]})" if lines else ""
        return HostError(
            f"lost the connection to {what}{cause}, so the test cannot continue. Check the "
            f"connection to the cluster, and the events in the namespace {self._namespace}"
        )

    def _on_list(self, pods: Sequence[Object]) -> None:
        self._pods = {pod["metadata"]["name"]: pod for pod in pods}

    def _on_change(self, _change: str, pod: Object) -> None:
        self._pods[pod["metadata"]["name"]] = pod

    async def _create(self, manifest: Object) -> None:
        for attempts_left in reversed(range(_CREATE_ATTEMPTS)):
            try:
                return await self._kubectl.send(
                    "create", path(self._namespace, "pods", fieldValidation="Strict"), manifest
                )
            except ApiError as error:
                if attempts_left and error.has_reason("NotFound"):
                    await self._create_namespace()
                elif attempts_left and 'serviceaccount "default" not found' in str(error):
                    await asyncio.sleep(0.5)  # the namespace is new
                else:
                    raise HostError(
                        f"cannot create a pod in the namespace {self._namespace}: {error}. To "
                        "print the namespace and the roles that this test needs, add --dry-run. "
                        f"{PATCH_ADVICE}"
                    ) from None
        return None

    async def _create_namespace(self) -> None:
        """Create the namespace. It is never deleted, because other runs may be using it."""
        manifest = namespace_manifest(self._namespace, is_privileged=self._is_privileged)
        try:
            await self._kubectl.send("create", "/api/v1/namespaces", manifest)
        except ApiError as error:
            if not error.has_reason("AlreadyExists"):
                raise

    async def _await_start(self, name: str) -> Pod:
        def is_settled() -> bool:
            if name not in self._pods:
                return False
            pod = Pod.of(self._pods[name])
            has_no_image = pod.containers[0].waiting.startswith(_IMAGE_ERRORS)
            return pod.is_ready or pod.is_finished or pod.is_terminating or has_no_image

        await self._tasks.until(is_settled, _START_S)
        if name not in self._pods:
            raise HostError(f"the new pod {self._namespace}/{name} does not exist")
        pod = Pod.of(self._pods[name])
        if not pod.is_ready:
            problem = self._why_not_started(pod, self._pods[name]["status"])
            raise HostError(f"the pod {self._namespace}/{name} {problem}")
        return pod

    def _why_not_started(self, pod: Pod, status: Object) -> str:
        if reason := status.get("reason"):  # the kubelet has rejected the pod
            advice = RESOURCES_ADVICE if reason.startswith("OutOf") else PATCH_ADVICE
            return f"cannot run on {pod.machine} ({status.get('message', reason)}). {advice}"
        if not pod.machine:
            cause = " ".join(each.get("message", "") for each in status.get("conditions", ()))
            return (
                f"has not been scheduled ({cause or 'no scheduler responded'}). {PATCH_ADVICE}"
            )
        return (
            f"{'has exited' if pod.is_finished else pod.describe_state()}. It needs an image that "
            f"the cluster can pull and that contains python3. To replace {self._image}, add "
            f"--option kubernetes.helper-image=IMAGE. {PATCH_ADVICE}"
        )
