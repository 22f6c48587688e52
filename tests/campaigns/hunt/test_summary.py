"""The terminal, the page and the JSON list what a hunt tried and what it left out."""

import json
from pathlib import Path

import pytest

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.execution import run_hunt
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.campaigns.hunt.request import HuntRequest
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.commands.hunt import Screen
from splitbrain.results.hunts import NOT_REACHED
from splitbrain.runner.specify import make_spec

EXAMPLE = Path(__file__).parents[3] / "examples/replicated_register/replicated_register.py"
PLUGIN = """
import splitbrain

@splitbrain.sequence(needs=("partition",))
async def hopeless(play):
    "Waits for writes that no majority can acknowledge."
    for node in play.nodes:
        await play.isolate(node)
    await play.writes(50)

FAULT_SEQUENCES = {"hopeless": hopeless}
"""


@pytest.mark.deep
def test_plays_crash_points_and_omissions_are_listed(tmp_path, capsys, monkeypatch):
    (tmp_path / "plugin.py").write_text(PLUGIN)
    catalogs, load = Catalogs(), (str(EXAMPLE), str(tmp_path / "plugin.py"))
    settings = {"on": "sim", "system": "replicated-register", "load": load, "nodes": 3}
    run = {"workload": "register", "sequences": ("crash-while-writing", "hopeless"), "seed": 1}
    run |= {"nemesis": "kill,partition,pause", "rate": 10, "options": {"sequence-rounds": 1}}
    spec = make_spec(settings | run, catalogs.of(load))
    target = Target([], settings, catalogs.of(load))
    monkeypatch.setattr(target, "configuration", lambda _: spec)
    request, screen = HuntRequest(directory=tmp_path, processor_s=0.001), Screen(as_json=True)
    screen.end(request, run_hunt(target, request, catalogs, screen, jobs=1), ())

    out, err = capsys.readouterr()
    row = json.loads(out)
    assert row["tried"]["faults"] == {"kill": 1, "partition": 1}
    counted = {name: tally["counted"] for name, tally in row["sequences"].items()}
    assert counted == {"crash-while-writing": 1, "hopeless": 0}
    workloads, faults = row["left_out"]["workloads"], row["left_out"]["faults"]
    assert workloads["set"] == faults["pause"] == NOT_REACHED
    assert not {"register", "kill"} & {*workloads, *faults}
    assert "fault model" in faults["clock"]
    (problem,) = row["sequences"]["hopeless"]["problems"]
    point = row["sequences"]["crash-while-writing"]["crash_points"][-1]
    for text in (problem, point, faults["clock"], workloads["append"], NOT_REACHED):
        assert text in (tmp_path / "index.html").read_text()
    assert "  untested   the sequence hopeless, which started but never completed" in err
    assert Records(tmp_path).read().sequences[spec.system]["hopeless"].plays == 1
