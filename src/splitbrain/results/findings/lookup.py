"""Finds a hunt's finding by its ID, and the directory of its run."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path, PurePath
from typing import Any, Final

import msgspec

from splitbrain.env.nesting import decode_record
from splitbrain.errors import HostError, MalformedFile, RequestError
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.record import record_of, write_record
from splitbrain.results.hunts import Finding
from splitbrain.results.legacy.hunts import read_finding, upgrade_specs
from splitbrain.results.legacy.specs import CURRENT_NAMES

HUNT_FILE: Final = "hunt.json"
_DEFAULT_DIRECTORY: Final = Path("store/hunt")


class _Findings(msgspec.Struct):
    findings: Mapping[str, Mapping[str, Any]] = {}


def argument_of(finding: Finding, hunt: Path) -> str:
    """Return the argument that names a finding on the command line."""
    is_default = hunt.resolve() == _DEFAULT_DIRECTORY.resolve()
    return finding.key if is_default else str(hunt / finding.key)


def hunt_finding(argument: str, store: Path) -> tuple[Path, Finding] | None:
    """Return the hunt directory and the finding that an argument names, or None if it is a path.

    The argument is an ID of the hunt in the results directory ``store``, or ``HUNT_DIRECTORY/ID``.

    Raises:
        RequestError: the hunt has no such finding, or the argument is a hunt's directory.
    """
    path = Path(argument)
    if (path / HUNT_FILE).is_file():
        raise RequestError(f"{path} is a hunt, not a finding. {_choices(path)}")
    hunt = store / "hunt" if argument == path.name else path.parent
    if path.exists() or not (hunt / HUNT_FILE).is_file():
        return None
    by_name = {finding.key: finding for finding in read_findings(hunt)}
    finding = by_name.get(path.name)
    if finding is None:
        raise RequestError(
            f"{argument!r} is neither a directory nor a finding of {hunt}. {_choices(hunt)}"
        )
    while finding.merged_into in by_name:
        finding = by_name.pop(finding.merged_into)
    return hunt, finding


def merged_findings(finding: Finding, findings: Iterable[Finding]) -> list[Finding]:
    """Return the findings that were merged into this one, directly or not. Each has its own test."""
    others = [each for each in findings if each.key != finding.key]
    direct = [each for each in others if each.merged_into == finding.key]
    return [part for each in direct for part in (each.own_part, *merged_findings(each, others))]


def relocated(finding: Finding, hunt: Path) -> Finding:
    """Correct the paths of a finding whose hunt's directory has been moved."""

    def current(directory: str) -> str:
        return str(run_directory(directory, hunt) or directory)

    test = PurePath(finding.test)
    return msgspec.structs.replace(
        finding,
        directory=current(finding.directory),
        test=finding.test and str(PurePath(current(str(test.parent)), test.name)),
        examples=tuple(
            msgspec.structs.replace(run, directory=current(run.directory))
            for run in finding.examples
        ),
    )


def run_directory(directory: str, hunt: Path) -> Path | None:
    """Return where a run of a hunt is now, even if the hunt's directory has been moved."""
    parts = PurePath(directory).parts
    for start in reversed(range(len(parts))):
        if parts[start] == "runs" and (run := hunt.joinpath(*parts[start:])).is_dir():
            return run
    return None


def with_record(finding: Finding, hunt: Path) -> Finding:
    """Add what ``shrink`` and ``verify`` have stored in the directory of a finding's run."""
    directory = run_directory(finding.directory, hunt)
    if directory is None:
        return finding
    record = record_of(directory, finding.own_part.pattern)
    is_better = not finding.spec.is_simulated and record.rate.tried > finding.rate.tried
    return msgspec.structs.replace(
        finding,
        signature=finding.signature and finding.signature + record.identity,
        rate=record.rate if is_better else finding.rate,
        diagnosis=record.diagnosis or finding.diagnosis,
    )


def stored_rate(finding: Finding, hunt: Path) -> Counts:
    directory = run_directory(finding.directory, hunt)
    return record_of(directory, finding.own_part.pattern).rate if directory else Counts()


def store_record(finding: Finding, hunt: Path) -> None:
    """Store what a hunt has learned in the directory of a finding's run, for other commands."""
    directory = run_directory(finding.directory, hunt)
    if directory is None:
        return
    record = record_of(directory, finding.own_part.pattern)
    if not finding.spec.is_simulated and finding.rate.tried > record.rate.tried:
        record = msgspec.structs.replace(record, rate=finding.rate)
    write_record(directory, record)


def read_findings(hunt: Path) -> list[Finding]:
    path = hunt / HUNT_FILE
    try:
        return decode_findings(path.read_bytes(), hunt)
    except OSError as error:
        raise HostError(f"cannot read {path}: {error.strerror}") from error
    except msgspec.MsgspecError as error:
        raise MalformedFile(path, None, f"not a valid hunt record: {error}") from error


def decode_findings(data: bytes, hunt: Path) -> list[Finding]:
    """Decode the findings in the ``hunt.json`` of the directory ``hunt``."""
    record = decode_record(data, dict[str, Any])
    fields = {key: record[key] for key in ("findings", CURRENT_NAMES) if key in record}
    findings = msgspec.convert(upgrade_specs(fields), _Findings).findings
    return [relocated(read_finding(fields), hunt) for fields in findings.values()]


def _choices(hunt: Path) -> str:
    names = [argument_of(each, hunt) for each in read_findings(hunt) if not each.merged_into]
    return f"Choose from {', '.join(names)}" if names else "That hunt has no findings"
