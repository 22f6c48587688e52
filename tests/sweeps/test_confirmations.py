"""What a sweep confirms before it offers a check, with scripted attempts."""

from types import SimpleNamespace

import pytest

from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule
from splitbrain.sweeps.searching import confirming
from splitbrain.sweeps.searching.confirming import LeadExaminer


@pytest.mark.parametrize(
    ("without_faults", "at_lead", "is_offered"),
    [(0, 1, True), (0, 0, False), (0, 127, False), (1, 1, False)],
)
def test_a_starter_check_must_pass_without_faults_and_fail_at_its_lead(
    monkeypatch, without_faults, at_lead, is_offered
):
    class Derivation:
        schedule = AttemptSchedule(("a fault",))

        def __init__(self):
            self.situations = {"once": NO_FAULTS}

    def decide(trials, request):
        yield request
        code = without_faults if request.schedule == NO_FAULTS else at_lead
        outcome = SimpleNamespace(outputs={"count": (code, "")})
        return SimpleNamespace(outcome=outcome)

    monkeypatch.setattr(confirming, "decide", decide)
    trials = SimpleNamespace(findings=SimpleNamespace(failure=None))
    examiner, check = LeadExaminer(trials, None, None), SimpleNamespace(command="count")
    list(examiner._test_checks({Derivation(): check}))
    assert (examiner.starters[Derivation.schedule] is check) is is_offered
