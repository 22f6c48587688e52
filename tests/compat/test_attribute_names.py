"""A plugin's attributes keep their meaning when a base class gains ones with the same names."""

from __future__ import annotations

import dataclasses
import inspect
from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.contracts.system import explanation_of, with_defaults
from splitbrain.runner.catalog import builtin
from splitbrain.skeletons.writer import write_system

NEWER = """
    also_withstands default_op_timeout_s expected_log_lines failure_log_lines faults_of
    further_faults hunt_client_options hunt_node_counts hunt_options hunt_settings
    program_for_joining proxied_clients replica_nodes retried_vocabularies routine_operations
    server_time server_version setting_options settings_for simulated _milliseconds
    _require_drivers
""".split()  # noqa: SIM905
SPEC = sb.TestSpec(workload="register")


def in_splitbrain(expression, system):
    return eval(expression, {"__name__": "splitbrain.any", "system": system, "spec": SPEC})


@pytest.mark.parametrize("base", [object, sb.ProgramSystem, sb.bundled("system", "redis")])
@pytest.mark.parametrize("place", ["class", "mixin", "instance", "property", "dataclass"])
@pytest.mark.parametrize("value", [None, (1, 2), len])
def test_each_side_sees_its_own_attribute(base, place, value):
    plain = with_defaults(type("Plain", (base,), {})())
    for name in [name for name in NEWER if hasattr(plain, name)]:
        if value is len and callable(getattr(plain, name)):
            continue
        body = {"class": {name: value}, "property": {name: property(lambda _: value)}}
        mixins = [type("Mixin", (), {name: value})] * (place == "mixin")
        plugin = type("Plugin", (*mixins, base), body.get(place, {}))()
        if place == "instance":
            setattr(plugin, name, value)
        elif place == "dataclass":
            fields = [(name, object, dataclasses.field(default_factory=lambda: value))]
            plugin = dataclasses.make_dataclass("Plugin", fields, bases=(base,))()
        seen = in_splitbrain(f"system.{name}", with_defaults(plugin))
        assert getattr(plugin, name) is value
        if inspect.ismethod(seen):
            assert seen.__func__ is getattr(plain, name).__func__
        else:
            assert seen == getattr(plain, name), name


def test_only_methods_of_the_same_shape_override():
    class Plugin(sb.System):
        also_withstands = ("kill",)

        def routine_operations(self):
            raise AssertionError

        def replica_nodes(self, spec):
            return spec.nodes[1:]

        def hunt_node_counts(self, spec):
            return 7

        def further_faults(self, _):
            return [*super().further_faults(_), "pause"]

        def explain(self, spec, kind):
            return self.explain.__name__

    system = Plugin()
    assert in_splitbrain("system.routine_operations()", system) == {}
    assert in_splitbrain("system.replica_nodes(None)", system) == {}
    assert in_splitbrain("system.hunt_node_counts(spec)", system) == (3, 3, 3, 5)
    assert in_splitbrain("system.further_faults(spec)", system) == ["kill", "pause"]
    assert explanation_of(system, SPEC, "lost-write", None) == "explain"
    assert system.hunt_node_counts(SPEC) == 7


@pytest.mark.processes
@pytest.mark.filterwarnings("ignore:unclosed <socket")  # the generated client has no close
@pytest.mark.parametrize("substrate", ["local", "sim"])
def test_a_plugin_that_uses_all_newer_names_is_valid(substrate: str, tmp_path: Path):
    path = write_system("old_shop", tmp_path, builtin(), endpoints=False, sql=False).plugin
    names = [*NEWER, "level", "login", "ports", "needs", "launch", "places", "explain", "draws"]
    attributes = [f"self.{name}" for name in names]
    path.write_text(f"""{path.read_text()}
class Named(OldShop):
    def __init__(self):
        {" = ".join(attributes)} = [7]

    def program(self, spec, node, links):
        assert {" == ".join(attributes)} == [7]
        return super().program(spec, node, links)

SYSTEMS = {{"old-shop": Named}}
""")
    result = sb.run(
        "register",
        load=str(path),
        system="old-shop",
        on=substrate,
        nodes=1,
        time_limit=1,
        results_dir=tmp_path,
    )
    assert result.valid, str(result)


def test_a_model_can_use_the_names_of_newer_methods():
    class Total(sb.SequentialObject):
        initial, has_plain_values = 0, "mine"

        def as_value(self, state):
            return f"{state} {self.has_plain_values}"

        def apply(self, state, f, value):
            return state + value, self.as_value(state + value)

    model = Total()
    assert model.step(model.init(), ("add", 2, "2 mine")) == 2
    assert model.step(model.init(), ("add", 2, "3 mine")) is None
