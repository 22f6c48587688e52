"""``splitbrain up --spec cluster.toml``: keeps a local cluster in the state that a file declares.

The file is reloaded when it changes. If the new version is malformed or cannot be applied, the
problem is reported, and the cluster is left unchanged.

    DIR/cluster.json   the existing stores, and the settings that cannot change
    DIR/state.json     the last observed state of the cluster, for ``--dry-run``
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.cluster.connection import delete_versions
from splitbrain.contracts.documents import line_index, line_of
from splitbrain.contracts.settings import size_text
from splitbrain.contracts.testbed import Testbed
from splitbrain.env.nesting import decode_record
from splitbrain.env.removal import remove_directory
from splitbrain.errors import Definite, HostError, MalformedFile, RequestError, Unsupported
from splitbrain.history.text import read_text
from splitbrain.systems.minitikv.reconcile.growth import simulate
from splitbrain.systems.minitikv.reconcile.loop import Reconciler, predict_steps
from splitbrain.systems.minitikv.reconcile.plan import SETTLED, ReconcileStep
from splitbrain.systems.minitikv.reconcile.spec import (
    FIXED,
    ClusterSpec,
    InvalidSpec,
    check_change,
    member_config,
    member_names,
    read_spec,
    site_of,
    spares,
    store_config,
    store_names,
    store_number,
)
from splitbrain.systems.minitikv.reconcile.state import ClusterState, StoreState
from splitbrain.systems.minitikv.reconcile.testbed import TestbedPlatform
from splitbrain.systems.minitikv.running import NodePlan, RunningMinitikv
from splitbrain.systems.minitikv.system import SCALE
from splitbrain.systems.minitikv.up.cluster import Viewer

_POLL_S = 0.5
_REPORT_AFTER_S = 3.0
"""A status is reported once it has lasted this long."""
_MEASURE_S = 10.0


class Declared:
    """Implements ``cluster.Form`` for the file at ``path``. ``mode`` is ``txn`` or ``raw``."""

    def __init__(self, path: Path, mode: str) -> None:
        self.mode = mode
        self._path = path
        self._file_bytes = _file_bytes(path)
        self.spec = read_spec(path)
        self._directory: Path | None = None
        first_stores = [f"n{number}" for number in range(1, self.spec.stores + 1)]
        fixed = {name: msgspec.to_builtins(getattr(self.spec, name)) for name in FIXED}
        self._record = Record(
            mode=mode, fixed=fixed, stores=first_stores, last=self.spec.stores
        )
        self._store_names = store_names(self.spec, self._record.last)
        self._platform: TestbedPlatform | None = None

    @property
    def names(self) -> tuple[str, ...]:
        return self._store_names

    @property
    def members(self) -> tuple[str, ...]:
        return member_names(self.spec)

    @property
    def nodes(self) -> tuple[str, ...]:
        """All nodes. The PD members come first, so that adding stores does not change their ports."""
        return (*self.members, *self.names)

    def check(self) -> None:
        """Reject settings that local processes do not support."""
        self._check(self.spec)

    def _check(self, spec: ClusterSpec) -> None:
        if spec.cpus:
            raise Unsupported(
                f"{self._path}: the setting cpus is not supported, because splitbrain cannot "
                "limit the CPU use of local processes. Remove the setting."
            )
        if spec.keep_versions and self.mode == "raw":
            raise RequestError(
                f"{self._path}: the setting keep_versions does not apply with --mode raw, "
                "because that mode stores only the latest value of each key"
            )

    def plan(self, node: str) -> NodePlan:
        stores = self.names
        if node not in stores:
            return NodePlan(None, member_config(self.spec, node, SCALE), stores)
        config = store_config(self.spec, node, SCALE, stores, self.mode)
        return NodePlan(config, None, stores, is_spare=node not in self._record.stores)

    # -- the directory ---------------------------------------------------------------------------

    def claim(self, directory: Path) -> None:
        """Resume the cluster that is recorded in the directory, or record a new one."""
        self._directory = directory
        record = read_record(directory)
        if record is None:
            if (directory / "data").exists():
                raise RequestError(
                    f"{directory} holds a cluster that was created without --spec, so it "
                    "cannot be started with --spec. Choose another --dir."
                )
            self._save()
            return
        if record.mode != self.mode:
            raise RequestError(
                f"{directory} holds a cluster that was created with --mode {record.mode}. "
                "Use the same mode, or choose another --dir."
            )
        record.check(self._path, self.spec)
        self._record = record
        self._store_names = store_names(self.spec, self._record.last)

    def _save(self) -> None:
        if self._directory is not None:
            write_record(self._directory, self._record)

    # -- while it serves -------------------------------------------------------------------------

    def visible_stores(self, testbed: Testbed) -> tuple[str, ...]:
        return tuple(self._record.stores) if self._platform is None else self._platform.present

    @contextlib.asynccontextmanager
    async def maintain(
        self, testbed: Testbed, cluster: RunningMinitikv, viewer: Viewer, stop: asyncio.Event
    ) -> AsyncIterator[None]:
        """Keep the cluster in the declared state. An unexpected error stops ``up``."""
        data_directories = {name: Path(testbed.node(name).data_dir) for name in self.names}
        removed = [
            name for name in self.names[: self._record.last] if name not in self._record.stores
        ]
        self._platform = platform = TestbedPlatform(
            testbed,
            cluster,
            self.names,
            site_of=partial(site_of, self.spec),
            removed=removed,
            measure=_DiskUsage(self, data_directories),
            forget=lambda name: asyncio.to_thread(
                remove_directory,
                data_directories[name],
                inside=self._directory,
                ignore_errors=True,
            ),
        )
        wish = read_state(self._directory).wish
        loop = Reconciler(platform, self.spec, viewer.stepped, time.monotonic, wish)
        pds = [testbed.node(name).address for name in self.members]
        tasks = [asyncio.create_task(self._follow_file(loop, platform, viewer))]
        if self.mode == "txn":
            tasks.append(asyncio.create_task(self._delete_old_versions(pds)))
        for task in tasks:
            task.add_done_callback(lambda _: stop.set())
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
        for error in results:
            if isinstance(error, Exception):
                raise error

    async def _follow_file(
        self, loop: Reconciler, platform: TestbedPlatform, viewer: Viewer
    ) -> None:
        reported_status = status = ""
        since_s = time.monotonic()
        while True:
            self._reread_file(viewer)
            loop.spec = self.spec
            step = await loop.round()
            self._store_state(platform.present, loop.state)
            if step is not None or loop.status != status:
                status, since_s = loop.status, time.monotonic()
                reported_status = "" if step is not None else reported_status
            elif status != reported_status and time.monotonic() - since_s > _REPORT_AFTER_S:
                reported_status = status
                viewer.stepped(f"the cluster is {status}" if status == SETTLED else status)
            await asyncio.sleep(_POLL_S)

    def _reread_file(self, viewer: Viewer) -> None:
        """Reload the file if it has changed."""
        text = _file_bytes(self._path)
        if text == self._file_bytes:
            return
        self._file_bytes = text
        try:
            spec = read_spec(self._path)
            self._record.check(self._path, spec)
            self._check(spec)
        except (RequestError, Unsupported) as error:
            viewer.stepped(f"ignoring the changed file: {error}")
            return
        self.spec = spec
        viewer.stepped(f"{self._path} has changed")

    def _store_state(self, present: Sequence[str], state: ClusterState) -> None:
        if list(present) != self._record.stores:
            self._record.stores = list(present)
            self._record.last = max(self._record.last, *map(store_number, present))
            self._save()
        if self._directory is not None:
            write_state(self._directory, state)

    async def _delete_old_versions(self, pds: Sequence[str]) -> None:
        """Periodically delete versions that are older than ``keep_versions``."""
        while True:
            await asyncio.sleep(min(60.0, self.spec.keep_versions_s / 2 or 60.0))
            if self.spec.keep_versions_s:
                with contextlib.suppress(Definite, HostError):  # the next round will retry
                    await delete_versions(pds, self.spec.keep_versions_s)


class _DiskUsage:
    """Measures the disk usage of each store, at most every ``_MEASURE_S`` seconds."""

    def __init__(self, cluster: Declared, files: Mapping[str, Path]) -> None:
        self._cluster = cluster
        self._files = files
        self._used_bytes: dict[str, tuple[float, int]] = {}

    def __call__(self, store: str) -> Mapping[str, Any]:
        size = self._cluster.spec.disk_bytes
        if not size:
            return {}
        now_s = time.monotonic()
        measured_s, used = self._used_bytes.get(store, (-_MEASURE_S, 0))
        if now_s - measured_s >= _MEASURE_S:
            used = _used_bytes(self._files[store])
            self._used_bytes[store] = now_s, used
        return {"disk_used": used, "disk_size": size}


def _used_bytes(path: Path) -> int:
    total = 0
    with contextlib.suppress(FileNotFoundError):  # a file was removed during the walk
        for directory, _, names in os.walk(path):
            total += sum((Path(directory) / name).stat().st_size for name in names)
    return total


def _file_bytes(path: Path) -> bytes:
    """Return the file's contents, or b"" if it is unreadable, as while an editor replaces it."""
    try:
        return path.read_bytes()
    except OSError:
        return b""


# -- files in the cluster's directory ----------------------------------------------------------


class Record(msgspec.Struct, kw_only=True):
    """The contents of ``cluster.json``.

    Attributes:
        fixed: the settings that cannot change. See ``spec.FIXED``.
        stores: the names of the existing stores.
        last: the highest number that a store has ever had.
    """

    mode: str
    fixed: dict[str, Any]
    stores: list[str]
    last: int

    def check(self, path: Path, spec: ClusterSpec) -> None:
        """Reject a specification, read from ``path``, that changes a fixed setting."""
        stored_spec = msgspec.convert({"stores": 99, **self.fixed}, ClusterSpec)
        try:
            check_change(stored_spec, spec)
        except InvalidSpec as error:
            line = line_of(line_index(read_text(path)), error.path)
            raise MalformedFile(path, line, str(error)) from error


def read_record(directory: Path) -> Record | None:
    """Return the record of the cluster in the directory, or None if there is none."""
    path = directory / "cluster.json"
    try:
        return decode_record(path.read_bytes(), Record)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.MsgspecError) as error:
        raise RequestError(f"cannot read {path}: {error}. Choose another --dir.") from error


def write_record(directory: Path, record: Record) -> None:
    _write(directory / "cluster.json", record)


def read_state(directory: Path | None) -> ClusterState:
    """Return the last observed state, or an empty state if it cannot be read."""
    if directory is not None:
        with contextlib.suppress(OSError, msgspec.MsgspecError):
            data = (directory / "state.json").read_bytes()
            return decode_record(data, ClusterState)
    return ClusterState()


def write_state(directory: Path, state: ClusterState) -> None:
    _write(directory / "state.json", state)


def _write(path: Path, value: msgspec.Struct) -> None:
    """Replace the file atomically, so that readers never see a partial write."""
    new_path = path.with_suffix(".new")
    new_path.write_bytes(msgspec.json.encode(value) + b"\n")
    new_path.replace(path)


# -- --dry-run: the steps that a cluster would take --------------------------------------------


def planned_steps(path: Path, directory: Path | None) -> list[ReconcileStep]:
    """Return the steps that ``up`` would take, based on the last observed state in the directory.

    Raises:
        RequestError: the file is malformed, or does not match the cluster in the directory.
    """
    spec = read_spec(path)
    record = None if directory is None else read_record(directory)
    state = read_state(directory)
    if record is not None:
        record.check(path, spec)
        observed = {store.name: store for store in state.stores}
        stores = tuple(observed.get(name, StoreState(name=name)) for name in record.stores)
        state = msgspec.structs.replace(state, stores=stores)
    last_number = record.last if record is not None else 0
    spare_stores = spares(spec, store_names(spec, last_number)[last_number:])
    return predict_steps(spec, msgspec.structs.replace(state, spares=spare_stores))


def week_of_growth(path: Path, growth: float, seed: int) -> Iterator[str]:
    """Simulate a week in which the data grows linearly by the factor ``growth``, and yield a report.

    The report lists the steps and the final state. Its last line describes the same cluster without
    scaling rules.

    Raises:
        RequestError: the file is malformed.
    """
    spec = read_spec(path)

    def factor(share: float) -> float:
        return 1 + (growth - 1) * share

    week = simulate(spec, factor, seed=seed)
    for line in week.lines:
        yield (
            f"{_day_and_time(line.time_s)}  {line.stores:6}  {size_text(line.data_bytes):>9}  "
            f"{line.disk:12.0%}  {line.text}"
        )
    if week.full_s is not None:
        yield (
            f"a disk fills up at {_day_and_time(week.full_s)}: raise max_stores, or use "
            "larger disks"
        )
    yield f"after a week: {week.stores} stores, and the fullest disk is {week.disk:.0%} full"
    fixed_spec = msgspec.structs.replace(spec, max_stores=0, rules=())
    full_s = simulate(fixed_spec, factor, seed=seed, until_full=True).full_s
    outcome = f"would be full at {_day_and_time(full_s)}" if full_s else "would also be enough"
    yield f"without rules, {spec.stores} stores {outcome}"


def _day_and_time(time_s: float) -> str:
    """Format a time as the day and the time of day.

    >>> _day_and_time(90_000)
    'd2 01:00'
    """
    day, rest_s = divmod(round(time_s), 86_400)
    return f"d{day + 1} {rest_s // 3600:02}:{rest_s % 3600 // 60:02}"
