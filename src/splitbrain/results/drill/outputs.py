"""Writes the outputs of a drill. They are regenerated from its record after each scenario.

    write_outputs(record, directory, summary=Path(os.environ["GITHUB_STEP_SUMMARY"]))

    drill.json    the record itself, which ``read_drill_record`` reads back
    junit.xml     test results for CI servers
    summary.md    a summary for the CI job's page
    index.html    the matrix of scenarios, with a link to each run's report

Each file is replaced atomically, so readers see either the old or the new content, even if the
drill is killed. A failure to write one file does not affect the others.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path

import msgspec

from splitbrain.env.nesting import decode_record
from splitbrain.errors import HostError, MalformedFile
from splitbrain.masking import mask
from splitbrain.results.drill.index import EarlierDrill, index_page
from splitbrain.results.drill.junit import junit
from splitbrain.results.drill.record import DrillRecord
from splitbrain.results.drill.summary import summary as summary_text
from splitbrain.results.drill.summary import write_step_summary
from splitbrain.results.json_encoding import encode_json
from splitbrain.results.runs import write_bytes

DRILLS_MAX = 10
"""The maximum number of earlier drills to read."""


def write_outputs(record: DrillRecord, directory: Path, *, summary: Path | None = None) -> None:
    """Write drill.json, junit.xml, summary.md and index.html.

    Args:
        record: the state of the drill.
        directory: an existing directory for the files.
        summary: GitHub's ``GITHUB_STEP_SUMMARY`` file. It is shared with other tools, so the drill
            only updates its own section.

    Raises:
        HostError: some files could not be written. The message lists them, and all other files were
            written.
    """
    record = mask(record)
    makers: dict[str, Callable[[], bytes]] = {
        "junit.xml": lambda: junit(record),
        "summary.md": lambda: summary_text(record).encode(),
        "index.html": lambda: index_page(record, earlier_drills(record, directory)).encode(),
        # Write this last. Once it marks the drill as finished, the directory may be pruned.
        "drill.json": lambda: record_json(record),
    }
    problems = []
    for name, make in makers.items():
        try:
            write_bytes(directory / name, make())
        except HostError as error:
            problems.append(str(error))
    try:
        if summary is not None:
            write_step_summary(record, summary)
    except HostError as error:
        problems.append(str(error))
    if problems:
        raise HostError("; ".join(problems))


def record_json(record: msgspec.Struct) -> bytes:
    return msgspec.json.format(encode_json(record)) + b"\n"


def read_drill_record(directory: Path) -> DrillRecord:
    """Read the record of a drill.

    Raises:
        MalformedFile: drill.json is missing or malformed.
    """
    path = directory / "drill.json"
    try:
        return decode_record(path.read_bytes(), DrillRecord)
    except OSError as error:
        raise MalformedFile(
            path,
            None,
            f"cannot read this file, which every drill directory must contain: {error.strerror}",
        ) from error
    except msgspec.MsgspecError as error:
        raise MalformedFile(path, None, f"invalid drill record: {error}") from error


def earlier_drills(
    record: DrillRecord, directory: Path, limit: int = DRILLS_MAX
) -> list[EarlierDrill]:
    """Return the previous ``limit`` drills with the same name and shard, oldest first.

    Directories are named after their start times, so they sort chronologically. Directories that
    cannot be read (incomplete, unrelated, or from a newer version) are ignored.
    """
    drills: list[EarlierDrill] = []
    with contextlib.suppress(OSError):
        names = [path.name for path in directory.parent.iterdir() if not path.is_symlink()]
        for name in sorted((other for other in names if other < directory.name), reverse=True):
            with contextlib.suppress(MalformedFile):
                earlier = read_drill_record(directory.parent / name)
                if (earlier.name, earlier.shard) == (record.name, record.shard):
                    drills.append((name, earlier))
            if len(drills) >= limit:
                break
    return drills[::-1]
