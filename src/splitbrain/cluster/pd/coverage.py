"""Rare states of the placement driver; see :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from splitbrain.env.coverage import CoveragePoint

# Timestamps.
LEADS = CoveragePoint("pd-leads", "the placement driver has a new leader", moment=True)
CLOCK_BEHIND = CoveragePoint(
    "pd-clock-behind",
    "the next leader's clock is behind the timestamps of the last one",
    moment=True,
)
CLOCK_SET_BACK = CoveragePoint(
    "pd-clock-set-back", "the leader's wall clock falls behind its timestamps"
)
WINDOW_USED_UP = CoveragePoint(
    "pd-window-used-up", "timestamps have to wait until the next window is stored", moment=True
)
WINDOW_NOT_SAVED = CoveragePoint(
    "pd-window-not-saved", "the next window of timestamps cannot be proposed"
)
LOGICAL_FULL = CoveragePoint(
    "pd-logical-full",
    "a millisecond has no timestamps left",
    prevented="that takes 262,144 timestamps within a millisecond",
)
DEPOSED_WAITING = CoveragePoint(
    "pd-deposed-waiting", "a leader is deposed while clients wait for timestamps", moment=True
)
CONFIRMED_TOO_LATE = CoveragePoint(
    "pd-confirmed-too-late",
    "a leader is deposed between the confirmation and the timestamp",
    prevented="the placement driver does both in one step",
)

# Requests that change the state.
CHANGE_OVERWRITTEN = CoveragePoint(
    "pd-change-overwritten", "the entry of a waiting request is overwritten by another leader's"
)
CHANGE_SKIPPED = CoveragePoint(
    "pd-change-skipped", "a snapshot covers a waiting request, whose outcome is unknown here"
)

# Regions.
HEARTBEAT_STALE = CoveragePoint(
    "pd-heartbeat-stale", "a region's heartbeat is older than what is known"
)
REGION_REPLACED = CoveragePoint(
    "pd-region-replaced", "a region's heartbeat replaces others that overlap it"
)
TOO_EARLY = CoveragePoint(
    "pd-not-prepared", "a new leader waits for heartbeats before it schedules anything"
)

# Operators.
OPERATOR_REPLACED = CoveragePoint(
    "pd-operator-replaced", "a more urgent operator replaces another"
)
OPERATOR_TIMEOUT = CoveragePoint("pd-operator-timeout", "an operator takes too long")
OPERATOR_STALE = CoveragePoint(
    "pd-operator-stale", "a region has changed so that its operator cannot go on", halfway=True
)
OPERATOR_REPEATED = CoveragePoint("pd-operator-repeated", "a step of an operator is sent again")
JOINT_LEFT_BEHIND = CoveragePoint(
    "pd-joint-left-behind",
    "a region is in a joint configuration, and no operator runs",
    halfway=True,
)
PEER_REPLACED = CoveragePoint("pd-peer-replaced", "the peer of a lost store is replaced")
STORE_EMPTIED = CoveragePoint(
    "pd-store-emptied", "an offline store is empty, and becomes a tombstone"
)
