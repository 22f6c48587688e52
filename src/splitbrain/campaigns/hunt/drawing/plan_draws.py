"""Turns the goals of a hunt's plan into configurations, and supplies the presets of sequences."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from splitbrain.campaigns.hunt.drawing import dense, races
from splitbrain.campaigns.hunt.drawing.distributions import FAULT_OPTIONS
from splitbrain.campaigns.hunt.drawing.draws import (
    RETRY_TIMEOUT_T,
    Draws,
    Hints,
    without_forbidden_knobs,
)
from splitbrain.campaigns.hunt.drawing.fault_draws import LOST_REPLY, SILENT
from splitbrain.campaigns.hunt.drawing.goals import (
    ClusterNeeds,
    ComposedFaults,
    DenseFaults,
    EachService,
    FullLoad,
    Goal,
    Race,
    Sequences,
    Smoke,
)
from splitbrain.campaigns.hunt.drawing.instruments import instrument_options
from splitbrain.campaigns.hunt.drawing.probing import (
    COMPOSED,
    PLAYS_PER_RUN,
    probe_presets,
    probe_workload,
    with_probes,
)
from splitbrain.campaigns.hunt.drawing.scope import WORKLOADS
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.clients import DriverOptions
from splitbrain.contracts.fault import CLOCK_FAULTS
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.option import Options
from splitbrain.contracts.services import services_of
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import SystemUnderTest, election_s_of
from splitbrain.contracts.variation import values_for
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, UnknownName, Unsupported
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.sequence_options import SequenceOptions, crash_points_text
from splitbrain.nemesis.sequences.definition import PRESETS, FaultSequence
from splitbrain.nemesis.sequences.player import SLOW_ELECTION_S
from splitbrain.nemesis.sequences.replication import divergent_log
from splitbrain.runner.catalog import make_system
from splitbrain.runner.resolve import resolve
from splitbrain.runner.sequences import reject_conflicts
from splitbrain.workloads.keys import KeyCount
from splitbrain.workloads.txn_micros import MicroOptions

_ATTEMPTS = 24
_SURVEYED_CLUSTERS = 10
_ALWAYS = "always"
_SERVICE_T, _SILENT_T, _SERVICE_RATE_HZ = 6.0, 3.0, 200.0
_NEW_KEYS = MicroOptions.named(key_life=3)
_ONE_KEY = KeyCount.named(keys=1)
_MANY_KEYS = KeyCount.named(keys=50)
_RETRIES = DriverOptions.named(driver_retries=True)
_TRAFFIC = SequenceOptions.named(sequence_traffic=True)
_OPERATIONS_PER_T = 40.0
_RATE_RANGE_HZ = (20.0, 100.0)
_PLAY_LIMIT_T, _PLAY_LIMIT_STARTUPS = 60.0, 5.0
"""A run may take this long for each play. It normally ends much sooner, after its last round."""
_PLAY_LIMIT_RESTARTS = 3
"""A play may also wait for this many of the substrate's slow restarts."""
_SHORTEST_LIMIT_T = 10.0
"""Even at the end of a hunt, a run gets this long to finish a play."""


class PlanDraws(Draws):
    """Draws the configurations for goals."""

    def draw_for(self, goal: Goal, seed: int, hints: Hints) -> TestSpec:
        """Return a configuration that meets the goal, or a random one if there is none."""
        if isinstance(goal, Race):
            with contextlib.suppress(RequestError, Unsupported):
                if self._scope.allows(race := self._race(goal, seed)):
                    return race
            return self.draw(seed, hints)
        if isinstance(goal, ComposedFaults):
            choices = SettingChoices(Random(seed).child("composed"))
            goal = replace(goal, workload=probe_workload(self._probe_workloads(hints), choices))
        presets = self._presets(goal, seed)
        for attempt, (spec, system, choices) in enumerate(
            self._clusters(goal, seed, hints, presets)
        ):
            with contextlib.suppress(RequestError, Unsupported):
                if isinstance(goal, Smoke | FullLoad):
                    spec = self._calm(goal, spec, system, choices, hints)
                elif isinstance(goal, EachService):
                    spec = self._on_each_service(goal.fault, spec, system)
                elif isinstance(goal, DenseFaults):
                    possible = self._scope.faults_for(spec)
                    names = _possible_names(goal, possible, attempt)
                    spec = self._dense(replace(goal, names=names), spec, system, choices, hints)
                elif isinstance(goal, ComposedFaults):
                    spec = self._composed(goal, spec, system, choices, hints)
                else:
                    spec = self._with_sequences(goal, spec, choices, attempt)
                    spec = self._sequenced(goal, spec, system, hints)
                    if goal.is_varied and choices.choice("traffic", (False, True)):
                        spec = self._with_defaults(spec, _TRAFFIC)
                if self._scope.allows(spec):
                    return spec
        return self.draw(seed, hints)

    def _presets(self, goal: Goal, seed: int) -> list[str]:
        if isinstance(goal, Sequences):
            sequences = [self._catalog.sequences[name] for name in goal.names]
            return [_ALWAYS, *(name for sequence in sequences for name in sequence.presets)]
        if isinstance(goal, ComposedFaults):
            return [_ALWAYS, *probe_presets(SettingChoices(Random(seed).child("composed")))]
        if isinstance(goal, DenseFaults):
            presets = [_ALWAYS, *probe_presets(SettingChoices(Random(seed).child("dense")))]
            return [*presets, "retries"] if LOST_REPLY in goal.names else presets
        return []

    def _probe_workloads(self, hints: Hints) -> list[str]:
        """Return the workloads for composed faults. A simulation prefers the cheap operations."""
        plain = self._scope.plain
        usable = [name for name in plain if name not in hints.skipped] or list(plain)
        cheap = [name for name in usable if self._operation_cost(plain[name]) == 1]
        return cheap or usable

    def survey(self, workload: str) -> tuple[dict[str, ClusterNeeds], dict[str, str]]:
        """Find out which sequences a workload can play with some number of nodes and some options.

        Returns:
            The needs of each sequence that applies, and a reason for each other one.
        """
        needs: dict[str, ClusterNeeds] = {}
        reasons = dict.fromkeys(self._catalog.sequences, "")
        clusters = self._clusters(Sequences(workload, ()), 0, Hints(), (_ALWAYS, *PRESETS))
        largest, named = 0, self._scope.named_sequences
        for _, (spec, system, _) in zip(range(_SURVEYED_CLUSTERS), clusters, strict=False):
            try:
                reject_conflicts(spec)
            except RequestError:
                return {}, dict.fromkeys(
                    reasons, "the given settings apply only to random faults"
                )
            support = self._scope.sequence_support(spec)
            for name in list(reasons):
                reason = support.why_not(name)
                if not reason and named and name not in named:
                    reason = "not named in --sequence"
                if not reason:
                    needs[name] = _needs_of(self._catalog.sequences[name], spec, system)
                    del reasons[name]
                elif len(spec.nodes) > largest:
                    reasons[name] = reason
            largest = max(largest, len(spec.nodes))
        return needs, reasons

    def _clusters(
        self, goal: Goal, seed: int, hints: Hints, presets: Sequence[str]
    ) -> Iterator[tuple[TestSpec, SystemUnderTest, SettingChoices]]:
        """Yield candidates. Unless the goal is varied, each size comes first with default settings."""
        scope = self._scope
        workloads = [name for name in scope.workloads if name not in hints.skipped]
        is_varied = getattr(goal, "is_varied", False)
        sequences = goal.names if isinstance(goal, Sequences) else ()
        if isinstance(goal, ComposedFaults):
            sequences = (COMPOSED,)
        for attempt in range(_ATTEMPTS):
            random = Random(seed).child("plan").child(str(attempt))
            choices = SettingChoices(random)
            workload = goal.workload or choices.choice("workload", workloads or scope.workloads)
            plain = replace(scope.plain[workload], seed=seed)
            system = make_system(plain, self._catalog)
            counts = list(dict.fromkeys(scope.node_counts(plain)))
            is_default = not is_varied and attempt < len(counts)
            drawn = {"seed": seed, "nodes": choices.choice("nodes", scope.node_counts(plain))}
            if is_default:
                drawn["nodes"] = counts[attempt]
            elif isinstance(goal, FullLoad) and attempt < _ATTEMPTS // 2:
                drawn["nodes"] = counts[0]
            drawn["concurrency"] = self._clients(goal, plain, drawn["nodes"])
            options = self._fixed_options(plain)
            try:
                default = resolve(scope.spec(workload, drawn, options), self._catalog).spec
                default = replace(default, sequences=sequences)  # a system's draws may use them
                if is_varied and not isinstance(goal, FullLoad):
                    draw = partial(self._drawn_options, default, system, hints)
                    options |= self._sometimes_extreme(draw, random)
                elif isinstance(goal, FullLoad) and not is_default:
                    options |= self._system_options(default, system, choices)
                elif not is_default:
                    options |= self._drawn_options(default, system, hints, choices)
                spec = resolve(scope.spec(workload, drawn, options), self._catalog).spec
            except (RequestError, Unsupported):
                continue
            if spec.level == default.level or not isinstance(goal, FullLoad):
                yield self._with_presets(spec, system, presets), system, choices

    def _clients(self, goal: Goal, plain: TestSpec, nodes: int) -> int:
        if isinstance(goal, Smoke) and goal.has_two_clients:
            return 2
        has_presets = isinstance(goal, Sequences | ComposedFaults | DenseFaults)
        per_node = self._values.sequence_clients if has_presets else 1
        if isinstance(goal, DenseFaults):
            if not dense.has_spare_clients(goal, nodes):
                per_node = min(per_node, dense.CLIENTS_PER_NODE)
            per_node //= self._operation_cost(plain)
        return self._affordable_clients(plain, max(10, per_node * nodes))

    def _drawn_options(
        self, spec: TestSpec, system: SystemUnderTest, hints: Hints, choices: SettingChoices
    ) -> dict[str, Scalar]:
        options = self._workload_options(spec, choices, hints)
        return options | self._system_options(spec, system, choices)

    def _with_presets(
        self, spec: TestSpec, system: SystemUnderTest, presets: Sequence[str]
    ) -> TestSpec:
        """Set those options of the presets that the test accepts and the system's tables allow."""
        self._check_preset_names(system)
        tables = {**system.variations.options, **system.variations.client_options}
        wanted: dict[str, Scalar] = {}
        if "many-keys" in presets:
            wanted |= self._declared(spec, _MANY_KEYS)
        if "retries" in presets:  # they are correct only if the system lists them
            for name, value in _RETRIES.items():
                if value in values_for(spec, name, tables.get(name, ())):
                    wanted[name] = value
        if not RunOptions.of(spec).endpoints:
            for preset in presets:
                options = self._catalog.stored_options(
                    system.variations.presets.get(preset, {})
                )
                if preset == _ALWAYS:  # it replaces only defaults, so that draws can vary them
                    drawn = spec.options.items()
                    options |= {name: value for name, value in drawn if name in options}
                wanted |= options
        for name, value in wanted.items():
            is_ruled_out = name in tables and not values_for(spec, name, tables[name])
            if name not in self._scope.given and not is_ruled_out:
                with contextlib.suppress(RequestError, Unsupported):
                    changed = replace(spec, options={**spec.options, name: value})
                    spec = resolve(changed, self._catalog).spec
        return spec

    def _check_preset_names(self, system: SystemUnderTest) -> None:
        for name, options in system.variations.presets.items():
            if name not in (_ALWAYS, *PRESETS):
                raise UnknownName("preset in the system's presets", name, (_ALWAYS, *PRESETS))
            for option in self._catalog.stored_options(options):
                if option not in self._catalog.options:
                    raise UnknownName(
                        "option in the system's presets", option, self._catalog.options
                    )

    def _declared(self, spec: TestSpec, options: Mapping[str, Scalar]) -> dict[str, Scalar]:
        _, options_class = WORKLOADS.get(spec.workload, (1, Options))
        declared = options_class.declarations()
        return {name: value for name, value in options.items() if name in declared}

    def _paced(self, spec: TestSpec, rate_hz: float, length_s: float) -> TestSpec:
        settings = self._scope.settings
        return replace(
            spec,
            rate_hz=settings.get("rate", rate_hz),
            time_limit_s=settings.get("time_limit", length_s),
        )

    def _calm(
        self,
        goal: Smoke | FullLoad,
        spec: TestSpec,
        system: SystemUnderTest,
        choices: SettingChoices,
        hints: Hints,
    ) -> TestSpec:
        spec = self._with_schedule(replace(spec, nemesis=()), system, choices)
        if isinstance(goal, FullLoad):
            if goal.is_varied:
                spec = self._with_defaults(spec, self._declared(spec, _NEW_KEYS))
            return self._with_pace(spec, system, choices, hints)
        spec = self._with_pace(spec, system, choices, hints)
        if goal.has_two_clients:
            if spec.vocabulary == "kv":
                spec = self._with_defaults(spec, self._declared(spec, _ONE_KEY))
            rate_hz = max(self._values.calm_rates_hz)
            length_s = self._values.operations_max / rate_hz if rate_hz else goal.seconds
            spec = self._paced(spec, rate_hz, length_s)
        return replace(spec, time_limit_s=min(goal.seconds, spec.time_limit_s))

    def _dense(
        self,
        goal: DenseFaults,
        spec: TestSpec,
        system: SystemUnderTest,
        choices: SettingChoices,
        hints: Hints,
    ) -> TestSpec:
        scope = self._scope
        keys = self._declared(spec, dense.key_options(goal, choices))
        spec = replace(
            spec,
            nemesis=tuple(dict.fromkeys((*goal.names, *scope.named_faults))),
            options={**spec.options, **keys, **scope.given},
        )
        spec = self._with_defaults(spec, dense.schedule_options(goal, choices))
        if spec.is_simulated:  # its random runs are already dense
            spec = self._with_schedule(spec, system, choices)
            spec = self._with_pace(spec, system, choices, hints)
            return self._with_defaults(spec, instrument_options(spec, system, choices))
        limit_s = scope.settings.get("time_limit", goal.limit_s - hints.startup_s)
        timing = dense.draw_timing(
            replace(goal, limit_s=limit_s),
            spec,
            choices,
            election_s=election_s_of(system, spec),
            startup_s=hints.startup_s,
        )
        options = {**FAULT_OPTIONS, **self._timeout_option(spec, system, choices)}
        options |= RunOptions.named(
            burst_size=choices.choice("burst", self._values.burst_sizes)
        )
        if dense.has_spare_clients(goal, len(spec.nodes)):
            options |= RunOptions.named(spare_clients=True)
        if RotationOptions.of(spec).rotation == "turns":
            options |= RotationOptions.named(quiet=timing.quiet_s)
        spec = replace(self._with_defaults(spec, options), nemesis_interval_s=timing.interval_s)
        return self._paced(spec, timing.rate_hz, timing.length_s)

    def _race(self, goal: Race, seed: int) -> TestSpec:
        scope, choices = self._scope, races.DealtChoices(goal, seed)
        plain = scope.plain[goal.workload or scope.workloads[0]]
        system = make_system(plain, self._catalog)
        faults, counts = choices.choice("faults", races.FAULTS), scope.node_counts(plain)
        drawn = {
            "seed": seed,
            "nodes": counts[0] if faults.has_usual_nodes else min(counts),
            "concurrency": choices.choice("clients", races.CLIENTS),
        }
        options = self._fixed_options(plain)
        if table := instruments_of(system).race_options:
            own = {name: choices.choice(name, values) for name, values in table.items()}
            options |= self._catalog.stored_options(own)
        else:
            spec = resolve(scope.spec(plain.workload, drawn, options), self._catalog).spec
            options |= self._system_options(spec, system, choices)
        spec = resolve(scope.spec(plain.workload, drawn, options), self._catalog).spec
        election_s, possible = election_s_of(system, spec), scope.faults_for(spec)
        spec = replace(spec, nemesis=tuple(name for name in faults.names if name in possible))
        options = races.race_options(choices, election_s)
        if spec.nemesis:
            quiet_s = round(faults.quiet_t * election_s, 3)
            options |= RotationOptions.named(rotation="storm", quiet=quiet_s)
            interval_s = spec.nemesis_interval_s or round(faults.interval_t * election_s, 3)
            spec = replace(spec, nemesis_interval_s=interval_s)
        return self._paced(
            self._with_defaults(spec, without_forbidden_knobs(spec, system, options)),
            round(races.OPERATIONS_PER_T / election_s, 1),
            round(faults.length_t * election_s, 3),
        )

    def _on_each_service(self, fault: str, spec: TestSpec, system: SystemUnderTest) -> TestSpec:
        """Repeat one fault at a high rate of operations, so that it interrupts work in progress."""
        election_s = election_s_of(system, spec)
        interval_t = _SILENT_T if fault in SILENT else 1
        interval_s = spec.nemesis_interval_s or interval_t * election_s
        nemesis = tuple(dict.fromkeys((fault, *self._scope.named_faults)))
        spec = replace(spec, nemesis=nemesis, nemesis_interval_s=interval_s)
        length_s = _SERVICE_T * election_s * len(services_of(system, spec))
        return self._paced(self._with_defaults(spec, FAULT_OPTIONS), _SERVICE_RATE_HZ, length_s)

    def _composed(
        self,
        goal: ComposedFaults,
        spec: TestSpec,
        system: SystemUnderTest,
        choices: SettingChoices,
        hints: Hints,
    ) -> TestSpec:
        scope = self._scope
        plays = Sequences(goal.workload, (COMPOSED,), PLAYS_PER_RUN, limit_s=goal.limit_s)
        spec = self._sequenced(plays, self._with_sequences(plays, spec, choices), system, hints)
        fixed = {*scope.settings, *scope.given}
        return with_probes(spec, system, choices, fixed)

    def _with_sequences(
        self, goal: Sequences, spec: TestSpec, choices: SettingChoices, attempt: int = 0
    ) -> TestSpec:
        support = self._scope.sequence_support(spec)
        possible = [name for name in goal.names if not support.why_not(name)]
        names = _possible_names(goal, possible, attempt)
        spec = replace(spec, sequences=names, nemesis=support.faults_for(names))
        return self._with_defaults(spec, self._stall_option(choices))

    def _sequenced(
        self, goal: Sequences, spec: TestSpec, system: SystemUnderTest, hints: Hints
    ) -> TestSpec:
        election_s = election_s_of(system, spec)
        options = SequenceOptions.named(
            sequence_rounds=goal.rounds,
            sequence_variant=goal.variant,
            tried_crash_points=crash_points_text(goal.crash_points),
        )
        presets = self._catalog.sequences[spec.sequences[0]].presets
        if DriverOptions.of(spec).driver_retries or "long-timeouts" in presets:
            options |= RunOptions.named(op_timeout=RETRY_TIMEOUT_T * election_s)
        options = {name: value for name, value in options.items() if value}
        slowest_hz, fastest_hz = _RATE_RANGE_HZ
        rate_hz = float(round(min(fastest_hz, max(slowest_hz, _OPERATIONS_PER_T / election_s))))
        play_s = _PLAY_LIMIT_T * election_s + _PLAY_LIMIT_STARTUPS * max(1.0, hints.startup_s)
        play_s += _PLAY_LIMIT_RESTARTS * spec.traits.delays.slow_restart_s
        length_s = goal.rounds * len(spec.sequences) * play_s
        if not spec.is_simulated:
            shortest_s = _SHORTEST_LIMIT_T * election_s
            length_s = min(length_s, max(shortest_s, goal.limit_s - hints.startup_s))
        spec = self._with_defaults(spec, {**FAULT_OPTIONS, **options})
        return self._paced(spec, rate_hz, float(round(length_s)))


def _needs_of(sequence: FaultSequence, spec: TestSpec, system: SystemUnderTest) -> ClusterNeeds:
    variations = system.variations
    effective = {"many-keys", "long-timeouts"}
    if not spec.traits.has_fixed_configuration:
        effective.update(variations.presets)
    if not _RETRIES.keys().isdisjoint({*variations.options, *variations.client_options}):
        effective.add("retries")
    awaits_failover = not (sequence.leaderless or SILENT.isdisjoint(sequence.needs))
    is_slow = max(spec.traits.delays.restart_s, election_s_of(system, spec)) >= SLOW_ELECTION_S
    return ClusterNeeds(
        nodes=len(spec.nodes),
        presets=frozenset(effective.intersection(sequence.presets)),
        has_crash_points=sequence.crash_points,
        is_leaderless=sequence.leaderless,
        is_secondary=awaits_failover and not capabilities_of(system).has_leaders,
        has_clock_faults=not CLOCK_FAULTS.isdisjoint(sequence.needs),
        counts_resources=sequence.counts_resources,
        # No other sequence loses writes as directly.
        goes_first=sequence is divergent_log and is_slow,
    )


def _possible_names(
    goal: Sequences | DenseFaults, possible: Collection[str], attempt: int
) -> tuple[str, ...]:
    """Return the goal's names that are possible. The first attempts require all of them."""
    names = tuple(name for name in goal.names if name in possible)
    if not names or (names != goal.names and attempt < _ATTEMPTS // 2):
        raise Unsupported("this cluster cannot meet the goal")
    return names
