"""The store's configuration: validation, and the effect of options."""

from __future__ import annotations

import pytest

from splitbrain.cluster.config import KNOBS, StoreConfig
from splitbrain.errors import RequestError, UnknownName

NODES = ("n1", "n2", "n3")


def config(**fields):
    return StoreConfig(node="n1", nodes=NODES, **fields)


def test_scale_multiplies_all_protocol_times():
    for scale in (1.0, 1 / 3, 0.1):
        raft = config(scale=scale).raft()
        assert raft.tick_ns == int(3e9 * scale) // 30
        assert raft.election_ticks * raft.tick_ns == pytest.approx(3e9 * scale)
        assert raft.heartbeat_ticks == 10
        assert raft.lease_ns == int(2e9 * scale)


def test_lease_that_is_unsafe_without_drift_is_rejected():
    assert config(lease_reads=True).lease_drift_bound == pytest.approx(0.137, abs=0.001)
    with pytest.raises(RequestError, match="lease-reads"):
        config(lease_reads=True, lease_s=2.7)
    config(lease_s=2.7)  # no lease reads
    # At the bound both sides of the inequality are equal.
    d = config().lease_drift_bound
    assert (3 - 0.1) / (1 + d) == pytest.approx(1.1 * 2 / (1 - d))


@pytest.mark.parametrize(
    ("fields", "name"),
    [
        ({"scale": 0}, "scale"),
        ({"ticks_per_election": 29}, "ticks_per_election"),
        ({"entries_per_append": 0}, "entries_per_append"),
        ({"slow_apply_ms": -1.0}, "slow_apply_ms"),
        ({"election_timeouts": {"n1": 0.5}}, "n1=0.5"),
        ({"election_timeouts": {"n9": 1.5}}, "n9"),
        ({"assertions_off": ("commit-beyond-lost",)}, "did you mean commit-beyond-last"),
    ],
)
def test_error_for_an_invalid_value_names_the_field(fields, name):
    with pytest.raises(RequestError, match=name):
        config(**fields)


def test_node_outside_the_cluster_is_rejected():
    with pytest.raises(
        RequestError, match="'n4' is not one of the configured stores: n1, n2, n3"
    ):
        StoreConfig(node="n4", nodes=NODES)


def test_options_are_converted_to_their_field_types():
    changed = config().with_options(
        {
            "snapshot-every": 7,
            "slow-apply-ms": 20,
            "lease-reads": "true",
            "election-timeouts": "n1=1.0,n2=1.5",
            "assertions-off": "commit-beyond-last,conflict-below-commit",
            "op-timeout": 3,
        }
    )
    assert (changed.snapshot_every, changed.slow_apply_ms, changed.lease_reads) == (
        7,
        20.0,
        True,
    )
    assert changed.election_timeouts == {"n1": 1.0, "n2": 1.5}
    assert changed.assertions_off == ("commit-beyond-last", "conflict-below-commit")
    assert changed.raft().election_timeout_ticks == 30
    assert StoreConfig.from_json(changed.to_json()) == changed


def test_every_option_is_a_field_and_invalid_values_are_rejected():
    assert all(hasattr(config(), name.replace("-", "_")) for name in KNOBS)
    for name, value in (
        ("snapshot-every", "often"),
        ("election-timeouts", "n1"),
        ("inflight", 1.5),
    ):
        with pytest.raises(RequestError, match=name):
            config().with_options({name: value})
    with pytest.raises(UnknownName, match="assertion"):
        config().with_options({"assertions-off": "all"})
    with pytest.raises(RequestError, match="invalid value 0 for snapshot_every"):
        config().with_options({"snapshot-every": 0})


def test_malformed_json_produces_a_one_line_error():
    for data in (b"{", b'{"node": 1, "nodes": []}', b"{}"):
        with pytest.raises(RequestError, match="store configuration") as error:
            StoreConfig.from_json(data)
        assert "\n" not in str(error.value)
