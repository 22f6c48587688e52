"""Packs a run into one archive for a bug report. Unpacked, the archive is a run directory."""

from __future__ import annotations

import contextlib
import io
import os
import re
import tarfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from splitbrain.contracts.postmortem import NODE_RECORDS, POSTMORTEM, NodeRecord
from splitbrain.env.masked_files import blocks_of_lines
from splitbrain.env.nesting import decode_record
from splitbrain.errors import HostError, MalformedFile, RequestError
from splitbrain.history.history import History
from splitbrain.history.jsonl import encode_op
from splitbrain.history.op import Op, masked_op
from splitbrain.history.streaming import is_long
from splitbrain.masking import mask
from splitbrain.results.bug_report import BugReport, omissions, summary
from splitbrain.results.findings.damage import Damage, damages_of
from splitbrain.results.findings.record import read_records
from splitbrain.results.json_encoding import encode_json
from splitbrain.results.merged_log import MERGED_LOG, merged_lines
from splitbrain.results.runs import SUMMARY_FILE, StoredRun, is_run, read_run
from splitbrain.results.stored_sweeps import is_attempt, is_sweep

SUFFIXES: Final = (".tar.gz", ".tgz")

_RUN_FILES: Final = (
    "spec.json", "result.json", "history.jsonl", "faults.jsonl", "events.jsonl", "findings.json",
    "ci.json", "report.html", MERGED_LOG,
)  # fmt: skip
_RUN_DIRECTORIES: Final = ("logs", POSTMORTEM)


class Packed(msgspec.Struct, frozen=True, kw_only=True):
    """An archive that has been written.

    Attributes:
        summary: the path of the summary inside it.
        notes: messages for the user about what it does not contain.
    """

    path: Path
    summary: str
    notes: Sequence[str]


def pack_run(directory: Path, to: Path | None = None, kind: str = "") -> Packed:
    """Write the archive of a run, by default in the current directory.

    Args:
        kind: a kind of anomaly in the finding that the summary describes. By default, it describes
            the most harmful finding.

    Raises:
        RequestError: the directory is not a finished run, or the run has no such anomaly.
        HostError: a file cannot be read or written.
    """
    run = _read_finished(directory)
    assert run.result is not None
    name = re.sub(r"[^\w.-]+", "-", f"{run.spec.system}-{directory.resolve().name}").lstrip(
        ".-"
    )
    if (directory / SUMMARY_FILE).exists():  # it has been exported before
        name = directory.resolve().name
    damages = damages_of(run.result, run.history)
    to = to or Path(name + SUFFIXES[0])
    try:
        files: dict[str, Path | bytes] = dict(_files(directory))
        if MERGED_LOG not in files and (lines := [line.text for line in merged_lines(run)]):
            files[MERGED_LOG] = "\n".join((*lines, "")).encode(errors="replace")
        report = BugReport(
            run=run,
            name=name,
            damages=damages,
            subject=_chosen(damages, kind, directory),
            records=read_records(directory),
            nodes=_read_nodes(directory),
            files={path: _size(content) for path, content in files.items()},
        )
        files = {SUMMARY_FILE: summary(report).encode(errors="replace"), **files}
        files = {path: _masked(path, content) for path, content in files.items()}
        _write(to, name, files, mtime_s=int((directory / "result.json").stat().st_mtime))
    except OSError as error:
        raise HostError(f"cannot pack {directory} into {to}: {error.strerror}") from error
    links = [f"{path} is a link, so it was left out." for path in _links(directory)]
    return Packed(path=to, summary=f"{name}/{SUMMARY_FILE}", notes=[*omissions(report), *links])


def _read_finished(directory: Path) -> StoredRun:
    if is_sweep(directory) or is_attempt(directory):
        raise RequestError(
            f"{directory} belongs to a sweep, which cannot be packed into an archive. Share its "
            "report.html, or convert the history of an attempt with --format edn or jsonl"
        )
    if not is_run(directory):
        raise RequestError(
            f"{directory}: not a run directory (it has no spec.json). To convert a history, add "
            "--format edn or --format jsonl"
        )
    run = read_run(directory, History() if is_long(directory / "history.jsonl") else None)
    if run.result is None:
        raise RequestError(
            f"{directory}: the run has no verdict. If it has ended, run 'splitbrain check' on it first"
        )
    return run


def _chosen(damages: Sequence[Damage], kind: str, directory: Path) -> Damage | None:
    for damage in damages:
        if not kind or kind in damage.names:
            return damage
    if kind:
        raise RequestError(f"{directory}: the run has no anomaly of the kind {kind!r}")
    return None


def _files(directory: Path) -> Iterator[tuple[str, Path]]:
    """Yield the regular files to pack, with their relative paths. Links are not followed."""
    paths = [directory / name for name in _RUN_FILES]
    for name in _RUN_DIRECTORIES:
        if not (directory / name).is_symlink():
            for parent, _, names in os.walk(directory / name):
                paths += (Path(parent, each) for each in names)
    for path in sorted(paths):
        if path.is_file() and not path.is_symlink():
            yield path.relative_to(directory).as_posix(), path


def _links(directory: Path) -> list[str]:
    paths = [directory / name for name in (*_RUN_FILES, *_RUN_DIRECTORIES)]
    if not (directory / "logs").is_symlink():
        paths += sorted(directory.glob("logs/*"))
    return [path.relative_to(directory).as_posix() for path in paths if path.is_symlink()]


def _read_nodes(directory: Path) -> Mapping[str, NodeRecord]:
    path = directory / NODE_RECORDS
    try:
        return decode_record(path.read_bytes(), dict[str, NodeRecord])
    except FileNotFoundError:
        return {}
    except msgspec.MsgspecError as error:
        raise MalformedFile(path, None, f"{error}. Fix or delete the file") from error


def _masked(name: str, content: Path | bytes) -> Path | bytes:
    """Mask a file again, because an earlier version may have stored it."""
    if name.endswith(SUFFIXES):
        return content
    if isinstance(content, Path):
        with content.open("rb") as file:
            if all(mask(block) is block for block in blocks_of_lines(file)):
                return content
        content = content.read_bytes()
    with contextlib.suppress(msgspec.MsgspecError):  # such as after a torn line
        if name == "history.jsonl":
            ops = msgspec.json.Decoder(Op).decode_lines(content)
            return b"".join(encode_op(masked_op(op)) + b"\n" for op in ops)
        if name in _RUN_FILES and name.endswith(".json"):
            return msgspec.json.format(encode_json(msgspec.json.decode(content)))
    return mask(content)


def _size(content: Path | bytes) -> int:
    return len(content) if isinstance(content, bytes) else content.stat().st_size


def _write(path: Path, root: str, files: Mapping[str, Path | bytes], mtime_s: int) -> None:
    """Replace the archive only after all files have been written."""
    temporary_path = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        with tarfile.open(temporary_path, "w:gz", compresslevel=6) as archive:
            for name, content in files.items():
                info = tarfile.TarInfo(f"{root}/{name}")
                info.size, info.mtime = _size(content), mtime_s
                with (
                    io.BytesIO(content)
                    if isinstance(content, bytes)
                    else content.open("rb") as file
                ):
                    archive.addfile(info, file)
        temporary_path.replace(path)
    finally:
        with contextlib.suppress(OSError):
            temporary_path.unlink()
