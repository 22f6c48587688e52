"""The options of a PD member, and their validation."""

from __future__ import annotations

import pytest

from splitbrain.cluster.pd.config import PD_KNOBS, PdConfig
from splitbrain.errors import RequestError

THREE = ("n1", "n2", "n3")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"node": "n4"}, "not one of the placement driver's members"),
        ({"scale": 0.0}, "scale"),
        ({"scale": 0.0001}, "scale"),
        ({"store_down_s": 1.0}, "disconnected"),
    ],
)
def test_invalid_options_are_rejected(options, message):
    with pytest.raises(RequestError, match=message):
        PdConfig(**{"node": "n1", "nodes": THREE, **options})


def test_every_option_is_a_field_and_can_be_set_from_text():
    config = PdConfig(node="n1", nodes=THREE)
    values = {"location-labels": "dc,rack", "joint-changes": "false"}
    values |= {"balance-leaders": "false", "balance-regions": "false"}
    for name in PD_KNOBS:
        value = values.get(name, "70" if name.endswith("-s") else "7")
        changed = config.with_options({name: value, "entries-per-append": 1})
        assert changed != config, name
    for name, value in (("id-block", "many"), ("replicas", 0)):
        with pytest.raises(RequestError, match=name.replace("-", "_")):
            config.with_options({name: value})
