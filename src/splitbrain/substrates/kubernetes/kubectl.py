"""Requests to the API server. They go through ``kubectl``, so that every kubeconfig works."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import IO, Any, Final
from urllib.parse import urlencode

import msgspec

from splitbrain.errors import HostError, NotInstalled
from splitbrain.substrates.kubernetes.needs import NO_KUBECTL
from splitbrain.substrates.kubernetes.options import IN_CLUSTER
from splitbrain.substrates.tools.procfs import LABEL

Object = Mapping[str, Any]
"""A Kubernetes object, as decoded from JSON."""

_REQUEST_S: Final = 30.0
_LINE_BYTES_MAX: Final = 1 << 23
_WATCH_S: Final = 300
_RETRY_S: Final = 1.0
_RETRIES: Final = 3
_SERVER_ERRORS: Final = ("Error from server", "The Pod ")
_GROUPS: Final = {
    "statefulsets": "apis/apps/v1",
    "endpointslices": "apis/discovery.k8s.io/v1",
    "networkpolicies": "apis/networking.k8s.io/v1",
}


class ApiError(HostError):
    """``kubectl`` has failed."""

    def has_reason(self, *reasons: str) -> bool:
        """Whether the API server responded with one of these reasons, such as ``NotFound``."""
        return any(f"({reason})" in str(self) for reason in reasons)


def path(namespace: str, resource: str, *names: str, **query: object) -> str:
    """Return the path of an object or a list.

    >>> path("db", "pods", labelSelector="app=a b")
    '/api/v1/namespaces/db/pods?labelSelector=app%3Da+b'
    """
    parts = ("", _GROUPS.get(resource, "api/v1"), "namespaces", namespace, resource, *names)
    return "/".join(parts) + (f"?{urlencode(query)}" if query else "")


def _program() -> str:
    program = shutil.which("kubectl")
    if program is None:
        raise NotInstalled(NO_KUBECTL)
    return program


def current_context() -> str:
    """Return the context that kubectl uses by default, or "" if there is none."""
    argv = (_program(), "config", "current-context")
    context = subprocess.run(argv, capture_output=True, text=True, check=False).stdout.strip()
    if not context and "KUBERNETES_SERVICE_HOST" in os.environ:
        return IN_CLUSTER
    return context


def current_kubeconfig() -> str:
    """Return the value of KUBECONFIG with absolute paths, for a later ``heal``."""
    paths = filter(None, os.environ.get("KUBECONFIG", "").split(os.pathsep))
    return os.pathsep.join(map(os.path.abspath, paths))


class Kubectl(msgspec.Struct, frozen=True):
    """Runs kubectl in one context.

    Attributes:
        label: the label of the run, by which ``heal`` finds the processes.
    """

    context: str
    kubeconfig: str = msgspec.field(default_factory=current_kubeconfig)
    label: str = ""

    def _command(self, arguments: Sequence[str]) -> tuple[list[str], dict[str, str]]:
        # A kuberc file can change the defaults of any command.
        environment = {**os.environ, "KUBECONFIG": self.kubeconfig, "KUBERC": "off"}
        if self.label:
            environment[LABEL] = self.label
        if self.context != IN_CLUSTER:
            return [_program(), f"--context={self.context}", *arguments], environment
        if "KUBERNETES_SERVICE_HOST" not in environment:
            raise HostError(
                f"--context {IN_CLUSTER} works only inside a pod. Name a context of your kubeconfig"
            )
        return [_program(), *arguments], {**environment, "KUBECONFIG": os.devnull}

    def _error(self, stderr: bytes) -> ApiError:
        lines = stderr.decode(errors="replace").strip().splitlines()
        # The message of an admission webhook can have several lines.
        first = next((n for n, line in enumerate(lines) if line.startswith(_SERVER_ERRORS)), -1)
        cause = (
            " ".join(filter(None, map(str.strip, lines[first:])))
            or f"no response within {_REQUEST_S:g} s"
        )
        return ApiError(f"kubectl failed in the context {self.context}: {cause}")

    def call_blocking(self, *arguments: str, body: Object | None = None) -> bytes:
        """Run a command on the user's terminal, where a credential plugin can ask for a login."""
        argv, environment = self._command(arguments)
        try:
            result = subprocess.run(
                argv,
                input=None if body is None else json.dumps(body).encode(),
                env=environment,
                capture_output=True,
                timeout=_REQUEST_S,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise self._error(error.stderr or b"") from None
        if result.returncode:
            raise self._error(result.stderr)
        return result.stdout

    def get_blocking(self, url: str) -> Object:
        return dict(json.loads(self.call_blocking("get", "--raw", url)))

    @contextlib.asynccontextmanager
    async def process(
        self, *arguments: str, stderr: int | IO[bytes] = subprocess.PIPE
    ) -> AsyncIterator[asyncio.subprocess.Process]:
        """Run a command during a block. It has its own session, so that it survives Ctrl-C."""
        argv, environment = self._command(arguments)
        process = await asyncio.create_subprocess_exec(
            *argv,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stderr,
            start_new_session=True,
            limit=_LINE_BYTES_MAX,
        )
        try:
            yield process
        finally:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
            assert process.stdin is not None
            process.stdin.close()
            await process.communicate()

    async def call(self, *arguments: str, body: Object | None = None) -> bytes:
        """Run a command with ``body`` as its input, and return its output or raise ApiError."""
        data = None if body is None else json.dumps(body).encode()
        async with self.process(*arguments) as process:
            try:
                stdout, stderr = await asyncio.wait_for(process.communicate(data), _REQUEST_S)
            except TimeoutError:
                raise self._error(b"") from None
        if process.returncode:
            raise self._error(stderr)
        return stdout

    async def get(self, url: str) -> Object:
        return dict(json.loads(await self.call("get", "--raw", url)))

    async def send(self, verb: str, url: str, body: Object) -> None:
        await self.call(verb, "--raw", url, "-f", "-", body=body)

    async def stream(self, url: str, on_line: Callable[[bytes], None]) -> None:
        """Pass on each complete line of a response, until it ends for any reason."""
        async with self.process("get", "--raw", url, stderr=subprocess.DEVNULL) as process:
            assert process.stdout is not None
            while True:
                try:
                    line = await process.stdout.readline()
                except ValueError:  # the start of a very long line has been dropped
                    continue
                if not line.endswith(b"\n"):
                    return
                on_line(line)

    async def watch(
        self,
        url: str,
        on_list: Callable[[Sequence[Object]], None],
        on_change: Callable[[str, Object], None],
    ) -> None:
        """Follow a list whose URL has a query, until canceled. Each new connection lists it again."""

        def on_line(line: bytes) -> None:
            change = json.loads(line)
            if change["type"] != "ERROR":  # the stream ends after an error
                on_change(change["type"], change["object"])

        failures = 0
        while True:
            try:
                listing = await self.get(url)
            except ApiError:
                failures += 1
                if failures > _RETRIES:
                    raise
                await asyncio.sleep(failures * _RETRY_S)
                continue
            failures = 0
            on_list(listing["items"])
            version = listing["metadata"]["resourceVersion"]
            query = f"watch=1&resourceVersion={version}&timeoutSeconds={_WATCH_S}"
            await self.stream(f"{url}&{query}", on_line)
            await asyncio.sleep(_RETRY_S)
