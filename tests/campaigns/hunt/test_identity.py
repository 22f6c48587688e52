"""One bug is one finding, which keeps its ID, and which a user can mark as known."""

import json
import random
import resource
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from msgspec.structs import replace

from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.request import HuntRequest
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.campaigns.hunt.workers.tasks import Report
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.checkers.verdict import Anomaly, Result, Step
from splitbrain.commands.hunt import Screen
from splitbrain.errors import HostError, MalformedFile
from splitbrain.results.findings.damage import damages_of
from splitbrain.results.findings.diagnosis import Diagnosis
from splitbrain.results.findings.identity import Identity
from splitbrain.results.findings.known import KnownFinding, append_known, read_known
from splitbrain.results.findings.lookup import hunt_finding
from splitbrain.runner.result import RunResult
from tests.campaigns.hunt.test_follow_ups import Failing
from tests.campaigns.hunt.test_hunt import hunt


def anomaly(kind, seconds, key=None, **fields):
    op = int(seconds * 100)
    steps = (Step(op, int(seconds * 1e9), kind),)
    return Anomaly(kind=kind, explanation=kind, ops=(op,), key=key, steps=steps, **fields)


LOST = anomaly("lost-write", 3, key=1)
STALE = anomaly("stale-read", 9, key=2)
UNORDERED = anomaly("not-linearizable", 12, key=5)
DIVERGED = anomaly("replica-divergence", 20, picture={"differing": ["key 1"]})


def crash(message):
    return replace(anomaly("node-crash", 3.1, crash_signature=message), explanation=message)


@pytest.mark.parametrize(
    ("anomalies", "symptoms"),
    [
        ((LOST, DIVERGED, UNORDERED), [("lost-write", "divergence")]),
        ((LOST, STALE), [("lost-write",), ("stale-read",)]),
        ((DIVERGED, STALE), [("divergence",), ("stale-read",)]),
        ((DIVERGED, replace(STALE, key=1)), [("divergence",)]),
        ((LOST, anomaly("lost-event", 3.5, key=7)), [("lost-write",)]),
        ((DIVERGED, anomaly("lost-event", 5, key=1)), [("divergence",)]),
        ((LOST, anomaly("lost-event", 1, key=1)), [("lost-write",), ("lost-event",)]),
        ((DIVERGED, anomaly("event-order", 5, key=1)), [("divergence",), ("event-order",)]),
        ((LOST, anomaly("garbage-read", 3.5, key=1)), [("lost-write", "garbage-read")]),
        ((LOST, anomaly("garbage-read", 3.5, key=2)), [("lost-write",), ("garbage-read",)]),
        (
            (LOST, crash("index 3"), crash("index 4"), crash("no term")),
            [("lost-write",), ("node-crash: index #",), ("node-crash: no term",)],
        ),
    ],
)
def test_anomalies_belong_together_only_if_they_show_the_same_damage(anomalies, symptoms):
    result = Result(verdict="invalid", summary="", anomalies=anomalies)
    damages = damages_of(result)
    assert [damage.symptoms for damage in damages] == symptoms
    assert sum(kind.count for each in damages for kind in each.kinds) == len(anomalies)


@pytest.mark.parametrize(("verdict", "outcome"), [("valid", "passed"), ("unknown", "other")])
def test_a_run_with_another_finding_passes_only_if_every_checker_has_decided(verdict, outcome):
    checkers = {
        "reads": Result(verdict="invalid", summary="", anomalies=(STALE,)),
        "writes": Result(verdict=verdict, summary=""),
    }
    result = Result(verdict="invalid", summary="", anomalies=(STALE,), checkers=checkers)
    identity = Identity(symptoms=("lost-write",), beside=("stale-read",))
    assert identity.outcome(result, damages_of(result)) == outcome


def hunt_with(directory, *runs, seconds=None, **settings):
    """Hunt until each of ``runs``, which are tuples of anomalies, has occurred once."""
    by_seed = dict(enumerate(runs, 1))
    workers = Failing(lambda spec: by_seed.get(spec.seed, ()))
    settings = {"shrink": False, **settings}
    return hunt(directory, workers, seconds=seconds or len(runs), **settings)[0]


def ids(findings):
    return [finding.id for finding in findings]


def test_a_run_with_the_symptoms_of_two_findings_merges_them(tmp_path, capsys):
    screen = Screen(as_json=False)
    runs = (DIVERGED,), (LOST,), (STALE,), (LOST, DIVERGED), (DIVERGED,)
    result = hunt_with(tmp_path, *runs, watcher=screen)
    merged, stale = result.findings
    assert (merged.id, stale.id) == ("minitikv-divergence", "minitikv-stale-read")
    assert (merged.signature.symptoms, merged.runs) == (("divergence", "lost-write"), 4)
    assert hunt_finding(str(tmp_path / "minitikv-lost-write"), tmp_path)[1].id == merged.id
    labels = [line.split()[1] for line in capsys.readouterr().err.splitlines()]
    assert (labels.count("found"), labels.count("merged")) == (3, 1)


@pytest.mark.parametrize("position", range(3))
def test_an_unspecific_anomaly_does_not_merge_two_bugs(tmp_path, position):
    runs = [(LOST, UNORDERED), (STALE, replace(UNORDERED, ops=STALE.ops))]
    runs.insert(position, (UNORDERED,))
    assert len(hunt_with(tmp_path, *runs, (UNORDERED,)).findings) == 2


class Diagnosing(Failing):
    """Shrinking keeps the seed, and establishes that seed 1 needs a power loss."""

    def __init__(self, by_seed, other_need="power"):
        super().__init__(lambda spec: by_seed.get(spec.seed, ()))
        self.other_need = other_need

    def start(self, task):
        super().start(task)
        if isinstance(task, Report):
            need = "power" if task.spec.seed == 1 else self.other_need
            diagnosis = Diagnosis(statement=need, established=True, needs=(need,))
            value = replace(self.reply.value, shrunk=task.small, diagnosis=diagnosis)
            self.reply = replace(self.reply, value=value)


FAULTS = ("power", "pause")


@pytest.mark.parametrize(
    ("other", "other_need", "count"),
    [(STALE, "power", 1), (STALE, "pause", 2), (crash("gap"), "power", 2)],
)
def test_findings_with_the_same_cause_are_merged_unless_only_one_is_a_crash(
    tmp_path, other, other_need, count
):
    result, _ = hunt(
        tmp_path, Diagnosing({1: (LOST,), 2: (other,)}, other_need), nemesis=FAULTS
    )
    assert len(result.findings) == count


def test_a_known_finding_is_not_merged_into_a_new_one(tmp_path):
    known = (KnownFinding(id="old", system="minitikv", symptoms=("stale-read",)),)
    hunt(tmp_path, Diagnosing({2: (STALE,)}), nemesis=FAULTS)
    hunt(tmp_path, Diagnosing({1: (LOST,), 3: (STALE,)}), nemesis=FAULTS, known=known)
    assert not any(each.merged_into for each in Records(tmp_path).read().findings.values())


@pytest.mark.parametrize("remaining", [{}, {1: (LOST,)}, {2: (STALE,)}])
def test_a_merged_finding_is_gone_only_if_all_of_its_tests_pass(tmp_path, remaining):
    first, _ = hunt(tmp_path, Diagnosing({1: (LOST,), 2: (STALE,)}), nemesis=FAULTS)
    (finding,) = first.findings
    assert (finding.spec.seed, finding.own_part.pattern.symptoms) == (1, ("lost-write",))

    workers = Diagnosing({})
    # Only the shrunk test of the remaining bug fails, and no new run does.
    workers.anomalies_in = lambda spec: remaining.get(spec.seed, ()) * (spec.nemesis == FAULTS)
    if 2 in remaining:  # the first test also tries this seed
        workers.anomalies_in = lambda spec: (
            (STALE,) * (spec.seed == 2 and len(workers.tasks) > 9)
        )
    result, _ = hunt(tmp_path, workers, seconds=1)
    assert [each.spec.seed for each in result.findings] == list(remaining)
    assert result.exit_code == len(remaining)


def test_a_moved_hunt_has_the_new_paths_of_its_runs(tmp_path):
    (finding,) = hunt_with(tmp_path / "new", (LOST,)).findings
    finding = replace(finding, id="a", directory="old/runs/set/1", test="old/runs/set/1/t.py")
    run = tmp_path / "new/runs/set/1"
    run.mkdir(parents=True)
    Records(tmp_path / "new").add(HuntTotals(findings={"a": finding}))
    finding = Records(tmp_path / "new").read().findings["a"]
    assert (finding.directory, finding.test) == (str(run), str(run / "t.py"))


def test_a_later_hunt_keeps_the_id_even_if_the_first_test_no_longer_fails(tmp_path):
    (first,) = hunt_with(tmp_path, (LOST, DIVERGED)).findings
    (later,) = hunt_with(tmp_path, (), (), (DIVERGED,)).findings
    assert (later.id, later.spec.seed) == (first.id, 3)


def test_a_simulated_finding_is_not_gone_while_another_seed_fails(tmp_path):
    hunt_with(tmp_path, (LOST,))
    result = hunt_with(tmp_path, *[()] * 9, (LOST,), seconds=3)
    assert (ids(result.findings), result.exit_code) == (["minitikv-lost-write"], 1)


def test_stale_reads_are_one_finding_whether_or_not_the_write_was_acknowledged(tmp_path):
    runs = (STALE,), (replace(STALE, write_outcome="unknown"),), (LOST,)
    assert len(hunt_with(tmp_path, *runs).findings) == 2


def test_a_crash_keeps_its_identity_if_ids_and_directories_vary(tmp_path):
    messages = ("/a/20270105T0/n1/wal: lost 9f3a-beef", "/b/c/n2/wal: lost ac1c2de")
    assert len(hunt_with(tmp_path, *((crash(text),) for text in messages)).findings) == 1


def test_another_finding_does_not_show_that_an_earlier_one_is_gone(tmp_path):
    hunt_with(tmp_path, (LOST,))
    result, _ = hunt(tmp_path, Failing(lambda _: (STALE,)), shrink=False)
    assert ids(result.unsettled) == ["minitikv-lost-write"]


def test_the_passes_of_short_hunts_add_up_until_a_finding_is_gone(tmp_path):
    real = {"substrate": "local", "shrink": False}
    hunt(tmp_path, Failing(lambda _: (LOST,)), seconds=1, **real)  # too short for a repetition
    unknown = Result(verdict="unknown", summary="", reason="vacuous")

    class Undecided(Failing):
        def start(self, task):
            super().start(task)
            value = self.reply.value
            if len(self.tasks) > 10:
                self.reply = replace(self.reply, value=replace(value, result=unknown))

    results = [hunt(tmp_path, Undecided(lambda _: ()), seconds=8, **real)[0] for _ in range(2)]
    assert [result.exit_code for result in results] == [3, 0]
    assert results[0].unsettled[0].passes == 10
    assert results[1].own.findings["minitikv-lost-write"].gone


def test_a_later_hunt_repeats_a_finding_on_its_own_binaries(tmp_path):
    real = {"substrate": "local", "shrink": False, "seconds": 1}
    hunt(tmp_path, Failing(lambda _: (LOST,)), options={"binaries": "old"}, **real)
    workers = Failing(lambda _: ())
    hunt(tmp_path, workers, options={"binaries": "new"}, **real)
    assert {task.spec.options["binaries"] for task in workers.tasks} == {"new"}


def test_a_hunt_fails_only_for_what_is_not_known(tmp_path, invoke, capsys):
    hunt_with(tmp_path / "hunt", (LOST, DIVERGED))
    file = tmp_path / "known.toml"
    for _ in range(2):
        flags = ["--known", str(file), "--results-dir", str(tmp_path)]
        invoke("known", "minitikv-lost-write", "--reason", 'a "b"\n\x7f', *flags)
    known = read_known(file)
    assert [entry.reason for entry in known] == ['a "b"\n\x7f']

    result = hunt_with(tmp_path / "a", (DIVERGED,), (), (LOST,), known=known, first=True)
    assert (result.exit_code, result.own.runs) == (0, 3)
    capsys.readouterr()
    Screen(as_json=True).end(HuntRequest(directory=tmp_path), result, ())
    (listed,) = json.loads(capsys.readouterr().out)["findings"]
    assert (listed["id"], listed["known"]) == ("minitikv-lost-write", True)

    garbage = anomaly("garbage-read", 7, key=3)
    needs_power = (replace(known[0], needs=("power",)),)
    for name, anomalies, entries in (
        ("another bug", (LOST, STALE), known),
        ("a further symptom", (DIVERGED, garbage), known),
        ("without the needed fault", (LOST,), needs_power),
    ):
        assert hunt_with(tmp_path / name, anomalies, known=entries).exit_code == 1, name


@pytest.mark.parametrize(
    "text",
    [
        '[[findings]]\nid = "a"',
        '[finding]\nid = "a"',
        '[[finding]]\nid = "a"\nsystem = "etcd"\nsymptoms = []',
        '[[finding]]\nid = "a"\nsystem = "etcd"\nsymptoms = ["b"]\nneed = ["kill"]',
    ],
)
def test_a_malformed_file_of_known_findings_is_rejected(tmp_path, text):
    (tmp_path / "known.toml").write_text(text)
    with pytest.raises(MalformedFile, match=r"known\.toml.*1"):
        read_known(tmp_path / "known.toml")


def test_a_file_saved_on_windows_can_be_extended(tmp_path):
    path = tmp_path / "known.toml"
    path.write_bytes("# ours\r\n".encode("utf-8-sig"))
    entry = KnownFinding(id="a", system="etcd", symptoms=("node-crash: 'é'",))
    append_known(path, entry)
    assert read_known(path) == (entry,)
    assert "# ours" in path.read_text()


def test_concurrent_additions_keep_every_entry_and_the_users_link_and_mode(tmp_path):
    path, target = tmp_path / "known.toml", tmp_path / "shared.toml"
    target.touch(0o640)
    path.symlink_to(target)
    entries = [KnownFinding(id=f"a{n}", system="etcd", symptoms=("G0",)) for n in range(8)]
    with ThreadPoolExecutor(8) as pool:
        added = list(pool.map(partial(append_known, path), entries * 2))
    assert sorted(read_known(target), key=str) == entries
    assert added.count(True) == len(entries)
    assert path.is_symlink()
    assert target.stat().st_mode & 0o777 == 0o640


def test_a_failed_addition_leaves_the_file_unchanged(tmp_path):
    path = tmp_path / "project/known.toml"
    path.parent.mkdir()
    append_known(path, KnownFinding(id="a", system="etcd", symptoms=("G0",)))
    content, limits = path.read_bytes(), resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (len(content) + 20, limits[1]))
    try:
        with pytest.raises(HostError, match=r"cannot write .*known\.toml"):
            append_known(path, KnownFinding(id="b", system="etcd", symptoms=("G0",)))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert {file: file.read_bytes() for file in path.parent.iterdir()} == {path: content}


class Random(Failing):
    """Three fake workers whose runs fail at random, and end in any order."""

    POOL = (LOST, STALE, UNORDERED, DIVERGED, crash("a"), anomaly("garbage-read", 7, key=3))

    def __init__(self, rng):
        super().__init__(self.draw)
        self.rng, self.running, self.symptoms = rng, [], set()

    def draw(self, _spec):
        return tuple(self.rng.sample(self.POOL, self.rng.choice((0, 0, 0, 1, 1, 2))))

    def start(self, task):
        super().start(task)
        if isinstance(self.reply.value, SmallRun):
            need = self.rng.choice(("kill", "pause"))
            diagnosis = Diagnosis(statement=need, established=True, needs=(need,))
            self.reply = replace(
                self.reply, value=replace(self.reply.value, diagnosis=diagnosis)
            )
        self.running.append(self.reply)
        self.free = 3 - len(self.running)

    def replies(self, _timeout_s):
        if not self.running:
            return []
        reply = self.running.pop(self.rng.randrange(len(self.running)))
        self.free = 3 - len(self.running)
        if isinstance(reply.value, RunResult):
            self.symptoms |= {
                name for it in damages_of(reply.value.result) for name in it.symptoms
            }
        return [reply]


@pytest.mark.parametrize("substrate", ["sim", "local"])
@pytest.mark.parametrize("seed", range(10))
def test_no_failure_is_lost_by_merging_or_by_being_known(tmp_path, seed, substrate):
    rng = random.Random(seed)
    for _ in range(3):
        names = rng.sample(["lost-write", "stale-read", "divergence", "not-linearizable"], 2)
        known = tuple(KnownFinding(id=it, system="minitikv", symptoms=(it,)) for it in names)
        workers = Random(rng)
        settings = {"substrate": substrate, "nemesis": ("kill", "pause"), "known": known}
        result, _ = hunt(tmp_path, workers, seconds=rng.choice((3, 8, 60)), **settings)
        listed = {
            name
            for finding in result.findings
            for name in (*finding.pattern.symptoms, *finding.pattern.effects)
        }
        assert workers.symptoms - set(names) <= listed
        assert (result.exit_code == 1) == bool(workers.symptoms - set(names))
        stored = Records(tmp_path).read().findings
        assert {each.key for each in result.findings} <= {
            key for key, each in stored.items() if each.is_open
        }
