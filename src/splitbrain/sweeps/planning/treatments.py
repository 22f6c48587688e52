"""The outcomes of the table in ``decisions``, with one row for each."""

from __future__ import annotations

from enum import Enum, IntEnum, auto, unique


class Extent(IntEnum):
    """How many faults a call gets, from the most to the fewest."""

    ALL = auto()
    SAMPLE = auto()
    """Two at most."""
    NONE = auto()
    """None, which a valid verdict lists as skipped."""
    GAP = auto()
    """None although one is required, which makes the verdict unknown."""


@unique
class Treatment(Enum):
    """What a sweep does with a call, and why.

    Attributes:
        text: the reason, which follows words such as "3 calls".
        advice: how the user can include such calls.
    """

    SWEPT = Extent.ALL, ""
    LOOKALIKE = Extent.SAMPLE, "resembling earlier or idle ones"
    PARALLEL_ONLY = Extent.SAMPLE, "seen only in parallel attempts"

    # Left out by the settings
    EXCLUDED = Extent.NONE, "that the setting exclude selects"
    PROTECTED = Extent.NONE, "whose caller is protected"
    NO_STARTUP = Extent.NONE, "during startup, which the settings exclude"
    NO_FAULT = Extent.NONE, "to which none of the chosen faults applies"
    BEYOND_DEPTH = Extent.NONE, "whose faults belong to a greater depth"

    # Outside the test's actions
    OBSERVER = Extent.NONE, "made for the test's checks and fixtures"
    PRELUDE = Extent.NONE, "made between the startup and the first action"
    DEFERRED = Extent.NONE, "that preceded the first action in other attempts"
    AFTER_TEST = Extent.NONE, "made after the test had ended"
    IDLE = Extent.NONE, "resembling those of the idle application"

    # Repeating or varying
    REPEATED = (
        Extent.NONE,
        "repeating an earlier one, and assumed only to read",
        "raise occurrences to include them",
    )
    UNSTABLE = Extent.NONE, "that occurred in only some attempts"
    VARYING_STARTUP = Extent.NONE, "absent from some startups"
    FIRST_ATTEMPT = Extent.NONE, "that occurred more often in the first attempt"
    AFTER_FAULT = Extent.NONE, "that followed a fault, and got no further one"
    OTHER_ORDER = Extent.NONE, "that occurred only in other orders of the race"
    UNDER_LOAD = Extent.NONE, "seen only in parallel attempts, and missed by all faults"
    RENAMED = Extent.NONE, "with random names, which were masked in later attempts"
    MISSED_WRITE = Extent.GAP, "that occurred in only some attempts"
    MISSED_RECOVERY = Extent.GAP, "that followed a fault, and got no further one"

    # Files
    UNCHANGED = Extent.NONE, "with no effect on what a kill leaves behind, such as syncs"
    SQLITE_STEPS = Extent.NONE, "within SQLite's commits that repeat, vary or precede the test"
    FILE_REPEATED = (
        Extent.NONE,
        "in a long series of changes to files",
        "raise occurrences to include them",
    )
    STARTUP_FILE_REPEATED = (
        Extent.NONE,
        "repeating a change to a file during startup",
        "raise occurrences to include them at the depth full",
    )
    LOG = (
        Extent.NONE,
        "assumed to hold only log messages",
        "if one holds data, give it a name without 'log'",
    )
    OUTSIDE_DATA = (
        Extent.NONE,
        "outside {data}",
        "keep state in {data}, where it is compared and its changes get kills",
    )
    OUTSIDE_DATABASE = Extent.GAP, "of SQLite outside {data}"
    MAPPED = (
        Extent.NONE,
        "through mapped memory, which cannot be observed",
        "to kill the program between them, configure it to use ordinary writes",
    )

    def __init__(self, extent: Extent, text: str, advice: str = "") -> None:
        self.extent = extent
        self.text = text
        self.advice = advice

    @property
    def gets_faults(self) -> bool:
        return self.extent in (Extent.ALL, Extent.SAMPLE)

    @property
    def is_sampled(self) -> bool:
        return self.extent is Extent.SAMPLE

    @property
    def is_gap(self) -> bool:
        return self.extent is Extent.GAP


@unique
class CallOrigin(Enum):
    """The attempts in which a call occurs, which determine what it means if every fault misses it.

    Attributes:
        excuse: the treatment of a missed call that requires no fault.
        gap: the treatment of a missed write, or None if not even writes require a fault.
    """

    TEST = Treatment.UNSTABLE, Treatment.MISSED_WRITE
    """The test or the startup makes it without any fault."""
    LATE_STARTUP = Treatment.VARYING_STARTUP, None
    """A program has made it just after it was ready, in the one extended startup."""
    RECOVERY = Treatment.AFTER_FAULT, Treatment.MISSED_RECOVERY
    """Only a fault causes it, and no attempt without faults has made one like it."""
    RETRY = Treatment.AFTER_FAULT, None
    """Only a fault causes it, but it resembles an earlier call."""
    OTHER_ORDER = Treatment.OTHER_ORDER, None
    """It occurs only in another order of a race."""
    FIRST_ATTEMPT = Treatment.FIRST_ATTEMPT, None
    """The first attempt has made it, but no recording has. ``leaks`` covers its writes."""

    def __init__(self, excuse: Treatment, gap: Treatment | None) -> None:
        self.excuse = excuse
        self.gap = gap

    @property
    def follows_fault(self) -> bool:
        return self in (CallOrigin.RECOVERY, CallOrigin.RETRY)
