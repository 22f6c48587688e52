"""Derives the smaller and weaker tests that may show the same finding as a failed one.

Random faults and sequences cannot be changed one fault at a time, so their candidates turn them into
a schedule. A schedule has *controls*, which keep its times and change one thing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from splitbrain.campaigns.shrink.experiments import Candidate, is_exact
from splitbrain.campaigns.shrink.plays import shorter_plays
from splitbrain.campaigns.shrink.promises import RANDOM_FAULT_OPTIONS, Promises
from splitbrain.campaigns.shrink.schedules import (
    Scope,
    aimed_at,
    end_ns,
    episodes_of,
    name_of,
    names_of,
    packed,
    recorded_faults,
    scope_of,
    started_faults,
    weakened,
)
from splitbrain.campaigns.shrink.spec import (
    Fault,
    at_recorded_events,
    only_until,
    repeated_spec,
    with_faults,
    without_options,
)
from splitbrain.checkers.bands import Band, effect_of, fault_bands, phase_marks
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.fault import minority_kinds
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import election_s_of
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.routine import in_existing_containers
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.results.attempts import with_article
from splitbrain.results.fault_text import wording_by_name
from splitbrain.results.findings.diagnosis import WEAKER, weaker_faults
from splitbrain.runner.result import RunResult

NODE_FAULTS: Final = frozenset({"power", "oom", "kill", "restart", "pause", "partition"})
"""The faults that can be aimed at the leader or at a follower instead."""

_TIMING_PREFIXES: Final = ("delay", "disk-slow", "rate", "cpu", "loss", "clock", "client-")
"""The faults that mostly change the timing. They are tried alone only after the others."""
_FIRST_GUESSES: Final = 3
"""This many tests with one kind of fault come before the longer ones that have all kinds."""
_LENGTH_T, _LENGTH_MIN_S = 16.0, 8.0
"""One kind of fault is repeated for this many election timeouts, and at least this long."""
_GAP_T, _GAP_MIN_S = 2.0, 1.0
"""After it has restarted or elected a leader, a cluster works for this many election timeouts."""
_WITHOUT_RESTART: Final = frozenset({"pause", "partition", "transfer"})
_SEQUENCE_RATE_HZ: Final = 200.0
"""The rate of the random operations that replace those that a sequence has directed."""
_FOLLOW_LEADER: Final = RotationOptions.named(follow_leader=True)


def noun(fault: str) -> str:
    if fault == "restart":  # it is compared with a kill, which also restarts the node
        return "a graceful restart"
    return with_article(wording_by_name(fault).noun)


def is_scheduled(spec: TestSpec) -> bool:
    """Whether a test has no faults except those of its schedule."""
    return not (spec.nemesis or spec.sequences)


class Candidates:
    """Lists the candidates of the tests that one failed run leads to.

    Args:
        first: that run.
        promises: what the system has promised in it.

    Attributes:
        has_existing_nodes: whether the nodes may serve others. They then get no further kinds of
            faults, and no higher load.
    """

    def __init__(self, first: RunResult, promises: Promises) -> None:
        self._promises = promises
        spec = first.spec
        system = promises.test.system
        self._model = system.faults(spec)
        self._has_roles = capabilities_of(system).has_leaders and len(spec.nodes) > 1
        self.has_existing_nodes = (
            spec.traits.nodes_outlive_runs or spec.has_endpoints or in_existing_containers(spec)
        )
        self._spares_leader = RotationOptions.of(spec).targets == ("follower",)
        self._injected = {band.fault for band in fault_bands(first.history)}
        self._election_s = election_s_of(system, spec)
        self._startup_s = phase_marks(first.history).get("main", 0) / 1e9

    def of(self, spec: TestSpec, run: RunResult, until_ns: int) -> list[Candidate]:
        """Return the candidates of a test, given a run in which it had failed by ``until_ns``."""
        if is_scheduled(spec):
            faults = started_faults(spec.schedule)
            candidates = [*self._of_faults(spec, faults), *self._of_targets(spec, faults)]
        else:
            candidates = list(self._of_recording(spec, run, until_ns))
        candidates += self._of_settings(spec)
        return [
            each
            for each in candidates
            if each.spec != spec and self._promises.permits(each.spec)
        ]

    def unavailable(self, spec: TestSpec) -> list[str]:
        """Return the weaker faults that this test cannot inject."""
        faults = started_faults(spec.schedule)
        return [
            weaker
            for name in names_of(faults)
            for weaker in self._applicable(WEAKER.get(name, ()))
            if self._with_weaker(spec, faults, name, weaker) is None
        ]

    # --- random faults and sequences --------------------------------------------------------------

    def _of_recording(
        self, spec: TestSpec, run: RunResult, until_ns: int
    ) -> Iterator[Candidate]:
        load = self._random_load(spec)
        main_ns = phase_marks(run.history).get("main", 0)
        idle_ids = {band.id for band in fault_bands(run.history) if _was_idle(band)}
        schedule = [event for event in run.faults if event.id not in idle_ids]
        exact = recorded_faults(schedule, until_ns, keeps_triggers=True)
        timed = recorded_faults(schedule, until_ns, keeps_triggers=False)
        length_s = self._length_s((until_ns - main_ns) / 1e9)
        alone = list(self._each_alone(load, timed, length_s))
        plays = list(shorter_plays(run, until_ns, self._promises.catalog))
        recorded = []
        if exact:
            together = with_faults(load, exact)
            if not spec.operations:
                together = self._with_packed(load, packed(exact, self._gap_ns(exact)))
            recorded.append(("with the recorded faults", together))
        if run.invalid and not spec.operations:  # a script does not wait for a stuck cluster
            script = at_recorded_events(repeated_spec(spec, run.history), run.history)
            script = _without_required(only_until(script, until_ns))
            if script.operations:
                recorded.append(("with the recorded faults and operations", script))
        guesses = [
            *alone[:_FIRST_GUESSES],
            *plays[:1],
            *recorded[:1],
            *alone[_FIRST_GUESSES:],
            *recorded[1:],
            *plays[1:],
            ("without faults", with_faults(replace(load, time_limit_s=length_s), ())),
        ]
        for change, guess in guesses:
            yield Candidate(spec=guess, topic="faults", change=change, is_retried=True)

    def _random_load(self, spec: TestSpec) -> TestSpec:
        """Remove the faults, and keep the workload and the seed."""
        load = without_faults(spec)
        if spec.sequences and not self.has_existing_nodes:
            options = {**RunOptions.named(spare_clients=True), **load.options}
            rate_hz = spec.rate_hz and max(spec.rate_hz, _SEQUENCE_RATE_HZ)
            load = replace(load, options=options, rate_hz=rate_hz)
        return load

    def _gap_ns(self, faults: Sequence[Fault]) -> int:
        """Return the time that a cluster gets to recover between two of these faults."""
        keeps_running = _WITHOUT_RESTART.issuperset(names_of(faults))
        restart_s = self._election_s if keeps_running else self._startup_s
        return round(round(max(_GAP_MIN_S, restart_s + _GAP_T * self._election_s), 1) * 1e9)

    def _length_s(self, failed_after_s: float) -> float:
        return round(max(_LENGTH_MIN_S, min(failed_after_s, _LENGTH_T * self._election_s)), 1)

    def _each_alone(
        self, spec: TestSpec, faults: Sequence[Fault], length_s: float
    ) -> Iterator[tuple[str, TestSpec]]:
        """Yield each kind of fault alone. If it sometimes struck several nodes, begin with those."""
        for name in _by_promise(faults):
            own = [fault for fault in faults if name_of(fault) == name]
            if spec.operations:  # they must keep their distance from the faults
                yield f"with only {noun(name)}", with_faults(spec, own)
                continue
            episodes = episodes_of(own) if name in NODE_FAULTS else ()
            wide = [
                f for each in episodes if scope_of(each, spec.nodes) == "several" for f in each
            ]
            for text, kept in ((" of several nodes", wide if wide != own else ()), ("", own)):
                if kept:
                    repeated = packed(kept, self._gap_ns(kept), round(length_s * 1e9))
                    yield f"with only {noun(name)}{text}", self._with_packed(spec, repeated)

    def _with_packed(self, spec: TestSpec, faults: Sequence[Fault]) -> TestSpec:
        limit_s = round(end_ns(faults) / 1e9 + max(_GAP_MIN_S, _GAP_T * self._election_s), 1)
        if spec.is_simulated:  # by default, its times include the startup
            faults = [tuple(replace(event, ready_ns=0) for event in fault) for fault in faults]
        # Faults that follow a changing leader could strike more nodes together than they did.
        is_confined = minority_kinds(self._model.kinds).intersection(names_of(faults))
        if not (is_confined and len(episodes_of(faults)) < len(faults)):
            spec = replace(spec, options={**spec.options, **_FOLLOW_LEADER})
        return with_faults(replace(spec, time_limit_s=limit_s), faults)

    # --- schedules --------------------------------------------------------------------------------

    def _of_faults(self, spec: TestSpec, faults: Sequence[Fault]) -> Iterator[Candidate]:
        names = _by_promise(faults)
        if len(names) > 1:
            length_s = self._length_s(spec.time_limit_s)
            for change, alone in self._each_alone(spec, faults, length_s):
                yield Candidate(
                    spec=alone, topic="faults", change=change, is_retried=len(names) > 2
                )
            for name in reversed(names):
                others = [fault for fault in faults if name_of(fault) != name]
                yield Candidate(
                    spec=with_faults(spec, others),
                    topic="faults",
                    change=f"without {noun(name)}",
                    is_control=True,
                )
        weaker = [each for name in names for each in self._of_kind(spec, faults, name)]
        if names:
            yield Candidate(
                spec=with_faults(spec, ()),
                topic="faults",
                change="without faults",
                is_control=len(names) == 1 and not any(each.is_control for each in weaker),
            )
        yield from weaker

    def _of_kind(
        self, spec: TestSpec, faults: Sequence[Fault], name: str
    ) -> Iterator[Candidate]:
        """Yield the closest weaker faults as controls, and the others for one run each."""
        tests = {
            weaker: test
            for weaker in self._applicable(weaker_faults(name))
            if (test := self._with_weaker(spec, faults, name, weaker)) is not None
        }
        controls = tests.keys() - {each for weaker in tests for each in weaker_faults(weaker)}
        controls.update(WEAKER.get(name, ()))
        own = [fault for fault in faults if name_of(fault) == name]
        if scope_of(own, spec.nodes) == "follower":  # it can still cause an election
            controls.discard("transfer")
        instead = "instead" if len(names_of(faults)) == 1 else f"instead of {noun(name)}"
        for weaker, test in tests.items():
            is_control = weaker in controls
            if is_control or weaker == "transfer":
                change = f"with {noun(weaker)} {instead}"
                yield Candidate(spec=test, topic="faults", change=change, is_control=is_control)

    def _applicable(self, names: Sequence[str]) -> list[str]:
        may_depose = self._has_roles and not self._spares_leader
        return [name for name in names if name != "transfer" or may_depose]

    def _with_weaker(
        self, spec: TestSpec, faults: Sequence[Fault], name: str, weaker: str
    ) -> TestSpec | None:
        """Return None if the user has not allowed the fault, or the system does not withstand it."""
        replaced = weakened(faults, name, weaker, spec.nodes)
        if self.has_existing_nodes and weaker not in self._injected:
            return None
        own = [fault for fault in replaced if name_of(fault) == weaker]
        if (
            weaker in minority_kinds(self._model.kinds)
            and scope_of(own, spec.nodes) == "several"
        ):
            return None
        test = with_faults(spec, replaced)
        return test if self._promises.permits(test) else None

    def _of_targets(self, spec: TestSpec, faults: Sequence[Fault]) -> Iterator[Candidate]:
        names = names_of(faults)
        if len(names) != 1 or names[0] not in NODE_FAULTS or len(spec.nodes) == 1:
            return
        if is_exact(spec):  # its operations are bound to the nodes that the faults strike
            return
        scope = scope_of(faults, spec.nodes)
        roles: Sequence[Scope] = ("one",) if scope == "several" else ()
        if self._has_roles:
            weaker: Sequence[Scope] = ("follower", "leader")
            roles = weaker[: weaker.index(scope)] if scope in weaker else weaker
        for role in roles[: 1 if self._spares_leader else None]:
            yield Candidate(
                spec=with_faults(spec, aimed_at(faults, role)),
                topic="targets",
                change={"follower": "on a follower", "leader": "on the leader"}.get(
                    role, "on one node"
                ),
                is_control=scope != "one",
                is_retried=scope == "one",
            )

    def _of_settings(self, spec: TestSpec) -> Iterator[Candidate]:
        names = self._promises.settings(spec)
        if len(names) > 1:
            yield Candidate(
                spec=without_options(spec, names), topic="settings", change="without settings"
            )
        for name in names:
            setting = f"{name}={spec.options[name]}"
            yield Candidate(
                spec=without_options(spec, [name]),
                topic="settings",
                change=f"without {setting}",
                part=setting,
                is_screened=len(names) == 1,
                is_control=True,
            )


def _by_promise(faults: Sequence[Fault]) -> list[str]:
    """Return the strongest kind of fault, and then the most recent ones. This only orders runs."""
    recent_first = list(names_of(sorted(faults, key=lambda fault: -fault[0].time_ns)))
    strongest = max(recent_first, key=lambda name: len(weaker_faults(name)), default=None)
    recent_first.sort(key=lambda name: name != strongest)
    return sorted(recent_first, key=lambda name: name.startswith(_TIMING_PREFIXES))


def without_faults(spec: TestSpec) -> TestSpec:
    """Remove all faults and their options, except those whose names belong to a plugin."""
    unused = RANDOM_FAULT_OPTIONS | SequenceOptions.declarations().keys()
    load = without_options(spec, unused)
    load = replace(load, nemesis=(), nemesis_interval_s=None, sequences=(), schedule=())
    return _without_required(load)


def _without_required(spec: TestSpec) -> TestSpec:
    """Remove the list of required faults, which a weaker test no longer has."""
    if not RotationOptions.of(spec).required:
        return spec
    return without_options(spec, RotationOptions.named(required_faults=""))


def _was_idle(band: Band) -> bool:
    """Whether a fault did nothing. A fault on a node or its links can outlast the one that masks it."""
    return band.fault not in NODE_FAULTS and effect_of(band) == "masked"
