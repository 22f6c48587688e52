"""The file of known findings, which a project commits so that hunts fail only for new ones."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import tomllib
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Annotated, Final

import msgspec

from splitbrain.contracts.documents import line_index, line_of
from splitbrain.env.nesting import parse_toml
from splitbrain.errors import HostError, MalformedFile
from splitbrain.history.text import read_text
from splitbrain.results.findings.diagnosis import could_meet
from splitbrain.results.findings.identity import Identity
from splitbrain.results.runs import locked

DEFAULT_FILE: Final = Path("splitbrain-known.toml")
_TABLE: Final = "finding"
_HEADER: Final = (
    "# These findings do not make a hunt fail. Delete an entry once its bug is fixed.\n"
)


class KnownFinding(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One entry of the file.

    Attributes:
        symptoms: see ``Identity``.
        needs: the faults without which the bug does not occur, if experiments have shown that.
        reason: the user's comment, such as a link to the bug report.
    """

    id: Annotated[str, msgspec.Meta(pattern=r"^\w[\w.-]*$")]
    system: str
    symptoms: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
    needs: tuple[str, ...] = ()
    reason: str = ""


def related(
    entries: Sequence[KnownFinding], system: str, identity: Identity, faults: Collection[str]
) -> list[KnownFinding]:
    """Return the entries that have a symptom of a failure, and whose faults its run had."""
    return [
        entry
        for entry in entries
        if entry.system == system
        and not set(entry.symptoms).isdisjoint(identity.symptoms)
        and could_meet(entry.needs, faults)
    ]


def covers(entries: Sequence[KnownFinding], identity: Identity) -> bool:
    """Whether the entries list every symptom. A further one may come from a new bug."""
    return set(identity.symptoms) <= {name for entry in entries for name in entry.symptoms}


def read_known(path: Path) -> tuple[KnownFinding, ...]:
    """Read the file.

    Raises:
        MalformedFile: the file is missing, or is not a list of findings.
    """
    text = read_text(path)
    try:
        document = parse_toml(text, path)
    except tomllib.TOMLDecodeError as error:
        raise MalformedFile(path, None, f"invalid TOML: {error}") from error
    lines = line_index(text)
    for key, value in document.items():
        if key != _TABLE or not isinstance(value, list):
            problem = f"unexpected {key!r}. Each known finding must begin with [[{_TABLE}]]"
            raise MalformedFile(path, line_of(lines, (key,)), problem)
    entries = []
    for position, table in enumerate(document.get(_TABLE, ())):
        try:
            entries.append(msgspec.convert(table, KnownFinding))
        except msgspec.ValidationError as error:
            line = line_of(lines, (_TABLE, position))
            raise MalformedFile(path, line, f"not a valid finding: {error}") from error
    return tuple(entries)


def append_known(path: Path, entry: KnownFinding) -> bool:
    """Add an entry to the file, and keep the user's comments. Return False if it is already there.

    Raises:
        MalformedFile: the file is not a list of findings.
        HostError: the file cannot be written. It is then unchanged.
    """
    target = Path(os.path.realpath(path))  # a link must stay a link
    try:
        with locked(target.parent):
            if path.exists() and _is_listed(entry, read_known(path)):
                return False
            _replace(target, _text_with(path, entry).encode(errors="replace"))
    except OSError as error:
        raise HostError(f"cannot write {path}: {error.strerror}") from error
    return True


def _is_listed(entry: KnownFinding, entries: Sequence[KnownFinding]) -> bool:
    listed = {
        symptom
        for each in entries
        if (each.id, each.system) == (entry.id, entry.system)
        and each.needs in ((), entry.needs)
        for symptom in each.symptoms
    }
    return listed.issuperset(entry.symptoms)


def _replace(path: Path, content: bytes) -> None:
    """Replace the user's file atomically and durably, and keep its permissions and its owner."""
    if path.exists() and not os.access(path, os.W_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
    new_file = path.with_name(f".{path.name}.new")
    new_file.unlink(missing_ok=True)  # a killed command may have left it
    try:
        with new_file.open("xb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        if path.exists():
            shutil.copymode(path, new_file)
            with contextlib.suppress(PermissionError):
                os.chown(new_file, path.stat().st_uid, path.stat().st_gid)
        new_file.replace(path)
    finally:
        new_file.unlink(missing_ok=True)


def _text_with(path: Path, entry: KnownFinding) -> str:
    import tomlkit

    text = read_text(path) if path.exists() else _HEADER
    fields = {name: value for name, value in msgspec.to_builtins(entry).items() if value}
    text = f"{text.rstrip()}\n\n{tomlkit.dumps({_TABLE: [fields]})}"
    try:
        tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:  # the file has an inline array
        problem = f"cannot add a finding, unless each one begins with [[{_TABLE}]]"
        raise MalformedFile(path, None, problem) from error
    return text
