"""Schedules reject what a bundled fault would ignore, and accept what runs record."""

import json
import shutil
from pathlib import Path

import pytest

import splitbrain
from splitbrain.errors import RequestError
from splitbrain.nemesis.parameters import parameter_problems, settable_parameters
from splitbrain.runner.catalog import builtin
from splitbrain.runner.faults import bundled_faults, described_faults, fault_name
from splitbrain.runner.request import Request
from splitbrain.runner.schedule import find_schedule
from splitbrain.systems.minitikv.bugs import SCHEDULES
from splitbrain.systems.minitikv.system import MinitikvSystem


def request(tmp_path, **fields):
    path = tmp_path / "schedule.jsonl"
    path.write_text(json.dumps({"time_ns": 1, **fields}))
    return Request({"workload": "register", "on": "sim", "faults": str(path)})


@pytest.mark.parametrize(
    ("fault", "fields", "message"),
    [
        ("partition", {"parameters": {"shap": "bridge"}}, "'shap'; did you mean shape"),
        ("kill", {"parameters": {"signal": "TERM"}}, "kill: unknown parameter 'signal'"),
        ("kill", {"parameters": {"delay_s": 1}}, "no effect without the parameter at"),
        ("delay", {"parameters": {"direction": "out"}}, "unknown direction 'out'"),
        ("clock-jump", {"parameters": {"delta_ms": 5, "rate": 2}}, "unknown parameter 'rate'"),
        ("kill", {"target": "n1"}, "unknown field 'target'; did you mean targets"),
    ],
)
def test_ignored_input_is_rejected(tmp_path, fault, fields, message):
    with pytest.raises(RequestError, match=rf"schedule\.jsonl:1: .*{message}"):
        request(tmp_path, f=f"start-{fault}", **fields)


def test_comments_and_custom_parameters_are_accepted(tmp_path):
    assert request(tmp_path, f="start-kill", comment="the leader").spec.schedule

    class Custom(bundled_faults("").injectors["kill"]):
        optional_parameters = "the plugin's own attribute"

    assert not list(parameter_problems([Custom], {"signal": "TERM"}))


@pytest.mark.parametrize("names", ["kill,partition", "all"])
def test_fault_names_can_take_the_place_of_a_schedule(names):
    settings = {"workload": "register", "on": "sim"}
    by_faults, by_nemesis = (
        Request({**settings, flag: names}).test(1).spec for flag in ("faults", "nemesis")
    )
    assert by_faults == by_nemesis


@pytest.mark.skipif(shutil.which("redis-server") is None, reason="apt install redis-server")
def test_client_delay_needs_no_delay_between_nodes():
    settings = {
        "workload": "register",
        "system": "redis",
        "on": "local",
        "options": {"clients": "cut"},
        "faults": [(1, 2, "client-delay", "n1", {"delay_ms": 200})],
    }
    assert len(Request(settings, dry_run=True).spec.schedule) == 2


def test_every_bundled_fault_declares_its_parameters():
    faults = {**bundled_faults().injectors, **described_faults(builtin().systems).injectors}
    undeclared = [name for name, fault in faults.items() if settable_parameters(fault) is None]
    assert undeclared == ["admin"]  # it passes them to the system


def test_recorded_and_bundled_schedules_are_accepted(tmp_path):
    injectors = bundled_faults("minitikv").injectors
    result = splitbrain.run(
        "register",
        on="sim",
        nemesis="all,transfer,split,merge,move-peer,compact,one-way-delay,client-net",
        nemesis_interval=0.5,
        time_limit=20,
        rate=2,
        options={"pd": "beside"},
        seed=1,
        results_dir=tmp_path,
    )
    drills = Path(splitbrain.__file__).with_name("drills").glob("*.jsonl")
    faults = [fault for schedule in SCHEDULES.values() for fault in schedule]
    for path in (result.directory / "faults.jsonl", *drills):
        faults += find_schedule(str(path), MinitikvSystem()).faults
    for fault in faults:
        if fault.f != "heal-all":
            problems = parameter_problems([injectors[fault_name(fault)]], fault.parameters)
            assert list(problems) == [], fault
