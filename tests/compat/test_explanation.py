"""``System.explain`` receives the servers' settings only if it has a parameter for them."""

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import explanation_of as explained

SPEC = TestSpec(workload="register", options={"durable": "on"})


class ByOptions:
    def explain(self, spec, kind):
        return f"{kind}: durable is {spec.options['durable']}"


class BySettings:
    def explain(self, spec, kind, settings):
        return "" if settings is None else f"{kind}: durable is {settings['durable']}"


def test_explain_receives_settings_only_if_it_accepts_them():
    settings = {"durable": "off"}
    assert explained(ByOptions(), SPEC, "lost-write", settings) == "lost-write: durable is on"
    assert explained(BySettings(), SPEC, "lost-write", settings) == "lost-write: durable is off"
    assert explained(BySettings(), SPEC, "lost-write", None) == ""
    assert explained(object(), SPEC, "lost-write", settings) == ""
