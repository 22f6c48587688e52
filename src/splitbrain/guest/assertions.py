"""Passes the outcomes of ``always`` and ``sometimes`` to the simulator."""

from __future__ import annotations

import sys
from typing import Final

from splitbrain.guest.channel import effects

_reported: Final[set[tuple[str, str, bool]]] = set()


def _report(function: str, name: str, is_true: bool) -> None:
    outcome = function, name, is_true
    if outcome in _reported:
        return
    _reported.add(outcome)
    if function == "sometimes":
        effects.append(("sometimes", str(name), is_true))
    elif not is_true:
        caller = sys._getframe(2)
        effects.append(("always", str(name), f"{caller.f_code.co_filename}:{caller.f_lineno}"))


def install() -> None:
    from splitbrain.env import assertions  # the package imports random

    assertions.report = _report
