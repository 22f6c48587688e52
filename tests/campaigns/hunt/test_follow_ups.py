"""Following up on findings does not waste the hunt's time."""

import json
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.hunt.outcomes.evidence import AnomalyEvidence
from splitbrain.campaigns.hunt.planning.chooser import RandomRuns
from splitbrain.campaigns.hunt.request import HuntRequest
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.campaigns.hunt.workers.tasks import Reply, Run, Shrink, ShrinkConfiguration
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.commands.hunt import Screen
from splitbrain.contracts.spec import TestSpec
from tests.campaigns.hunt.test_hunt import SMALL, Scripted, hunt, run_with

VANISHED = Anomaly(kind="lost-element", explanation="a", write_outcome="unknown", ops=(1,))
STALE = Anomaly(kind="stale-element", explanation="b", ops=(2,))
LOST = Anomaly(kind="lost-element", explanation="c", write_outcome="acknowledged", ops=(3,))


class Failing(Scripted):
    """Fake workers whose runs have the anomalies that ``anomalies_in`` returns for their spec."""

    def __init__(self, anomalies_in):
        super().__init__({})
        self.anomalies_in = anomalies_in

    def start(self, task):
        self.tasks.append(task)
        value = run_with(None, task)
        if anomalies := self.anomalies_in(task.spec):
            part = Result(verdict="invalid", summary="", anomalies=anomalies)
            value = replace(value, result=replace(part, anomalies=(), checkers={"set": part}))
        if isinstance(task, Shrink):
            value = replace(SMALL, spec=task.spec)
        elif not isinstance(task, Run):
            value = SmallRun(shrunk=SMALL, finished=value, test=Path("t"), failed=1, tried=1)
        kinds = ("lost-write", "stale-read", "vanished-write")
        evidence = {kind: AnomalyEvidence(f"about {kind}", ()) for kind in kinds}
        self.reply, self.free = Reply(task.number, value, 1, None, evidence), 0


class FirstPass(RandomRuns):
    """A chooser whose first pass has a given number of runs."""

    def __init__(self, runs):
        super().__init__(1)
        self.runs_left = runs

    @property
    def is_first_pass(self):
        return self.runs_left > 0

    def choose(self, number, knowledge):
        self.runs_left -= 1
        return super().choose(number, knowledge)


def test_unrelated_anomalies_have_their_own_evidence_and_shrinking(tmp_path, capsys):
    by_seed = {1: (VANISHED,), 2: (VANISHED, STALE, LOST)}
    workers = Failing(lambda spec: by_seed.get(spec.seed, ()))
    result, _ = hunt(tmp_path, workers)
    Screen(as_json=True).end(HuntRequest(directory=tmp_path), result, ())
    out, err = capsys.readouterr()
    by_harm = ["lost-write", "stale-read", "vanished-write"]
    findings = json.loads(out)["findings"]
    assert [finding["kind_id"] for finding in findings] == by_harm
    assert [finding["sentence"] for finding in findings] == [f"about {id_}" for id_ in by_harm]
    assert sorted(by_harm, key=lambda id_: err.index(f"about {id_}")) == by_harm
    shrunk = [task.kind for task in workers.tasks if isinstance(task, Shrink)]
    assert shrunk == ["vanished-write", "lost-element", "stale-element"]
    reruns = [task.spec.seed for task in workers.tasks if isinstance(task, Run) and task.store]
    assert reruns == [1, 2], "the kinds of one run share its rerun"


def test_a_finding_of_an_earlier_version_is_not_duplicated(tmp_path):
    spec = TestSpec(workload="register", substrate="sim", seed=77)
    cause = {"kind": "lost-element", "checker": "set", "workload": "register"}
    old = {"cause": cause, "spec": spec, "tried": 2, "runs": 3}
    record = {"format": 1, "findings": {"minitikv/register/set/lost-element": old}}
    (tmp_path / "hunt.json").write_bytes(msgspec.json.encode(record))
    hunt(tmp_path, Failing(lambda _: (VANISHED, STALE)), seconds=2, shrink=False)
    findings = Records(tmp_path).read().findings.values()
    runs = {finding.kind: finding.runs for finding in findings}
    assert runs == {"lost-element": 6, "stale-element": 3}


def test_shrinking_awaits_the_first_pass(tmp_path):
    workers = Failing(lambda spec: (STALE,) * (spec.seed == 1))
    hunt(tmp_path, workers, seconds=90, substrate="local", chooser=FirstPass(3))
    assert [task.spec.seed for task in workers.tasks[:6]] == [1, 1, 2, 3, 1, 4]
    assert isinstance(workers.tasks[4], ShrinkConfiguration)
    assert workers.tasks[4].seconds == 45, "half of the hunt remains for new runs"


def test_a_long_confirmation_does_not_interrupt_the_first_pass(tmp_path):
    workers = Failing(lambda spec: (STALE,) * (spec.seed == 1))
    result, _ = hunt(tmp_path, workers, seconds=20, substrate="local", chooser=FirstPass(99))
    assert [task.spec.seed for task in workers.tasks] == list(range(1, len(workers.tasks) + 1))
    assert [finding.rate.tried for finding in result.findings] == [0]


def test_a_known_bug_does_not_end_every_run_early(tmp_path):
    workers = Failing(lambda _: (STALE,))
    hunt(tmp_path, workers, seconds=9, substrate="local", shrink=False, nemesis=("kill",))
    ends_early = {task.spec.seed: task.stop_on_anomaly for task in workers.tasks}
    assert ends_early == {1: True, 2: True, 3: False, 4: False}
