"""What real programs do with their files must not confuse the plan or the verdict."""

import random
import string

import pytest

from splitbrain.results.attempts import call_evidence
from splitbrain.substrates.proxy.files.names import FileNames
from splitbrain.sweeps.observing.idle import IdleCalls
from splitbrain.sweeps.planning.leaks import FirstCalls
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.planning.treatments import Treatment
from splitbrain.sweeps.settings import SweepSettings
from tests.sweeps.test_plan import call


def change(signature, occurrence=1, **fields):
    made = call(signature, occurrence, callee="files", may_write=True, **fields)
    made.target, made.protocol, made.writes = "files", "file", True
    return made


def test_an_id_that_happens_to_look_like_a_word_keeps_its_signature():
    names, draw = FileNames(), random.Random(1)
    usual = names.mask("storage/x7/x7k2m9/receipt_x7k2m9.txt")
    assert names.mask("storage/x7/thumbs") == "storage/?/thumbs"
    for _ in range(200):
        names.begin_attempt()
        key = "".join(draw.choices(string.ascii_lowercase + string.digits, k=6))
        assert names.mask(f"storage/{key[:2]}/{key}/receipt_{key}.txt") == usual
    assert names.mask("storage/x7/thumbs") == "storage/?/thumbs"
    assert names.mask("storage/x7/recovered") == "storage/?/recovered"


@pytest.mark.parametrize(("later_writes", "has_leaked"), [(2, False), (1, True)])
def test_such_an_id_in_the_first_attempt_is_no_leak(later_writes, has_leaked):
    first = FirstCalls([change("write ?.txt"), change("write oihcvu.txt")], IdleCalls())
    first.compare([change("write ?.txt", number + 1) for number in range(later_writes)])
    assert bool(first.leaked()) == has_leaked


@pytest.mark.parametrize(("changes", "lines"), [(2, 4), (60, 2)])
def test_a_restart_with_many_changes_does_not_fill_the_verdict(changes, lines):
    common = {"caller": "web", "callee": "files", "node": "web-1", "protocol": "file"}
    common |= {"writes": True, "idle": False, "replied_ns": None, "outcome": "data"}
    common |= dict.fromkeys(("status", "actor", "fault"), "")
    shapes = ["truncate orders", "write orders", *["mkdir ?"] * changes]
    events = [{**common, "time_ns": time, "shape": shape} for time, shape in enumerate(shapes)]
    events[1] |= {"fault": "kill", "outcome": ""}
    assert len(call_evidence(events)) == lines


def test_a_heartbeat_during_startup_is_not_blamed_on_the_chosen_faults():
    heartbeat = change("commit app.db", is_startup=True, is_idle=True)
    assert SweepPlan(SweepSettings(), (), ()).scope_reason(heartbeat) is Treatment.IDLE
