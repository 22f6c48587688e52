"""Saves the data of a service, and restores it between the attempts of a sweep.

A deployment that implements ``SavedData`` or ``SavedStates`` does this while its servers keep
running. Any other service is stopped, so that the data directories of its nodes can be copied.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import shutil
import stat
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, cast

from splitbrain.contracts.deployment import SavedData, accepts_connections, raise_crash
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.substrate_capabilities import HasRunFiles, HasRunInfo, provides
from splitbrain.contracts.testbed import Inhabited, Testbed
from splitbrain.env.removal import OutsideError, remove_directory, require_inside
from splitbrain.env.threads import call_plugin
from splitbrain.errors import Definite, HostError, Undetermined, Unsupported
from splitbrain.substrates.real.testbed import gather_all
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.common.replicas import LaggingReplicas
from splitbrain.systems.common.saved_states import SavedStates
from splitbrain.systems.common.sessions import closing

_POLL_S: Final = 0.05
_PROBE_TIMEOUT_S: Final = 5.0
_CHUNK: Final = 1 << 20
_REMEDY: Final = "Define save_data and restore_data in the system's Deployment"

_Probe = Callable[[], Awaitable[object]]


async def save_data(running: RunningSystem, testbed: Testbed) -> Callable[[], Awaitable[None]]:
    """Save the data of a service that is ready, and return the function that restores it.

    Saving and restoring may both end the sessions of the service's clients. Restoring also restarts
    any node that is down or paused. Each service is saved only once.

    Raises:
        Unsupported: splitbrain did not start the servers, or cannot restore their data.
        HostError: a server or the file system reported an error.
    """
    deployment = running.deployment if isinstance(running, DeployedCluster) else None
    run = testbed.run if provides(testbed, HasRunInfo) else None
    specs = [owner.spec for owner in (deployment, run) if owner is not None]
    if provides(testbed, Inhabited) or any(spec.has_endpoints for spec in specs):
        raise Unsupported(
            "cannot reset the data of existing servers, because splitbrain never erases a server "
            "that it did not start. Let splitbrain start them"
        )
    has_real_nodes = provides(testbed, HasRunFiles)
    if run is None or not has_real_nodes:
        raise Unsupported("cannot save the data of simulated nodes. Use --on local")
    if isinstance(deployment, LaggingReplicas):
        deployment.keep_primary()  # the programs know its address
    service = _Service(running, testbed, RunOptions.of(specs[0]).ready_seconds)
    with service.explaining("save"):
        await service.select_probes()
        if isinstance(running, DeployedCluster) and (restore := await _save_running(running)):
            return partial(service.restore_running, restore)
        return partial(service.restore_files, await service.save_files())


async def restarter_of(
    running: RunningSystem, testbed: Testbed
) -> Callable[[], Awaitable[None]]:
    """Given a service that is ready, return the function that starts it again after a stop."""
    spec = cast("HasRunInfo", testbed).run.spec
    service = _Service(running, testbed, RunOptions.of(spec).ready_seconds)
    await service.select_probes()
    return service.start


async def _save_running(cluster: DeployedCluster) -> Callable[[], object] | None:
    """Save a state without stopping the servers. Return None if their files must be copied."""
    deployment = cluster.deployment
    with contextlib.suppress(Unsupported):
        if isinstance(deployment, SavedData):
            await call_plugin(deployment.save_data)
            return deployment.restore_data
        if isinstance(deployment, SavedStates):
            restore: Callable[[], object] = await call_plugin(deployment.save_state)
            return restore
    return None


def _save_directory(directory: str, parent: str) -> Callable[[], None]:
    """Copy a stopped program's directory, and return the function that restores it. Both block.

    Links are saved as links, and their targets are not saved. The copy is a new directory in
    ``parent``, which the caller must eventually remove.

    Raises:
        Unsupported: the directory has a device, or a file whose owner cannot be preserved.
        HostError: the directory has become a link or a mount point.
        OSError: the file system reported an error.
    """
    try:
        require_inside(directory, Path(directory).parents[1])
    except OutsideError as error:
        raise _not_reset(directory, error) from error
    copy = tempfile.mkdtemp(prefix=f"{os.path.basename(directory)}.saved-", dir=parent)
    return _Copy(directory, copy).restore


class _Service:
    def __init__(self, running: RunningSystem, testbed: Testbed, ready_s: float) -> None:
        self._running = running
        self._testbed = testbed
        self._ready_s = ready_s
        self._nodes = list(testbed.nodes.values())
        self._names = ", ".join(testbed.nodes)
        self._probes: dict[str, _Probe] = {}

    @contextlib.contextmanager
    def explaining(self, verb: str) -> Iterator[None]:
        try:
            yield
        except (OSError, Definite, Undetermined, HostError) as error:
            raise HostError(f"cannot {verb} the data of {self._names}: {error}") from error
        except Unsupported as error:
            raise Unsupported(f"cannot {verb} the data of {self._names}: {error}") from error

    async def select_probes(self) -> None:
        """Find the signs of readiness that the service shows now, to await them after a restart.

        ``RunningSystem.ready`` cannot be repeated, because it also initializes the servers.
        """
        running = self._running
        probes = dict[str, _Probe]()
        for name in self._testbed.nodes:
            address = self._testbed.client_address(name)
            probes[f"{name} does not listen"] = partial(accepts_connections, address)
            probes[f"{name} is not ready"] = partial(running.accepts_clients, name)
            probes[f"{name} does not report its version"] = partial(running.version_on, name)
        probes["there is no leader"] = running.primaries
        system = running.deployment.system if isinstance(running, DeployedCluster) else None
        vocabularies = running.openers if system is None else system.vocabularies
        if "kv" in vocabularies:
            for name in self._testbed.nodes:
                probes[f"{name} does not serve reads"] = partial(self._serves_reads, name)
        self._probes = {text: probe for text, probe in probes.items() if await _passes(probe)}

    async def _serves_reads(self, node: str) -> bool:
        async with closing(await self._running.openers["kv"](node)) as session:
            await session.get("ready")
        return True

    async def start(self) -> None:
        await gather_all(node.restart() for node in self._nodes)
        deadline_s = asyncio.get_running_loop().time() + self._ready_s
        for problem, probe in self._probes.items():
            while not await _passes(probe):
                if any(node.state().status == "exited" for node in self._nodes):
                    raise_crash(
                        self._testbed
                    )  # otherwise, it would report a client that has exited
                if asyncio.get_running_loop().time() > deadline_s:
                    raise HostError(
                        f"{problem} {self._ready_s:g} s after a restart. Check the logs, or "
                        "raise the sweep's setting ready_s (--ready-s)"
                    )
                await asyncio.sleep(_POLL_S)

    async def restore_running(self, restore: Callable[[], object]) -> None:
        with self.explaining("restore"):
            if any(node.state().status != "running" for node in self._nodes):
                await gather_all(node.resume() for node in self._nodes)
                await self.start()
            await call_plugin(restore)

    async def save_files(self) -> Sequence[Callable[[], None]]:
        spec = cast("HasRunInfo", self._testbed).run.spec
        files = cast("HasRunFiles", self._testbed).files
        if not spec.uses_local_programs:
            raise Unsupported(
                f"the data directories are not on this machine with --on "
                f"{spec.substrate}. Use --on local"
            )
        await gather_all(node.stop() for node in self._nodes)
        try:
            return await asyncio.to_thread(self._copy_out, files.data_root)
        finally:
            await self.start()

    def _copy_out(self, parent: str) -> list[Callable[[], None]]:
        if not any(os.listdir(node.data_dir) for node in self._nodes):
            raise Unsupported(
                "the data directory is empty, so the server keeps its data in memory or "
                f"elsewhere. {_REMEDY}, or make the server write to node.data_dir"
            )
        for node in self._nodes:
            _reject_outside_links(node.data_dir, (node.data_dir, node.config_dir))
        return [_save_directory(node.data_dir, parent) for node in self._nodes]

    async def restore_files(self, restorers: Sequence[Callable[[], None]]) -> None:
        with self.explaining("restore"):
            await gather_all(node.kill() for node in self._nodes)
            await gather_all(asyncio.to_thread(restore) for restore in restorers)
            await self.start()


class _Copy:
    """A copy of a directory. Its subdirectories are writable, so that the run can remove it."""

    def __init__(self, original: str, copy: str) -> None:
        self._original = original
        self._copy = copy
        self._modes: dict[str, int] = {}
        _copy_directory(original, copy, {})
        for directory, _, _ in os.walk(copy):
            self._modes[os.path.relpath(directory, copy)] = os.stat(directory).st_mode
            _make_writable(directory)

    def restore(self) -> None:
        clear_directory(self._original)
        _copy_directory(self._copy, self._original, {})
        for directory, mode in self._modes.items():
            os.chmod(f"{self._original}/{directory}", mode)


async def _passes(probe: _Probe) -> bool:
    try:
        async with asyncio.timeout(_PROBE_TIMEOUT_S):
            return bool(await probe())
    except (OSError, Definite, Undetermined):
        return False


def clear_directory(path: str) -> None:
    """Empty a node's data directory, which is ``data/NODE`` in a private directory.

    Raises:
        HostError: something remains, such as a mount point, or the directory has become a link.
    """
    try:
        remove_directory(path, inside=Path(path).parents[1], keep=True)
        os.makedirs(path, exist_ok=True)
    except OSError as error:
        raise _not_reset(path, error) from error


def _not_reset(path: str, error: OSError) -> HostError:
    message = f"cannot reset the data of {os.path.basename(path)}: {error}"
    if isinstance(error, OutsideError):
        message += (
            ", and splitbrain deletes nothing through a link or a mount point. Make the program "
            "write to {data} itself, and copy any files that it needs into that directory"
        )
    return HostError(message)


def _make_writable(directory: str) -> None:
    if not os.access(directory, os.R_OK | os.W_OK | os.X_OK):
        os.chmod(directory, os.stat(directory).st_mode | stat.S_IRWXU)


def _reject_outside_links(directory: str, allowed: tuple[str, ...]) -> None:
    """Raise Unsupported if the server could write through a link to data that is not copied."""
    roots = tuple(f"{os.path.realpath(root)}/" for root in allowed)
    for parent, directories, files in os.walk(directory):
        for path in (f"{parent}/{name}" for name in (*directories, *files)):
            if not os.path.islink(path):
                continue
            target = os.path.realpath(path)
            is_data = os.path.isdir(target) or os.path.isfile(target)
            if is_data and os.access(target, os.W_OK) and not f"{target}/".startswith(roots):
                raise Unsupported(
                    f"{path} is a link to {target}, which is outside the data directory. {_REMEDY}"
                )


def _copy_directory(source: str, target: str, linked: dict[int, str]) -> None:
    """Copy into an empty directory. ``linked`` maps the inodes of hard links to their copies."""
    for name in os.listdir(source):
        old, new = f"{source}/{name}", f"{target}/{name}"
        status = os.lstat(old)
        if stat.S_ISSOCK(status.st_mode):
            continue
        if stat.S_ISDIR(status.st_mode):
            os.mkdir(new, 0o700)
            _copy_directory(old, new, linked)
            continue
        if status.st_nlink > 1 and linked.setdefault(status.st_ino, new) != new:
            os.link(linked[status.st_ino], new, follow_symlinks=False)
        elif stat.S_ISREG(status.st_mode):
            _copy_sparse(old, new, status.st_size)
        elif stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink(old), new)
        elif stat.S_ISFIFO(status.st_mode):
            os.mkfifo(new)
        else:
            raise Unsupported(f"{old} is a device, which cannot be copied. {_REMEDY}")
        _copy_attributes(old, new)
    _copy_attributes(source, target)


def _copy_attributes(source: str, target: str) -> None:
    old = os.lstat(source)
    new = os.lstat(target)
    if (old.st_uid, old.st_gid) != (new.st_uid, new.st_gid):
        try:
            os.lchown(target, old.st_uid, old.st_gid)
        except PermissionError:
            raise Unsupported(
                f"{source} belongs to user {old.st_uid} and group {old.st_gid}, which only root "
                "can preserve. Run the server as the current user"
            ) from None
    shutil.copystat(source, target, follow_symlinks=False)


def _copy_sparse(source: str, target: str, size: int) -> None:
    """Copy a file without filling its holes. Servers often preallocate large logs."""
    with open(source, "rb", buffering=0) as old, open(target, "xb") as new:
        end = 0
        while end < size:
            try:
                start = old.seek(end, os.SEEK_DATA)
            except OSError as error:
                if error.errno != errno.ENXIO:
                    raise
                break
            end = old.seek(start, os.SEEK_HOLE)
            new.seek(start)
            new.writelines(
                os.pread(old.fileno(), min(_CHUNK, end - offset), offset)
                for offset in range(start, end, _CHUNK)
            )
        new.truncate(size)
