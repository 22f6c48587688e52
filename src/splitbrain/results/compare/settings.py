"""Differences between the settings, options and tested versions of two runs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from splitbrain.results.compare.record import SettingDifference
from splitbrain.results.report.tables import label
from splitbrain.results.runs import StoredRun
from splitbrain.results.text import key_text, plural, shorten

_VALUE_MAX: Final = 200
_COUNTED_NOUNS: Final = {"schedule": "fault", "operations": "operation", "left out": "fault"}
"""Settings of which only the length is shown, with the noun that is counted."""
_IMPLIED_SETTINGS: Final = frozenset({"format", "timestamps", "vocabulary"})
"""Settings that follow from others."""


def setting_differences(first: StoredRun, second: StoredRun) -> tuple[SettingDifference, ...]:
    """The differences: settings, options, then what the system reported about itself."""
    first_settings, second_settings = _settings(first), _settings(second)
    if first.server and second.server:
        first_settings = {**first_settings, "server": first.server}
        second_settings = {**second_settings, "server": second.server}
    if first.spec.system == second.spec.system:
        first_settings, second_settings = (
            {**first_settings, **_reported(first)},
            {**second_settings, **_reported(second)},
        )
    return tuple(
        _difference(name, first_settings.get(name), second_settings.get(name))
        for name in dict.fromkeys([*first_settings, *second_settings])
        if first_settings.get(name) != second_settings.get(name)
    )


def _settings(run: StoredRun) -> Mapping[str, Any]:
    """The settings, by the names that reports have for them."""
    settings = msgspec.structs.asdict(run.spec)
    options = settings.pop("options")
    return {
        **{
            label(name): value
            for name, value in settings.items()
            if name not in _IMPLIED_SETTINGS
        },
        **{f"option {key_text(name)}": options[name] for name in sorted(options)},
        **({"commit": run.ci.commit, "branch": run.ci.branch} if run.ci is not None else {}),
    }


def _reported(run: StoredRun) -> Mapping[str, Any]:
    """Versions and settings that the servers reported when the test began."""
    events = (event.get("values") for event in run.events if event.get("kind") == "settings")
    values = next((reported for reported in events if isinstance(reported, Mapping)), {})
    return {f"{run.spec.system}: {key_text(name)}": values[name] for name in sorted(values)}


def _difference(name: str, first_value: Any, second_value: Any) -> SettingDifference:
    first, second = _value_text(name, first_value), _value_text(name, second_value)
    if first == second and second is not None:
        second += " (others)"
    return SettingDifference(name=name, first=first, second=second)


def _value_text(name: str, value: Any) -> str | None:
    if value is None:
        return None
    if name in _COUNTED_NOUNS:
        return plural(len(value), _COUNTED_NOUNS[name])
    if isinstance(value, list | tuple):
        value = ", ".join(map(key_text, value))
    return shorten(key_text(value), _VALUE_MAX) or "none"
