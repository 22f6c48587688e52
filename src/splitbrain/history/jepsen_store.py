"""Finds the history and the test settings in a Jepsen or Maelstrom store directory.

    store/latest -> NAME/TIME        store/NAME/TIME/history.edn, history.txt, jepsen.log,
        test.jepsen

``test.jepsen`` is binary, so the settings are read from the test map at the start of
``jepsen.log``. That map contains Java objects and is not valid EDN, so only a few top-level keys
are parsed.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.errors import RequestError
from splitbrain.history.edn import parse_all
from splitbrain.history.edn_data import EdnError
from splitbrain.history.edn_ops import unmarked
from splitbrain.history.file_events import FileEvents
from splitbrain.history.jepsen_text import client_values
from splitbrain.history.text import head_of, plain_file

_LOG: Final = "jepsen.log"
_BINARY_FILES: Final = ("test.jepsen", "test.fressian")
_SUFFIXES: Final = ("", ".gz", ".bz2", ".xz", ".zst", ".zip")
"""Includes unsupported compressions, so that such files are rejected instead of overlooked."""
_LEVEL_SETTINGS: Final = (
    "expected-consistency-model",
    "consistency-model",
    "consistency-models",
)
_LOG_HEAD_BYTES: Final = 1 << 20
_TEST_MAP: Final = re.compile(r"Running test:\s*(\{.*(?:\n[ \t].*)*)")
_LOGGED_OPERATION: Final = re.compile(r"\s:invoke\s+:")
_SETTING: Final = re.compile(
    rf"^[{{ ]:(workload|accounts|total-amount|negative-balances\?|{'|'.join(_LEVEL_SETTINGS)})\s+"
    r"([\[(][^\[\]()]*[\])]|\#\{[^{}]*\}|[^\s,}]+)",
    re.MULTILINE,
)
_SAME_NAMES: Final = """
    bank broadcast echo g-counter g-set kafka long-fork pn-counter set-full total-queue unique-ids
    list-append rw-register cas-register
"""
_MODELS: Final[Mapping[str, str]] = {
    **{name: name for name in _SAME_NAMES.split()},
    "lin-kv": "cas-register",
    "txn-list-append": "list-append",
    "txn-rw-register": "rw-register",
    "append": "list-append",
    "wr": "rw-register",
}
"""The model for each workload name. ``set`` and ``queue`` are omitted because they are ambiguous."""
_BANK_OPTIONS: Final = {
    "accounts": "accounts",
    "total-amount": "total",
    "negative-balances?": "negative_balances",
}


class StoredTest(msgspec.Struct, frozen=True, kw_only=True):
    """A test in a store directory.

    Attributes:
        history: the file that contains its operations.
        model: the model of its workload, or None if the directory does not specify it.
        model_source: where the model came from, for a note.
        settings: the top-level entries of its test map.
    """

    history: Path
    model: str | None
    model_source: str
    settings: Mapping[str, Any]

    def options(self, model: str) -> dict[str, Any]:
        """Return the model options that the test map specifies. ``level`` may be a list."""
        if model == "bank":
            names = _BANK_OPTIONS
        elif model in ("list-append", "rw-register"):
            names = dict.fromkeys(_LEVEL_SETTINGS, "level")  # the last one that is set wins
        else:
            return {}
        return {
            option: self.settings[name]
            for name, option in names.items()
            if self.settings.get(name) is not None
        }


def latest_test(directory: Path) -> Path:
    """Return the directory's ``latest`` link if it has one, or else the directory itself."""
    link = directory / "latest"
    return link if link.is_dir() else directory


def find_test(directory: Path) -> StoredTest:
    """Return the test that is stored in a directory.

    Raises:
        RequestError: the directory contains no history in a text format.
    """
    log_file = _find(directory, _LOG)
    log = "" if log_file is None else head_of(log_file, _LOG_HEAD_BYTES, gunzip=True)
    history = _find(directory, "history.edn", "history.txt")
    if history is None and _LOGGED_OPERATION.search(log):
        history = log_file
    if history is None:
        raise _no_history(directory)
    settings = _settings(log)
    workload, source = settings.get("workload"), f"the workload in {_LOG}"
    if not isinstance(workload, str):
        workload, source = directory.resolve().parent.name, "the name of the test's directory"
    return StoredTest(
        history=history, model=_MODELS.get(workload), model_source=source, settings=settings
    )


def _no_history(directory: Path) -> RequestError:
    for name in _BINARY_FILES:
        if _find(directory, name):
            return RequestError(
                f"{directory}: the history is stored only in {name}, Jepsen's binary format, "
                "which splitbrain cannot read. To create history.edn, run this in the "
                "test's REPL: (jepsen.store/write-history! (jepsen.store/test PATH))"
            )
    if (directory / "latest").is_symlink():
        return RequestError(
            f"{directory}: the link 'latest' points to {(directory / 'latest').readlink()}, "
            "which does not exist. Specify the directory of a single test"
        )
    return RequestError(
        f"{directory}: not a run directory (no spec.json) or a Jepsen or Maelstrom test "
        "directory (no history.edn or history.txt)"
    )


def _find(directory: Path, *names: str) -> Path | None:
    paths = (directory / (name + suffix) for name in names for suffix in _SUFFIXES)
    return next(filter(Path.is_file, paths), None)


def with_poll_results(source: FileEvents) -> FileEvents:
    """Complete a history.edn from history.txt, where Maelstrom has the results of final polls.

    Raises:
        MalformedFile: history.txt is malformed, or belongs to another test.
    """
    path = Path(str(source.path))
    if not path.name.startswith("history.edn"):
        return source
    ops = list(source.ops)
    bare = {
        i
        for i, op in enumerate(ops)
        if op.f == "poll" and op.type == "ok" and op.value == [["poll"]]
    }
    text_file = _find(path.parent, "history.txt") if bare else None
    if text_file is None:
        return source
    with plain_file(text_file) as file:
        for position, value in client_values(file, ops, bare).items():
            ops[position] = msgspec.structs.replace(unmarked(ops[position]), value=value)
    note = f"{path}: polls without a result ({len(bare):,}) were read from {text_file.name}"
    return msgspec.structs.replace(source, ops=ops, notes=(*source.notes, note))


def _settings(log: str) -> dict[str, Any]:
    test_map = _TEST_MAP.search(log)
    settings = {}
    for name, text in _SETTING.findall(test_map[1] if test_map else ""):
        try:
            (settings[name],) = parse_all(text)
        except (EdnError, ValueError):
            continue  # Skip printed Java objects. The option is then inferred, with a note.
    return settings
