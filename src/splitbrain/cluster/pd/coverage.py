"""Coverage points for the placement driver. See :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from splitbrain.env.coverage import CoveragePoint

# Timestamps.
LEADS = CoveragePoint("pd-leads", "the placement driver has a new leader", trigger=True)
CLOCK_BEHIND = CoveragePoint(
    "pd-clock-behind",
    "a new PD leader's clock is behind the previous leader's timestamps",
    trigger=True,
)
CLOCK_SET_BACK = CoveragePoint("pd-clock-set-back", "the PD leader's wall clock is set back")
WINDOW_USED_UP = CoveragePoint(
    "pd-window-used-up",
    "timestamp requests must wait until PD has saved the next timestamp window",
    trigger=True,
)
WINDOW_NOT_SAVED = CoveragePoint(
    "pd-window-not-saved", "the placement driver fails to propose the next timestamp window"
)
LOGICAL_FULL = CoveragePoint(
    "pd-logical-full",
    "the placement driver runs out of timestamps within one millisecond",
    prevented="this would take 262,144 timestamps in one millisecond",
)
DEPOSED_WAITING = CoveragePoint(
    "pd-deposed-waiting",
    "the PD leader is deposed while clients are waiting for timestamps",
    trigger=True,
)
CONFIRMED_TOO_LATE = CoveragePoint(
    "pd-confirmed-too-late",
    "the PD leader is deposed between confirming its leadership and allocating a timestamp",
    prevented="confirmation and allocation happen in the same step",
)

# Requests that change the state.
CHANGE_OVERWRITTEN = CoveragePoint(
    "pd-change-overwritten", "another PD leader overwrites the log entry of a pending request"
)
CHANGE_SKIPPED = CoveragePoint(
    "pd-change-skipped",
    "a PD snapshot replaces the log entry of a pending request, so its outcome is unknown",
)

# Regions.
HEARTBEAT_STALE = CoveragePoint(
    "pd-heartbeat-stale", "the placement driver rejects a stale region heartbeat"
)
REGION_REPLACED = CoveragePoint(
    "pd-region-replaced", "a region heartbeat replaces overlapping regions in PD's records"
)
TOO_EARLY = CoveragePoint(
    "pd-not-prepared", "a new PD leader waits for heartbeats before it starts scheduling"
)

# Operators.
OPERATOR_REPLACED = CoveragePoint(
    "pd-operator-replaced", "a PD operator is replaced by one with a higher priority"
)
OPERATOR_TIMEOUT = CoveragePoint("pd-operator-timeout", "a PD operator times out")
OPERATOR_STALE = CoveragePoint(
    "pd-operator-stale",
    "a PD operator is canceled because its region has changed",
    halfway=True,
)
OPERATOR_REPEATED = CoveragePoint(
    "pd-operator-repeated", "the placement driver sends a step of an operator again"
)
JOINT_LEFT_BEHIND = CoveragePoint(
    "pd-joint-left-behind",
    "the placement driver finds a region in a joint configuration with no running operator",
    halfway=True,
)
PEER_REPLACED = CoveragePoint(
    "pd-peer-replaced",
    "the placement driver replaces a peer on a store that is down or offline",
)
STORE_EMPTIED = CoveragePoint(
    "pd-store-emptied", "an offline store has been drained and becomes a tombstone"
)
