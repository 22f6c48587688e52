"""The clients of a run of composed faults, which must be ready to probe either side at any time.

Such a run has two or three keys and six clients per node, with a timeout of 0.75 election
timeouts, so that clients are free for each probe. A third of the runs instead have eight clients
per node that wait for four election timeouts. Transactions get twice as long, and on real nodes
the timeout is at least 0.5 s.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from msgspec.structs import replace

from splitbrain.campaigns.hunt.drawing.scope import WORKLOADS
from splitbrain.contracts.capabilities import client_nodes_of
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.option import Options
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import SystemUnderTest, election_s_of
from splitbrain.workloads.keys import KeyCount

COMPOSED: Final = "composed-faults"
PLAYS_PER_RUN: Final = 3
"""Many bugs need certain server settings, and each run draws them again."""

_WORKLOAD_WEIGHTS: Final[Mapping[str, float]] = {"register": 8, "kv": 1, "append": 2}
"""Unique writes keep a check fast, however many of them time out."""
_CUSTOM_WEIGHT: Final = 3
_PRESET_SHARES: Final = {"small-batches": 0.5, "snapshots": 0.4, "leases": 0.6}
_KEYS: Final = (2, 3)
"""With few keys, a read usually follows the latest write. With one, each write hides a loss."""
_CLIENTS_PER_NODE: Final = 6
_TIMEOUTS_T: Final = (0.75, 0.75, 4.0)
"""A short timeout frees the clients of an isolated node, and a long one outlasts a failover."""
_PATIENT_CLIENTS_PER_NODE: Final = 8
_REAL_TIMEOUT_MIN_S: Final = 0.5
"""On a busy machine, healthy nodes would exceed a shorter timeout."""


def probe_workload(candidates: Collection[str], choices: SettingChoices) -> str:
    """Choose a workload whose checker detects a single stale read or lost write."""
    weights = {
        name: _WORKLOAD_WEIGHTS.get(name, _CUSTOM_WEIGHT)
        for name in candidates
        if name in _WORKLOAD_WEIGHTS or name not in WORKLOADS
    }
    return choices.stream("probe workload").weighted(weights or dict.fromkeys(candidates, 1.0))


def probe_presets(choices: SettingChoices) -> tuple[str, ...]:
    """Choose the presets of a run."""
    return tuple(
        name
        for name, share in _PRESET_SHARES.items()
        if choices.stream(f"preset {name}").random() < share
    )


def with_probes(
    spec: TestSpec,
    system: SystemUnderTest,
    choices: SettingChoices,
    fixed: Collection[str] = (),
) -> TestSpec:
    """Set the number of clients, their keys and their timeout.

    Args:
        spec: a run with its final nodes and server settings.
        fixed: the settings and options that must not change.
    """
    timeout_t = choices.choice("probe timeout", _TIMEOUTS_T)
    timeout_s = timeout_t * election_s_of(system, spec)
    if spec.vocabulary == "txn":  # a transaction takes several round trips
        timeout_s *= 2
    if not spec.is_simulated:
        timeout_s = max(timeout_s, _REAL_TIMEOUT_MIN_S)
    options: dict[str, Scalar] = RunOptions.named(op_timeout=round(timeout_s, 3))
    _, options_class = WORKLOADS.get(spec.workload, (1, Options))
    declared = options_class.declarations()
    keys = KeyCount.named(keys=choices.choice("probe keys", _KEYS))
    options |= {name: value for name, value in keys.items() if name in declared}
    options = {name: value for name, value in options.items() if name not in fixed}
    spec = replace(spec, options={**spec.options, **options})
    if "concurrency" in fixed:
        return spec
    per_node = _CLIENTS_PER_NODE if timeout_t < 1 else _PATIENT_CLIENTS_PER_NODE
    return replace(spec, concurrency=per_node * len(client_nodes_of(system, spec)))
