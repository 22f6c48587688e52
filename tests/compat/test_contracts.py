"""Released functions and attributes of contracts, and plugins that ``splitbrain new`` wrote earlier."""

from __future__ import annotations

from pathlib import Path

import pytest

import splitbrain
from splitbrain.contracts.option import FIRST, Option, values_of
from splitbrain.contracts.testbed import RunInfo, Site
from splitbrain.contracts.topology import OPTIONS, SITE_DELAY_MS, replicas_of
from splitbrain.env.places import Place, unreached
from splitbrain.errors import RequestError

OLD_PLUGIN = """
import splitbrain as sb
from splitbrain.contracts.option import Option
from splitbrain.skeletons import stand_in
from splitbrain.workloads.register import register

assert stand_in is sb.stand_in
OPTIONS = {"colour": "a colour", "key-life": "text", "stay-s": Option(words="", one_of=("long",))}

def mine(spec):
    assert spec.options == {"colour": "red", "key-life": 5, "stay-s": "long", "check": "none"}
    return register(spec)

WORKLOADS = {"mine": mine}
"""


def test_the_attributes_of_a_spec() -> None:
    spec = splitbrain.TestSpec(workload="kv", options={"slow-disks": "n1=20,n3=5", "x": "n9=1"})
    assert spec.per_node("slow-disks") == {"n1": 20, "n3": 5}
    assert spec.per_node(option="missing") == {}
    with pytest.raises(RequestError, match="'n9=1' is no node"):
        spec.per_node("x")
    assert not spec.driven
    assert splitbrain.TestSpec(workload="kv", options={"pd": "apart"}).driven
    assert splitbrain.TestSpec(workload="append", vocabulary="txn").driven


def test_the_functions_and_tables() -> None:
    declared = {"a": Option(words="", default=1), "b": Option(words="", default=2)}
    assert values_of(declared, {"b": 3, "c": 4}) == {"a": 1, "b": 3, "c": 4}
    assert OPTIONS["site-delay-ms"].default == SITE_DELAY_MS == 20
    assert replicas_of(splitbrain.TestSpec(workload="append"), 4) == 3
    assert (Site, len(FIRST)) == (RunInfo, 94)


@pytest.mark.parametrize("workload", ["mine", "versioned"])
def test_untyped_options_of_a_plugin(workload: str, tmp_path: Path) -> None:
    plugin = tmp_path / "old.py"
    plugin.write_text(OLD_PLUGIN)
    options = {"colour": "red", "key-life": 5, "stay-s": "long", "check": "none"}
    settings = {"load": plugin, "on": "sim", "time_limit": 3, "seed": 1, "store": None}
    assert splitbrain.run(workload, options=options, **settings).valid
    with pytest.raises(RequestError, match="key-life=never: a whole number"):
        splitbrain.run(workload, options={"key-life": "never"}, **settings)


def test_unreached_leaves_out_reached_and_prevented_places() -> None:
    reached, other = Place("toy-state", "a state"), Place("toy-other", "another state")
    prevented = Place("toy-never", "a state that cannot be", prevented="it cannot be")
    places = {each.name: each for each in (reached, other, prevented)}
    assert unreached(places, {"toy-state": 2}) == [other]
