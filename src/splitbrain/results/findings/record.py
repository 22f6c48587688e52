"""``findings.json``, in which a failed run's directory keeps what later runs have shown about it."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import msgspec

from splitbrain.env.nesting import decode_record
from splitbrain.errors import HostError, MalformedFile
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.diagnosis import Diagnosis
from splitbrain.results.findings.identity import Identity
from splitbrain.results.json_encoding import encode_json
from splitbrain.results.runs import locked, write_bytes

FILE: Final = "findings.json"
_RUNS_MAX: Final = 1_000_000
"""No verification has this many runs, and computing a confidence from more would take minutes."""


class FindingRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One finding of a run.

    Attributes:
        identity: how to recognize it.
        rate: how often it recurred when this run's spec was repeated.
        diagnosis: its cause, if ``shrink`` has searched for it.
        shrunk: the link to a smaller run that shows it. See ``link_to``.
        original: the link to the run from which this one was shrunk, in one or more steps.
    """

    identity: Identity
    rate: Counts = Counts()
    diagnosis: Diagnosis | None = None
    shrunk: str = ""
    original: str = ""


def link_to(run: Path, directory: Path) -> str:
    """Return a path that leads from ``directory`` to another run, even after both have moved."""
    return os.path.relpath(run.resolve(), directory.resolve())


def linked_run(directory: Path, link: str) -> Path | None:
    """Return the directory that a link of a run's record names. It may no longer exist."""
    if not link:
        return None
    run, working = (directory / link).resolve(), Path.cwd()
    is_short = not directory.is_absolute() and run.is_relative_to(working)
    return run.relative_to(working) if is_short else run


def read_records(directory: Path) -> list[FindingRecord]:
    """Return no record for a run that has not been repeated.

    Raises:
        MalformedFile, HostError: the file exists, but cannot be read.
    """
    path = directory / FILE
    try:
        records = decode_record(path.read_bytes(), list[FindingRecord])
        for record in records:
            _validate(record, directory)
    except FileNotFoundError:
        return []
    except OSError as error:
        raise HostError(f"cannot read {path}: {error.strerror}") from error
    except (msgspec.MsgspecError, ValueError) as error:
        problem = f"not a valid record of findings: {error}. Fix or delete the file"
        raise MalformedFile(path, None, problem) from error
    return records


def _validate(record: FindingRecord, directory: Path) -> None:
    """Raise ValueError for a value that has the right type, but is impossible."""
    if not 0 <= record.rate.failed <= record.rate.tried <= _RUNS_MAX:
        raise ValueError(
            f"the rate {record.rate} is impossible, expected 0 <= failed <= tried <= {_RUNS_MAX}"
        )
    for link in filter(None, (record.shrunk, record.original)):
        try:
            os.stat(directory / link)
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            pass  # the other run has been pruned or moved
        except (OSError, ValueError) as error:
            raise ValueError(f"{link!r} is not the path of a run") from error


def record_of(directory: Path, identity: Identity) -> FindingRecord:
    """Return the stored record of a finding, or a new one."""
    for record in read_records(directory):
        if record.identity.overlaps(identity):
            return msgspec.structs.replace(record, identity=identity + record.identity)
    return FindingRecord(identity=identity)


def write_record(directory: Path, record: FindingRecord) -> None:
    """Store a record, in place of any earlier one of the same finding.

    Raises:
        MalformedFile, HostError: the file cannot be read or written.
    """
    with locked(directory):
        records = read_records(directory)
        others = [each for each in records if not each.identity.overlaps(record.identity)]
        write_bytes(directory / FILE, encode_json([*others, record]) + b"\n")
