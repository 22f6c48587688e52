"""The declaration of the options and server settings that a hunt may vary."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.option import Option
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.substrate_traits import server_settings
from splitbrain.errors import RequestError

Values = Sequence[Scalar | None] | Callable[[TestSpec], Sequence[Scalar | None]]
"""The values to try besides the default, or a function that returns them for a test.

None stands for the default. If it is listed, every entry is equally likely.
"""

Preset = Mapping[str, Scalar]
"""The options that provide a kind of setting for fault sequences."""

_DEFAULT_ODDS = (1, 1, 3)
"""How much more likely the default is than all other values together. Each run draws one."""
_MILLISECONDS = range(10, 50_001)


class OnlyIf:
    """Values in ``Variations`` that apply only to the tests that meet a condition.

    >>> copies = OnlyIf(lambda spec: spec.workload == "watch", 10, 100)
    >>> copies(TestSpec(workload="watch")), copies(TestSpec(workload="set"))
    ((10, 100), ())
    """

    def __init__(self, condition: Callable[[TestSpec], object], *values: Scalar | None) -> None:
        self._condition = condition
        self.values = values

    def __call__(self, spec: TestSpec) -> Sequence[Scalar | None]:
        return self.values if self._condition(spec) else ()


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


class Variations(msgspec.Struct, frozen=True, kw_only=True):
    """What a hunt may vary, and what ``shrink`` may therefore reset to its default.

    The three tables map a name to the values to try besides its default, such as
    ``{"snapshot-count": (1, 10)}``. The system must claim to be correct with every value. If the
    values depend on the test, give an ``OnlyIf``, or a function that takes the spec.

    Attributes:
        options: the options that configure the servers.
        client_options: the options that affect only the clients. This is the only table that
            applies to existing servers.
        settings: the server's own settings. Each becomes the option ``SYSTEM.SETTING``.
        presets: maps the presets that fault sequences request to the options that provide them,
            such as ``{"snapshots": {"shop.snapshot-count": 10}}``. A hunt applies the entry
            ``always`` to all sequences, for example to shorten elections.
        nodes: the numbers of real nodes, repeated by weight, or a function that takes the spec and
            returns them. Numbers that ``validate`` rejects are skipped.
        namespace: the ``SYSTEM`` in the names of the options. The default is the system's name.
    """

    options: Mapping[str, Values] = {}
    client_options: Mapping[str, Values] = {}
    settings: Mapping[str, Values] = {}
    presets: Mapping[str, Preset] = {}
    nodes: Sequence[int] | Callable[[TestSpec], Sequence[int]] = (3, 3, 3, 5)
    namespace: str = ""

    def settings_for(self, spec: TestSpec) -> dict[str, str]:
        """Return the ``settings`` that this test sets, with their values as text.

        Pass them to the server in ``program``. A setting that keeps its default is omitted.
        """
        names = {f"{self.namespace}.{name}": name for name in self.settings}
        texts = {
            key: setting_text(value) for key, value in spec.options.items() if key in names
        }
        for key, text in texts.items():
            # In a configuration file, these would add a line, or swallow the next one.
            if not text.isprintable() or text.endswith("\\"):
                raise RequestError(
                    f"invalid value {text!r} for option {key}: expected one line of printable "
                    "text that does not end with a backslash",
                    option=key,
                )
        return {names[key]: text for key, text in texts.items()}

    def milliseconds(self, spec: TestSpec, setting: str, default: int) -> int:
        """Return the value of a setting that is a timeout, from 10 to 50,000 milliseconds."""
        text = self.settings_for(spec).get(setting)
        if text is None:
            return default
        if not text.isdecimal() or int(text) not in _MILLISECONDS:
            raise RequestError(
                f"invalid value {text} for option {self.namespace}.{setting}: expected "
                f"{_MILLISECONDS[0]} to {_MILLISECONDS[-1]} milliseconds",
                option=f"{self.namespace}.{setting}",
            )
        return int(text)


def setting_options(variations: Variations) -> dict[str, Option]:
    owner = variations.namespace
    return {
        f"{owner}.{name}": setting_option(owner, name, values)
        for name, values in variations.settings.items()
    }


def node_counts(variations: Variations, spec: TestSpec) -> Sequence[int]:
    return variations.nodes(spec) if callable(variations.nodes) else variations.nodes


def varied_options(variations: Variations, spec: TestSpec) -> Mapping[str, Values]:
    """Return the entries that apply to the test's servers, in the order in which they are drawn."""
    if _has_existing_servers(spec):
        return variations.client_options
    settings = {f"{variations.namespace}.{k}": v for k, v in variations.settings.items()}
    return {**variations.options, **variations.client_options, **settings}


def draw_variation(
    variations: Variations,
    spec: TestSpec,
    choices: SettingChoices,
    level: Callable[[TestSpec], str],
) -> Mapping[str, Scalar]:
    """Choose the options of one run. A function in a table sees the earlier draws.

    Args:
        level: returns the system's guarantee for a spec.
    """
    odds = choices.choice("default odds", _DEFAULT_ODDS)
    given = ConsistencyOptions.given(spec)
    is_level_fixed = given.level is not None or given.guarantee is not None
    # A weaker guarantee permits most of the anomalies that a bug can cause.
    keeps_level = choices.stream("level").random() < 0.5
    fixed = set(spec.options)
    drawn: dict[str, Scalar] = {}
    for name, declared in varied_options(variations, spec).items():
        if name in fixed or not (values := values_for(spec, name, declared)):
            continue
        defaults = [] if None in values else [None] * (odds * len(values))
        value = choices.choice(name, (*values, *defaults))
        if value is None:
            continue
        varied = msgspec.structs.replace(spec, options={**spec.options, name: value})
        may_change_level = not (is_level_fixed or (keeps_level and None not in values))
        if may_change_level or level(varied) == level(spec):
            spec, drawn[name] = varied, value
    return drawn


def reject_unused_settings(variations: Variations, spec: TestSpec) -> None:
    """Raise RequestError if a server setting is invalid, or the test starts no servers."""
    for name in variations.settings_for(spec):
        if _has_existing_servers(spec):
            raise RequestError(
                f"option {variations.namespace}.{name} configures the servers that splitbrain "
                "starts, so it cannot be used with existing servers. Remove the option",
                option=f"{variations.namespace}.{name}",
            )


def _has_existing_servers(spec: TestSpec) -> bool:
    return any(map(spec.options.get, server_settings()))
