"""The journal, a write-ahead log of every change that a run makes outside its own process.

A run that is killed leaves processes behind. Two files allow ``heal`` to clean up after it:

- ``journal.jsonl`` in the run directory has one JSON record per line. An ``intent`` record is
  fsynced before each action. A ``done`` record follows the action and identifies its result. An
  ``undone`` record shows that the action has been fully reverted. An intent with an empty ``undo``
  field, such as a kill, does not need to be reverted.
- The *link file* in the user's state directory identifies the journal and the splitbrain process.
  It is written before the first action, and removed once the run has finished and everything has
  been reverted. A link file whose process has exited therefore marks a run that needs healing.

::

    {"record":"intent","n":1,"at_ns":81234,"act":"start-process","target":"n1","label":"r7",
     "undo":"end-process"}
    {"record":"done","n":1,"pid":4242,"start":991234,"group":4242}
    {"record":"undone","n":1}

Two environment variables serve as test hooks. With ``SPLITBRAIN_FAIL_AT_JOURNAL=K``, splitbrain
kills itself immediately after writing record K, where record 0 is the link file. With
``SPLITBRAIN_FAIL_BEFORE_JOURNAL=K``, it does so immediately before.
"""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.env.nesting import decode_record
from splitbrain.env.platforms import is_linux
from splitbrain.errors import HostError, NewerStore, state_home
from splitbrain.masking import mask
from splitbrain.substrates.tools import procfs

FAIL_AT = "SPLITBRAIN_FAIL_AT_JOURNAL"
FAIL_BEFORE = "SPLITBRAIN_FAIL_BEFORE_JOURNAL"
LINK_FORMAT = 1
_COMMAND_FIELDS = ("argv", "arguments")
"""Their secrets are masked. No undo uses them."""


class RunLink(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of a link file, which registers an unfinished run in the state directory.

    Attributes:
        label: the run's unique label.
        journal: the absolute path of the run's journal.
        pid: the PID of the splitbrain process.
        start: the start time of that process (see ``procfs``).
        boot: the ID of the boot in which the PID is valid.
        namespace: the PID namespace (container) in which the PID is valid.
    """

    label: str
    journal: str
    pid: int
    start: int
    boot: str = ""
    namespace: str = ""
    format: int = LINK_FORMAT

    @property
    def tool_runs(self) -> bool:
        """Whether the splitbrain process that started the run is still alive.

        This is also true if the process ran in another container, whose processes are not visible
        from this one. Containers that share a home directory must not heal each other's runs.
        """
        if self.boot != procfs.boot_id():
            return False
        return self.namespace != procfs.namespace() or procfs.is_running(self.pid, self.start)


class Act(msgspec.Struct, kw_only=True):
    """One journaled action, assembled from its records.

    Attributes:
        number: the number of the intent record.
        name: the kind of action, such as ``start-process``.
        at_ns: the time of the intent on the machine's monotonic clock.
        fields: the fields of the intent, such as target, label and undo.
        result: the fields of the ``done`` record, or None if it was never written.
        undone: whether the action has been fully reverted.
    """

    number: int
    name: str
    at_ns: int = 0
    fields: Mapping[str, Any]
    result: Mapping[str, Any] | None = None
    undone: bool = False


def state_directory() -> str:
    return str(state_home() / "runs")


def read_link(path: str) -> RunLink:
    """Read a link file.

    Raises:
        OSError: the file cannot be read.
        msgspec.MsgspecError: the file is malformed.
        NewerStore: a newer version of splitbrain wrote the file.
    """
    link = decode_record(Path(path).read_bytes(), RunLink)
    if link.format > LINK_FORMAT:
        raise NewerStore(
            f"the file {path} has format {link.format}, which requires a newer version of "
            "splitbrain. Upgrade splitbrain"
        )
    return link


def read_acts(path: str) -> dict[int, Act]:
    """Return a journal's actions by number, ignoring a torn last line.

    A missing journal has no actions.
    """
    try:
        data = Path(path).read_bytes()
    except OSError:
        return {}
    acts: dict[int, Act] = {}
    for line in data.split(b"\n"):
        with contextlib.suppress(msgspec.MsgspecError, KeyError, TypeError):
            _add_record(acts, decode_record(line, dict))
    return acts


def _add_record(acts: dict[int, Act], record: dict[str, Any]) -> None:
    kind, number = record.pop("record"), record.pop("n")
    if kind == "intent":
        at_ns = record.pop("at_ns", 0)
        name = record.pop("act")
        acts[number] = Act(number=number, name=name, at_ns=at_ns, fields=record)
    elif kind == "done":
        acts[number].result = record
    elif kind == "undone":
        acts[number].undone = True


class FileJournal:
    """A journal file. If it has a ``label``, a link file points to it until it is closed.

    Args:
        path: the path of the journal. Its directory must exist.
        label: the run's unique label, which must be a valid file name. If it is empty, no link file
            is written.
        state: the state directory, or None for the user's default.

    Raises:
        HostError: the journal cannot be written. Any method can raise this.
    """

    def __init__(self, path: str, *, label: str = "", state: str | None = None) -> None:
        self.path = os.path.abspath(path)
        self.label = label
        self._record_count = 0
        self._fail_at = os.environ.get(FAIL_AT, "")
        self._fail_before = os.environ.get(FAIL_BEFORE, "")
        self._open_acts: set[int] = set()
        self._last_number = 0
        self._link = ""
        if label and is_linux():  # elsewhere, a run starts no nodes and cannot be healed
            self._link = str(Path(state or state_directory()) / f"{label}.json")
        try:
            self._file = os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
            _sync_directory(str(Path(self.path).parent))
            if self._link:
                self._write_link()
        except OSError as error:
            raise _host_error(error.filename or self.path, error) from error
        self._die_if(self._fail_at)

    @property
    def unfinished(self) -> int:
        """The number of actions that still need to be undone."""
        return len(self._open_acts)

    def intent(self, act: str, /, **fields: Any) -> int:
        """Write an intent durably and return its number."""
        self._last_number += 1
        now_ns = time.monotonic_ns()
        record = {
            "record": "intent",
            "n": self._last_number,
            "at_ns": now_ns,
            "act": act,
            **fields,
            **{name: mask(fields[name]) for name in _COMMAND_FIELDS if name in fields},
        }
        self._write(record, durable=True)
        if fields.get("undo"):
            self._open_acts.add(self._last_number)
        return self._last_number

    def done(self, number: int, /, **fields: Any) -> None:
        """Record that the action has completed, with the fields that identify its result."""
        self._write({"record": "done", "n": number, **fields})

    def undone(self, number: int, /, **fields: Any) -> None:
        self._write({"record": "undone", "n": number, **fields})
        self._open_acts.discard(number)

    def close(self) -> bool:
        """Close the journal. If every action is undone, remove the link file and return True."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1
        if self._open_acts:
            return False
        if self._link:
            Path(self._link).unlink(missing_ok=True)
        return True

    def _write(self, record: Mapping[str, Any], *, durable: bool = False) -> None:
        self._record_count += 1
        self._die_if(self._fail_before)
        try:
            line = msgspec.json.encode(record) + b"\n"
            if os.write(self._file, line) < len(line):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            if durable:
                os.fsync(self._file)
        except OSError as error:
            raise _host_error(self.path, error) from error
        self._die_if(self._fail_at)

    def _die_if(self, record: str) -> None:
        if record and int(record) == self._record_count:
            os.kill(os.getpid(), signal.SIGKILL)

    def _write_link(self) -> None:
        process = procfs.read_process(os.getpid())
        if process is None:
            raise HostError(
                "cannot read /proc/self/stat: running real nodes requires Linux with /proc "
                "mounted"
            )
        link = RunLink(
            label=self.label,
            journal=self.path,
            pid=process.pid,
            start=process.start,
            boot=procfs.boot_id(),
            namespace=procfs.namespace(),
        )
        directory = str(Path(self._link).parent)
        os.makedirs(directory, mode=0o700, exist_ok=True)
        # Write a temporary file and rename it, so that readers never see a partial link file.
        temporary_path = f"{self._link}.{process.pid}.new"
        with open(temporary_path, "wb") as file:
            file.write(msgspec.json.encode(link) + b"\n")
            file.flush()
            os.fsync(file.fileno())
        os.rename(temporary_path, self._link)
        _sync_directory(directory)


def _sync_directory(path: str) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def _host_error(path: str, error: OSError) -> HostError:
    return HostError(
        f"cannot write the journal {path}: {error.strerror}. Free some disk space, or choose "
        "another directory with --results-dir"
    )
