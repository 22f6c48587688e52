"""Compares the settings that splitbrain gave a server with those that the server reports.

A server may ignore or adjust a setting without an error. The verdict would then describe another
configuration than the requested one, so a difference in an essential setting stops the test. Any
other difference causes a warning.
"""

from __future__ import annotations

import logging
import math
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final, NamedTuple

from splitbrain.contracts.substrate_capabilities import HasRunInfo, provides
from splitbrain.contracts.testbed import Testbed
from splitbrain.errors import Definite, HostError, Undetermined

_QUANTITY: Final = re.compile(r"(-?\d+(?:\.\d+)?) ?([a-z]*)")
_SYNONYMS: Final = {"on": "1", "yes": "1", "true": "1", "off": "0", "no": "0", "false": "0"}
_BYTES: Final = {
    "b": 1,
    "k": 2**10,
    "kb": 2**10,
    "m": 2**20,
    "mb": 2**20,
    "g": 2**30,
    "gb": 2**30,
}
_SECONDS: Final = {"ns": 1e-9, "us": 1e-6, "ms": 1e-3, "s": 1, "min": 60, "h": 3600, "d": 86400}

_logger = logging.getLogger(__name__)


class Setting(NamedTuple):
    """A setting that a server was given, and the value that it reports. See ``applied_settings``.

    Attributes:
        name: the name of the setting.
        wanted: the value in the command or the configuration file.
        reported: None if the server does not have the setting.
        is_essential: whether another value changes what the test checks.
        units: the factors of the units that differ from the usual ones. The unit of a plain number
            is "".
    """

    name: str
    wanted: object
    reported: object
    is_essential: bool = False
    units: Mapping[str, float] = {}

    def is_applied(self) -> bool:
        """Whether both values mean the same, in any spelling.

        >>> [Setting("size", "8M", value).is_applied() for value in (8388608, "8192kB", 8, None)]
        [True, True, False, False]
        >>> Setting("time", "90s", "1m30s", units={"m": 60}).is_applied()
        True
        """
        wanted = self._meaning(self.wanted)
        reported = self._meaning(self.reported)
        if isinstance(wanted, float) and isinstance(reported, float):
            return math.isclose(wanted, reported, rel_tol=1e-12)
        return self.reported is not None and wanted == reported

    def _meaning(self, value: object) -> float | str:
        text = str(value).strip("\"' ").lower()
        units = {"": 1, **_BYTES, **_SECONDS, **self.units}
        text = _SYNONYMS.get(text, text)
        terms = _QUANTITY.findall(text)
        if not terms or _QUANTITY.sub("", text) or any(unit not in units for _, unit in terms):
            return text
        return math.fsum(float(number) * units[unit] for number, unit in terms)

    def describe(self) -> str:
        result = (
            "does not have that setting" if self.reported is None else f"uses {self.reported}"
        )
        return f"was started with {self.name}={self.wanted}, but {result}"


async def verify_settings(
    testbed: Testbed, read: Callable[[str], Awaitable[Iterable[Setting]]]
) -> None:
    """Read each node's settings, and warn about those that its server has adjusted or ignored.

    Raises:
        HostError: an essential setting was not applied.
    """
    problems: dict[str, dict[str, None]] = {}
    for node in testbed.nodes:
        try:
            settings = [setting for setting in await read(node) if not setting.is_applied()]
        except (Definite, Undetermined, HostError, OSError) as error:
            problems.setdefault(f"did not report its settings: {error}", {})[node] = None
            continue
        for setting in settings:
            if setting.is_essential:
                raise HostError(
                    f"the server on {node} {setting.describe()}. Check that its version supports "
                    "the value, and that no wrapper script overrides it"
                )
            problems.setdefault(setting.describe(), {})[node] = None
    for problem, nodes in problems.items():
        text = f"the server on {', '.join(nodes)} {problem}"
        _logger.warning("splitbrain: warning: %s", text)
        event = {"time_ns": testbed.time_ns(), "node": None, "kind": "harness", "text": text}
        if provides(testbed, HasRunInfo):
            testbed.run.events(event)
