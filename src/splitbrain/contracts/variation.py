"""The tables in which a system lists the options and server settings that a hunt may vary."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from splitbrain.contracts.option import Option
from splitbrain.contracts.spec import Scalar, TestSpec

Values = Sequence[Scalar | None] | Callable[[TestSpec], Sequence[Scalar | None]]
"""The values to try besides the default, or a function that returns them for a test.

None stands for the default. If it is listed, every entry is equally likely.
"""

Preset = Mapping[str, Scalar]
"""The options that provide a kind of setting for fault sequences."""


class OnlyIf:
    """Values that apply only to the tests that meet a condition.

    >>> copies = OnlyIf(lambda spec: spec.workload == "watch", 10, 100)
    >>> copies(TestSpec(workload="watch")), copies(TestSpec(workload="set"))
    ((10, 100), ())
    """

    def __init__(self, condition: Callable[[TestSpec], object], *values: Scalar | None) -> None:
        self._condition = condition
        self.values = values

    def __call__(self, spec: TestSpec) -> Sequence[Scalar | None]:
        return self.values if self._condition(spec) else ()


def has_several_nodes(spec: TestSpec) -> bool:
    return len(spec.nodes) > 1


def values_for(spec: TestSpec, name: str, values: Values) -> Sequence[Scalar | None]:
    """Return the values of one entry that apply to a test."""
    found = values(spec) if callable(values) else values
    if isinstance(found, str) or not isinstance(found, Sequence):
        raise TypeError(
            f"the values that a hunt tries for {name} must be a tuple, such as ({found!r},)"
        )
    return found


def setting_text(value: Scalar) -> str:
    """Return a value as it is written on a command line or in a configuration file."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def setting_option(system: str, name: str, values: Values) -> Option:
    """Return the declaration of the option that overrides a server setting.

    >>> setting_option("shop", "cache-mb", (1, 8)).description
    'The cache-mb setting of the servers that splitbrain starts. Hunts try 1, 8.'
    """
    listed = values.values if isinstance(values, OnlyIf) else values
    words = f"The {name} setting of the servers that splitbrain starts."
    if isinstance(listed, tuple | list) and listed:
        texts = dict.fromkeys(setting_text(value) for value in listed if value is not None)
        words += f" Hunts try {', '.join(texts)}."
    return Option(words=words, type=str, owner=system)
