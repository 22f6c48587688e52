"""Connects a hunt to a Dask cluster, and checks that the workers have the same code.

A finding from a worker with different code might not reproduce on this machine. A remote scheduler
requires TLS, because workers run any code that they receive.
"""

from __future__ import annotations

import contextlib
import ipaddress
import secrets
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from splitbrain.campaigns.hunt.dask.code_digest import (
    Code,
    imported_files,
    local_code,
    package_digest,
    read_code,
)
from splitbrain.errors import HostError, RequestError
from splitbrain.systems.requirements import need_driver

_CONNECT_S: Final = 10.0
_COUNT_INTERVAL_S: Final = 1.0
"""How often the workers are recounted, since they can join and leave at any time."""


def check_address(address: str) -> None:
    """Reject an address to which it is not safe to send code.

    >>> check_address("tcp://127.0.0.1:8786"), check_address("tls://build.example:8786")
    (None, None)

    Raises:
        RequestError: the address is malformed, or is remote and unencrypted.
    """
    try:
        parts = urlsplit(address)
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if host is None or port is None or parts.scheme not in ("tcp", "tls"):
        raise RequestError(f"invalid value {address!r} for --dask: expected tls://HOST:PORT")
    if parts.scheme == "tcp" and not _is_loopback(host):
        raise RequestError(
            f"--dask {address}: a remote scheduler requires TLS, because Dask workers run "
            f"any code they receive. Use tls://{parts.netloc}"
        )


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


class DaskConnection:
    """The connection of one hunt to a Dask scheduler.

    Args:
        load: the plugin files, which must also exist on every worker.
        simulates_program: whether the files beside the plugins must also match.

    Attributes:
        hunt: an identifier that distinguishes this hunt from others on the cluster.
        code: this machine's ``Code``, encoded as JSON.

    Raises:
        RequestError: the address is malformed, or is remote and unencrypted.
        HostError: the scheduler is unreachable or has no workers, or a worker has different code.
    """

    def __init__(
        self, address: str, load: Sequence[str], *, simulates_program: bool = False
    ) -> None:
        check_address(address)
        need_driver("distributed", "dask")
        self._address = address
        self.hunt = secrets.token_hex(8)
        self.code = msgspec.json.encode(local_code(load, simulates_program=simulates_program))
        self.client = _connect(address)
        self._threads: Mapping[str, int] = {}
        self._counted_s = -_COUNT_INTERVAL_S
        try:
            if not self.client.nthreads():
                raise HostError(
                    f"the Dask scheduler at {address} has no workers. Start one with: dask "
                    f"worker {address}"
                )
            self.check_workers()
        except BaseException:
            self.client.close()
            raise

    def check_workers(self) -> None:
        """Raise HostError if any worker would produce different runs than this machine."""
        _check_versions(self.client, self._address)
        results = self.client.run(difference, self.hunt, self.code, on_error="return")
        for name, result in results.items():
            if isinstance(result, OSError):  # the worker has just left
                continue
            if isinstance(result, BaseException):
                raise HostError(
                    f"cannot verify that Dask worker {name} has the same code as this "
                    "machine. Install the same code as on this machine, and restart the "
                    f"worker. The worker reported: {result}"
                )
            if result:
                raise HostError(result)

    @property
    def lost(self) -> bool:
        """Whether the connection to the scheduler is permanently closed."""
        return bool(self.client.status == "closed")

    @property
    def threads(self) -> Mapping[str, int]:
        """The number of threads of each worker, by address."""
        if self.client.status != "running":
            return {}
        if time.monotonic() - self._counted_s >= _COUNT_INTERVAL_S:
            with contextlib.suppress(OSError):  # the connection has just closed, or is slow
                self._threads = self.client.nthreads(callback_timeout=_CONNECT_S)
            self._counted_s = time.monotonic()
        return self._threads

    def close(self) -> None:
        with contextlib.suppress(OSError):  # the scheduler does not respond
            self.client.close(timeout=_CONNECT_S)


def _connect(address: str) -> Any:
    from distributed import Client, Security

    ssl_context = Security().get_connection_args("client").get("ssl_context")
    if address.startswith("tls:") and ssl_context is None:
        raise HostError(
            f"cannot connect to {address}: no TLS certificate is configured. Set "
            "distributed.comm.tls in Dask's configuration"
        )
    try:
        return Client(address, timeout=_CONNECT_S, set_as_default=False, name="splitbrain")
    except Exception as error:
        reason = str(error).strip().partition("\n")[0] or type(error).__name__
        raise HostError(f"cannot connect to a Dask scheduler at {address}: {reason}") from error


def _check_versions(client: Any, address: str) -> None:
    """Raise HostError if the scheduler or a worker has a different splitbrain or Python."""
    versions = client.get_versions(packages=["splitbrain"])
    own_versions = _versions_of(versions["client"])
    hosts = {f"the scheduler {address}": versions["scheduler"], **versions["workers"]}
    for name, host in hosts.items():
        if _versions_of(host) != own_versions:
            raise HostError(
                f"{name} has {_versions_of(host)}, but this machine has {own_versions}. "
                "Install the same versions on both"
            )


def _versions_of(host: dict[str, Any]) -> str:
    """Format the versions that must match: splitbrain's, and Python's minor version."""
    python = ".".join(host["host"]["python"].split(".")[:2])
    version = host["packages"]["splitbrain"]
    package = f"splitbrain {version}" if version else "no splitbrain"
    return f"{package} on Python {python}"


# --- on a Dask worker ---------------------------------------------------------------------------

_module_files: dict[str, dict[str, str]] = {}
"""For each hunt, the files of the modules that its plugins import."""
_LOADED_DIGEST = package_digest()


class CodeDiffers(Exception):
    """The worker does not have the hunt's code; the message names the difference."""


def difference(hunt: str, code: bytes, dask_worker: Any) -> str:
    """Describe how this worker's code differs from ``code``, or return "" if it matches.

    ``code`` is a ``Code`` encoded as JSON. ``Client.run`` supplies ``dask_worker``.
    """
    expected = msgspec.json.decode(code, type=Code)
    load = list(expected.plugins)
    if hunt not in _module_files:
        files = imported_files(load)
        _module_files[hunt] = {name: files[name] for name in expected.modules if name in files}
    actual = read_code(load, _module_files[hunt], expected.programs)
    if actual.package == expected.package:  # the worker may predate an upgrade on disk
        actual = msgspec.structs.replace(actual, package=_LOADED_DIGEST)
    return expected.difference(actual, dask_worker.address)


def forget(hunt: str) -> None:
    """Free what ``difference`` has cached for a hunt."""
    _module_files.pop(hunt, None)
