"""The directory of hunts: what they know, in ``hunt.json``, and the runs of their findings.

    store/hunt/hunt.json     places, and the worlds that reached them; findings
    store/hunt/index.html    the same as a page
    store/hunt/runs/         run directories with reports, as in any store

Several hunts may share it.  Each adds what it has learnt to what is there, under a lock, and
replaces the file atomically.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from splitbrain.campaigns.hunt.findings import Knowledge
from splitbrain.env.nesting import decode_record
from splitbrain.errors import HostError, MalformedFile, NewerStore
from splitbrain.results.runs import locked, write_bytes

FORMAT = 1
"""Version of ``hunt.json``; a reader refuses a newer one."""


class Records:
    """The directory, as one hunt uses it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.file = directory / "hunt.json"
        self.page = directory / "index.html"

    @property
    def runs(self) -> Path:
        """The store of the findings' runs."""
        return self.directory / "runs"

    def read(self) -> Knowledge:
        """The stored knowledge; empty if there is no file.

        Raises:
            MalformedFile: it is damaged.
            NewerStore: a newer version wrote it.
            HostError: it cannot be read.
        """
        try:
            data = self.file.read_bytes()
        except FileNotFoundError:
            return Knowledge()
        except OSError as error:
            raise HostError(f"cannot read {self.file}: {error.strerror}") from error
        try:
            raw = decode_record(data, dict[str, Any])
            format_ = msgspec.convert(raw.get("format"), int)
            if format_ > FORMAT:
                raise NewerStore(
                    f"{self.file}: written by a newer splitbrain (format {format_}, this one reads "
                    f"up to {FORMAT}); upgrade splitbrain, or give another --directory"
                )
            return msgspec.convert(raw, Knowledge)
        except msgspec.MsgspecError as error:
            problem = f"not a record of hunts: {error}; mend it, or give another --directory"
            raise MalformedFile(self.file, None, problem) from error

    def add(self, new_knowledge: Knowledge) -> Knowledge:
        """Add what a hunt has learnt since its last call; returns the knowledge of all hunts.

        Raises:
            MalformedFile, NewerStore: the file has been damaged meanwhile; it stays as it is.
            HostError: it cannot be written.
        """
        try:
            self.directory.mkdir(parents=True, exist_ok=True)
            with locked(self.directory):
                total = self.read() + new_knowledge
                record = {"format": FORMAT, **msgspec.to_builtins(total)}
                write_bytes(self.file, msgspec.json.encode(record) + b"\n")
        except OSError as error:
            raise HostError(f"cannot write {self.file}: {error.strerror}") from error
        return total
