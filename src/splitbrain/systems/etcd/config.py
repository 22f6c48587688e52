"""The keys of etcd's config file, and the settings that it logs. etcd ignores unknown keys."""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Mapping, Sequence
from typing import Final

from splitbrain import GO_DURATION_UNITS, Installation, Setting, TestSpec

_RENAMED_IN: Final = (3, 6)
"""This version accepts either name, so one file also serves both versions of an upgrade."""
_OLD_KEYS: Final = {
    # Until 3.5.13, the key is the name of the Go field.
    "snapshot-catchup-entries": (
        "SnapshotCatchUpEntries",
        "experimental-snapshot-catch-up-entries",
    ),
    "compaction-batch-limit": ("experimental-compaction-batch-limit",),
    "watch-progress-notify-interval": ("experimental-watch-progress-notify-interval",),
}
_PLAIN_LINE: Final = re.compile(r"embed: (heartbeat|election|snapshot count) = (\w+)")
_PLAIN_NAMES: Final = {
    "heartbeat": "heartbeat-interval",
    "election": "election-timeout",
    "snapshot count": "snapshot-count",
}
_UNITS: Final = {
    "heartbeat-interval": 0.001,
    "election-timeout": 0.001,
    "auto-compaction-retention": 3600,
}


def logged_settings(wanted: Mapping[str, object], log: Sequence[str]) -> list[Setting]:
    """Return the settings that a member logged at startup: as JSON, or before 3.5 as plain text."""
    logged: dict[str, object] = {}
    for line in log:
        if match := _PLAIN_LINE.search(line):
            logged[_PLAIN_NAMES[match[1]]] = match[2]
        elif '"starting an etcd server"' in line:
            with contextlib.suppress(ValueError):  # the line may be incomplete
                logged |= json.loads(line)
    return [
        Setting(
            name,
            value,
            logged[name],
            is_essential=name.startswith("snapshot-"),
            units={**GO_DURATION_UNITS, "": _UNITS.get(name, 1)},
        )
        for name, value in wanted.items()
        if name in logged
    ]


def for_version(spec: TestSpec, settings: Mapping[str, object]) -> dict[str, object]:
    """Translate the current names of settings to the keys that the test's etcd reads."""
    old = {key: settings[name] for name in settings for key in _OLD_KEYS.get(name, ())}
    program = Installation(spec).find("etcd")
    if not (old and program and spec.uses_local_programs):
        # For an unknown version, write both names. etcd reads keys in any case, and 3.6 rejects
        # such a pair only if both are in lowercase.
        return {**settings, **{key.upper(): value for key, value in old.items()}}
    _, version = Installation.version(program)
    if version >= _RENAMED_IN:
        return dict(settings)
    return {name: settings[name] for name in settings if name not in _OLD_KEYS} | old
