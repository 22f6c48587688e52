"""Moves the tasks of a hunt on real nodes, and their replies, between machines with their files."""

from __future__ import annotations

import io
import zipfile
from pathlib import Path
from typing import Generic, TypeVar

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.hunt.workers.tasks import Reply, Run, ShrinkConfiguration
from splitbrain.campaigns.shrink.execution import SmallRun, with_test, write_records
from splitbrain.env.removal import remove_directory
from splitbrain.results.runs import fresh_directory, write_bytes
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.report import rewrite_report
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

RealTask = Run | ShrinkConfiguration
Content = TypeVar("Content")


class Packed(msgspec.Struct, Generic[Content], frozen=True):
    """A task or a reply, with a ZIP archive of its run directory if the receiver needs one."""

    content: Content
    archive: bytes = b""
    later: tuple[Packed[Reply], ...] = ()


def pack_task(task: RealTask) -> Packed[RealTask]:
    if isinstance(task, ShrinkConfiguration) and task.first.directory:
        return Packed(task, _archive(task.first.directory))
    return Packed(task)


def unpack_task(packed: Packed[RealTask], store: Path) -> RealTask:
    """Return the task with a worker's own results directory."""
    task = packed.content
    if isinstance(task, ShrinkConfiguration):
        directory = _extract(packed.archive, store, task.spec.workload)
        task = replace(task, first=replace(task.first, directory=directory))
    return replace(task, store=str(store))


def pack_reply(reply: Reply, task: RealTask) -> Packed[Reply]:
    """Pack a reply, and delete its files from the worker. Those of a valid run are not sent."""
    later = tuple(pack_reply(later_reply, task) for later_reply in reply.later)
    run = reply.value.finished if isinstance(reply.value, SmallRun) else reply.value
    directory = run.directory if isinstance(run, RunResult | BrokenRun) else None
    original = task.first.directory if isinstance(task, ShrinkConfiguration) else None
    archive = b""
    is_valid = isinstance(run, RunResult) and run.valid
    if directory and directory != original and not is_valid:
        archive = _archive(directory)
    for path in filter(None, (directory, original)):
        remove_directory(path, ignore_errors=True)
    return Packed(replace(reply, later=()), archive, later)


def unpack_reply(packed: Packed[Reply], task: RealTask, worker: str, catalog: Catalog) -> Reply:
    """Save the run directory of a reply in the task's results directory.

    The report and the pytest file are written again, because they contain the worker's paths.

    Raises:
        HostError: the results directory cannot be written.
    """
    value, directory = packed.content.value, None
    if packed.archive:
        spec = value.spec if isinstance(value, RunResult) else task.spec
        directory = _extract(packed.archive, Path(task.store), spec.workload)
        write_bytes(directory / "worker.txt", f"{worker}\n".encode())
        if not isinstance(value, BrokenRun) and (directory / "report.html").exists():
            rewrite_report(directory, catalog)
    if isinstance(value, SmallRun):
        assert isinstance(task, ShrinkConfiguration)
        finished = replace(value.finished, directory=directory or task.first.directory)
        written = with_test(
            value.shrunk,
            task.finding.kind,
            catalog,
            finished,
            failed=value.failed,
            tried=value.tried,
            rate=value.rate,
            identity=value.identity,
            source=task.first.directory,
        )
        value = replace(value, finished=finished, test=written.test)
        write_records(value, task.first.directory)
    elif isinstance(value, RunResult | BrokenRun):
        sentence = value.sentence.replace(str(value.directory), str(directory))
        value = replace(value, directory=directory, sentence=sentence)
    later = tuple(
        unpack_reply(later_reply, task, worker, catalog) for later_reply in packed.later
    )
    return replace(packed.content, value=value, later=later)


def _archive(directory: Path) -> bytes:
    data = io.BytesIO()
    with zipfile.ZipFile(
        data, "w", zipfile.ZIP_DEFLATED, compresslevel=1, strict_timestamps=False
    ) as archive:
        for path in directory.rglob("*"):
            if not path.is_symlink() and (path.is_file() or path.is_dir()):
                archive.write(path, path.relative_to(directory))
    return data.getvalue()


def _extract(data: bytes, store: Path, workload: str) -> Path:
    with (
        fresh_directory(store / workload, store, "a run directory") as directory,
        zipfile.ZipFile(io.BytesIO(data)) as archive,
    ):
        archive.extractall(directory)
    return directory
