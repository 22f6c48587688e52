"""The nemesis: which faults there are, how they are injected, and when.

bundled: how a fault describes itself.  faults: one file for each fault or family of faults.
packages: the nemesis, which passes each operation to the family that knows its fault.  ledger: the
faults in force, and how to undo them.  rotation, waves: the random schedules.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from splitbrain.contracts.option import Option
    from splitbrain.nemesis.bundled import Description


def described() -> Mapping[str, Description]:
    """The faults that ``--nemesis`` names, in the order in which they are listed."""
    from splitbrain.nemesis.bundled import descriptions

    return {name: fault for name, fault in descriptions().items() if fault.words}


def schedulable() -> Mapping[str, Description]:
    """The faults that the operations start-NAME and stop-NAME may name."""
    from splitbrain.nemesis.bundled import descriptions

    return {name: fault for name, fault in descriptions().items() if fault.legend}


def options() -> Mapping[str, Option]:
    """The options of the nemesis and its faults."""
    from splitbrain.nemesis import moments, rotation
    from splitbrain.nemesis import targets as follow_leader
    from splitbrain.nemesis.bundled import bundled_options

    return {**rotation.OPTIONS, **bundled_options(), **follow_leader.OPTIONS, **moments.OPTIONS}
