"""Check that a run tested enough to earn a valid verdict.

A run proves nothing if no operation succeeded, no fault took effect, or the system never recovered.
Its verdict is then unknown, with one of these reasons:

- ``vacuous``: some kind of operation never succeeded, or some clients never worked.
- ``refused``: fewer than 90% of the operations outside fault intervals got a response.
- ``no-effect``: a requested fault was never proven effective, or more than a fifth of its unmasked
  injections have no proof of effect.  This also applies if a scheduled fault was never injected or
  was observed to have no effect, if operations succeeded that only a paused node can have served,
  and if every kill, or every power loss, came before the first acknowledged write.  A power loss
  also has no effect on a node that recovers its data from outside the data directory.
  No fault has an effect if the clients did not use the nodes.  See ``served_elsewhere``.
  A partition has no effect between nodes that can communicate through a Unix socket.
  An eviction that a disruption budget rejects is not an injection.
  With ``--nemesis all``, one effective fault is enough, and the result lists the unproven ones.
  A run with fault sequences must complete each of them instead, or one with ``--sequence all``.
- ``no-failover``: no node ever replaced an isolated leader.  See ``failovers``.
- ``no-progress``: another worker had no success after the last heal, a restarted node is stuck, or
  the system no longer accepted writes.
- ``lost-redundancy``: the test requires redundancy, but no write succeeded without a minority.
- ``no-answer``: an operation neither completed nor timed out within the harness's limit, which is
  several times the client's timeout.  This is checked only if the run must show that the system
  recovers.
- ``unfinished``: the run ended early.

The checker reads only the history.  An ``Expectation`` describes what was requested.
"""

from __future__ import annotations

import math
from bisect import bisect
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain, zip_longest
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.bands import (
    ALL_REJECTED,
    IDLENESS,
    Band,
    attempted_bands,
    effect_of,
    end_marker,
    faults_by_service,
    inside,
    merge,
    observations,
    phase_marks,
    proofs_of,
    reaches_no_majority,
    value_of,
)
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.first_write import (
    CRASHES,
    POD_CRASHES,
    crash_name,
    has_written,
    is_known_write,
    may_write,
)
from splitbrain.checkers.runs.earned_notes import blaming_sequences, earned_notes
from splitbrain.checkers.runs.failovers import missing_failover
from splitbrain.checkers.runs.node_crash import SUPERVISED_EXIT, fatal_line, keeps_damaged_data
from splitbrain.checkers.runs.outside_files import (
    found_empty_disk,
    outside_files,
    recovered_statement,
)
from splitbrain.checkers.runs.plays import SEQUENCE_STEP, incomplete_sequences, plays
from splitbrain.checkers.runs.redundancy import LOST_REDUNDANCY, RedundancyRecord
from splitbrain.checkers.runs.served_elsewhere import (
    ClientRecord,
    needed_statement,
    served_statement,
)
from splitbrain.checkers.runs.struck_writes import (
    BYPASS_ADVICE,
    PROXY_BYPASSED,
    unreached_write_notes,
)
from splitbrain.checkers.runs.unserved import Unserved, most_frequent_error, unserved_workers
from splitbrain.checkers.statement import Condition, Statement, in_detail, summarize
from splitbrain.checkers.time_text import when
from splitbrain.checkers.verdict import UNKNOWN, VALID, Result
from splitbrain.history.excerpt import overview_of
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

OVERDUE: Final = "timeout: no answer within the harness's own limit"
"""The error of an operation that the harness aborted.  Stored histories contain this exact text."""

BUFFERED: Final = "buffered"
"""Marks, in ``ext``, an operation whose result the server may have sent before it was invoked."""

AWAITED_WRITES: Final = "awaited_writes"
"""The key, in the end marker, of the start and end of a successful wait for writes to recover."""

FAILING_WRITES: Final = "failing_writes"
"""The key, in the end marker, of the last error of a system that no longer accepted writes."""

UNIX_LINKS: Final = "unix_links"
"""The key, in the end marker, of ``[caller, callee, path]`` for the sockets that bypassed a cut."""

UNIX_UNOBSERVED: Final = "unix_unobserved"
"""Set in the end marker if the Unix sockets between partitioned nodes could not be observed."""

SERVED_ELSEWHERE: Final = "served_elsewhere"
"""The key, in the statistics, of the evidence that the clients did not use the nodes."""

UNVERIFIED_CLIENTS: Final = "unverified_clients"
"""The key, in the statistics, of the assumption that they did."""

_NAMED_WORKERS_MAX: Final = 6

_NO_UNIX_LINKS: Final = "no Unix socket bypassed a partition (this kernel has no unix_diag)"

_ESTIMATED: Final = "the share of operations that got a response was estimated from a sample"

_IN_USE: Final = "the partitioned services call each other (this is verified only on local)"


_NEVER_SERVED_ADVICE: Final = (
    "check these clients' addresses and their nodes' logs; if a node serves requests only as the "
    "leader, make the client find the leader"
)
_REJECTED_ADVICE: Final = (
    "let the PodDisruptionBudget allow a disruption, or use the fault delete instead"
)
_BYPASS_ADVICE: Final = (
    "configure the nodes to reach each other over TCP, because a partition cannot cut a "
    "Unix socket"
)


class Expectation(msgspec.Struct, frozen=True, kw_only=True):
    """What a run must demonstrate to earn a valid verdict.  Every threshold is an option.

    Attributes:
        functions: the client operations that must each succeed at least once.
        answers: the error codes of ``fail`` completions that count as regular responses.
        is_scripted: whether the operations are fixed. A regular response then counts as a success,
            because a script may contain only a cas that must fail.
        faults: the requested fault packages.
        required: the faults that must each be proven effective, or None for all.
        awaited: the faults that ask the system to act, such as a leader transfer.  The action may
            happen only after the run has ended.
        scheduled: the faults of a schedule.  A schedule may leave no time for proofs, so these
            faults only have to be injected and not be observed to have no effect.
        sequences: the fault sequences.  If ``required`` is None, each must have a play that counts,
            and otherwise one must.
        triggers: groups of trigger points.  One point of each group must trigger a fault.
        left_out: the number of scheduled faults, by kind, that the user allowed the run to skip.
        packages: maps a fault to its package, if their names differ.
        recovery_s: the time that the system may take to recover after a heal.
        failover_s, fails_over: the arguments ``failover_s`` and ``is_expected`` of
            ``missing_failover``.
        answered_share: the fraction of operations outside fault intervals that must get a response.
        unproven_share: the fraction of a fault's unmasked injections that may have no proof of
            effect.
        concurrency: the number of workers.  A process belongs to worker ``process % concurrency``.
        workers: the workers that must succeed after the last heal, or None for all.
        ends: whether every operation must complete or time out without the harness aborting it.
        nodes: the names of the testbed's nodes.
        services: the nodes of each service of a stack.
        protected: the services that faults may not target.
        may_cut_idle_links: whether it is unknown which services call each other.
        bound: whether an operation can be served only by the node that it names.
        waves: whether faults overlapped on purpose, so that some mask others.  ``unproven_share``
            then applies to all faults together, and up to a quarter of the kinds may never have
            been observed.  The result lists those kinds.
    """

    functions: tuple[str, ...] = ()
    answers: frozenset[str] = frozenset()
    faults: tuple[str, ...] = ()
    required: tuple[str, ...] | None = None
    awaited: frozenset[str] = frozenset()
    scheduled: tuple[str, ...] = ()
    sequences: tuple[str, ...] = ()
    triggers: tuple[tuple[str, ...], ...] = ()
    left_out: Mapping[str, int] = {}
    packages: Mapping[str, str] = {}
    recovery_s: float = 3.0
    failover_s: float = math.inf
    fails_over: bool = False
    answered_share: float = 0.9
    unproven_share: float = 0.2
    concurrency: int = 10
    workers: frozenset[int] | None = None
    ends: bool = False
    nodes: tuple[str, ...] = ()
    services: Mapping[str, Sequence[str]] = {}
    protected: tuple[str, ...] = ()
    may_cut_idle_links: bool = False
    bound: bool = False
    waves: bool = False
    is_scripted: bool = False


class Problem(msgspec.Struct, frozen=True):
    """One reason for an unknown verdict.

    Attributes:
        sequence: the incomplete sequence that the statement describes.
        names_files: whether the statement names the files outside the data directory.
    """

    reason: str
    statement: Statement
    sequence: str = ""
    names_files: bool = False


Problems = Iterator[Problem]


class Earned:
    """The run had successful operations, effective faults, and progress after the last heal."""

    def __init__(self, expectation: Expectation) -> None:
        self._expectation = expectation
        required = expectation.required
        default = () if expectation.sequences else expectation.faults
        self._required = default if required is None else required

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        """Return valid if the run earned it, or else unknown with the first reason that applies."""
        expect = self._expectation
        pauses = disproved_pauses(history, expect.nodes, bound=expect.bound)
        disproved_ids = {pause.id for pause in pauses}
        attempts = attempted_bands(history)
        bands = [
            replace(band, value={**band.value, "proof": [{"effective": False}]})
            if band.fault == "pause" and band.id in disproved_ids
            else band
            for band in attempts
            if not band.is_rejected
        ]
        rejected = _always_rejected(attempts)
        share, unanswered, stats = self._answered_share(history, bands)
        stats["faults"] = _application_counts(bands, {})
        bands = [band for band in bands if not band.marked]
        hidden_kinds = self._hidden_kinds(bands)
        unserved = unserved_workers(history, expect.concurrency, expect.answers, expect.workers)
        never_served = _never_served_problem(unserved)
        records = plays(history, bands) if expect.sequences else ()
        incomplete = incomplete_sequences(expect.sequences, records)
        recovered = outside_files(history, "recovered")
        client_record = ClientRecord.of(history)
        elsewhere = _served_elsewhere(history, client_record, expect.nodes)
        redundancy = RedundancyRecord.of(history) or RedundancyRecord()
        lists = {
            SERVED_ELSEWHERE: elsewhere and str(elsewhere),
            UNVERIFIED_CLIENTS: client_record.assumption,
            "sequences": dict(Counter(play.sequence for play in records if not play.problem)),
            "sequences_omitted": sorted({name for play in records for name in play.omitted}),
            "incomplete_sequences": incomplete,
            "leads": [lead for play in records for lead in play.leads],
            "never_served": never_served and str(never_served.statement),
            "never_sent": self._never_sent(history),
            "services": faults_by_service(bands, expect.services),
            "protected_services": list(expect.protected),
            "hidden": hidden_kinds,
            "not_shown": {
                name: ALL_REJECTED if name in rejected else why
                for name, why in self._unproven_kinds(bands).items()
            },
            "rejected_evictions": sum(len(band.rejections) for band in attempts),
            "left_out": expect.left_out,
            "written_outside": outside_files(history, "written"),
            "recovered_outside": recovered,
            UNIX_LINKS: end_marker(history).get(UNIX_LINKS),
        }
        stats.update({name: value for name, value in lists.items() if value})
        stats.update(_leader_stats(bands, expect.nodes))
        thresholds = ("answered_share", "unproven_share", "recovery_s")
        stats["thresholds"] = {name: getattr(expect, name) for name in thresholds}
        power_problems = _power_problems(
            history, [band for band in bands if band.fault == "power"], unserved.nodes
        )
        stuck = [
            *(_heal_problems(history) if unserved.stuck else ()),
            *(() if power_problems else _progress_problems(unserved, bool(stats["faults"]))),
            *_restart_problems(history, bands),
            *_write_problems(history),
            *_redundancy_problems(redundancy, has_faults=bool(stats["faults"])),
        ]
        failed_functions = list(self._function_problems(history))
        problems = [
            *([Problem("no-effect", elsewhere)] if elsewhere else ()),
            *power_problems,
            *self._completeness_problems(history),
            *(() if stuck else failed_functions),
            *(
                [Problem("no-effect", recovered_statement(recovered), names_files=True)]
                if recovered
                else ()
            ),
            *(() if elsewhere else _pause_problems(pauses)),
            *_bypass_problems(history),
            # A stuck cluster can keep faults and functions from working, so it is reported first.
            *stuck,
            *(failed_functions if stuck else ()),
            *self._rejection_problems(rejected, bands),
            *_trigger_problems(history, bands, expect.triggers),
            *self._effect_problems(bands, [*hidden_kinds, *rejected]),
            *self._schedule_problems(bands, rejected),
            *(_overdue_problems(history, bands) if expect.ends else ()),
            *([never_served] if never_served else ()),
            *self._early_crash_problems(history, bands),
            *self._sequence_problems(incomplete),
            *_untested_redundancy(redundancy),
        ]
        if share < expect.answered_share:
            text = (
                f"only {share:.1%} of the operations outside fault intervals got a response, "
                f"but {expect.answered_share:.0%} are required"
            )
            problems.append(Problem("refused", _with_error(text, unanswered)))
        if text := missing_failover(
            history, bands, expect.nodes, expect.failover_s, is_expected=expect.fails_over
        ):
            problems.append(Problem("no-failover", in_detail(text)))
        conditions = tuple(_conditions(problems, has_faults=bool(stats["faults"])))
        if not problems:
            summary = f"{share:.1%} of the operations outside fault intervals got a response"
            if expect.left_out:
                summary += f" (scheduled faults skipped: {sum(expect.left_out.values())})"
            assumed = tuple(filter(None, [client_record.assumption]))
            if overview_of(history):
                assumed += (_ESTIMATED,)
            if expect.may_cut_idle_links and "partition" in stats["faults"]:
                assumed += (_IN_USE,)
            if end_marker(history).get(UNIX_UNOBSERVED):
                assumed += (_NO_UNIX_LINKS,)
            statement = Statement(
                conditions=conditions,
                notes=earned_notes(stats) + unreached_write_notes(history, bands),
                is_routine=True,
            )
            return Result(
                verdict=VALID,
                summary=summary,
                stats=stats,
                assumed=assumed,
                statement=statement,
            )
        if any(problem.reason == "no-progress" for problem in problems):
            stats["unrecovered"] = True
        stats["problems"] = [f"{problem.reason}: {problem.statement}" for problem in problems]
        first = problems[0]
        statement = replace(
            first.statement,
            conditions=(*first.statement.conditions, *conditions),
            notes=earned_notes(
                stats, stated_sequence=first.sequence, states_files=first.names_files
            ),
        )
        if first.reason == "no-effect" and incomplete:
            statement = blaming_sequences(statement, incomplete, len(expect.sequences))
        return Result.of(UNKNOWN, statement, reason=first.reason, stats=stats)

    def _answered_share(
        self, history: History, bands: Sequence[Band]
    ) -> tuple[float, Sequence[Op], dict[str, Any]]:
        """Return the fraction of operations outside fault intervals that got a response.

        Also return the completions of the other operations, and statistics.
        """
        unanswered = []
        end_ns = history[-1].time_ns if len(history) else 0
        spans = merge(bands, recovery_ns=int(self._expectation.recovery_s * 1e9), end_ns=end_ns)
        # The rate covers only the main phase.  Before it, nodes are starting and clients are idle.
        marks = phase_marks(history)
        main_begin_ns, main_end_ns = marks.get("main", 0), marks.get("heal", end_ns)
        # A restarted node may need as long to start as the system did at first.
        restart_ns = main_begin_ns + int(self._expectation.recovery_s * 1e9)
        crashes = [band for band in bands if crash_name(band)]
        restarts = merge(crashes, recovery_ns=restart_ns, end_ns=end_ns)
        wait_begin_ns, wait_end_ns = end_marker(history).get(AWAITED_WRITES, (0, 0))
        answered = attempted = ok_outside = 0
        # A sequence's clients mostly work while it waits for a node, at the start or after a fault.
        # Their errors therefore count only once that node has responded.
        responsive: set[tuple[int, str | None]] = set()
        overview = overview_of(history)
        for op, completion in history.invocations():
            weight = 1
            if overview:
                weight = overview.weight if op.index in overview.sampled else 0
            until_ns = end_ns if completion is None else completion.time_ns
            if not inside(spans, op.time_ns, until_ns):
                outcome = "info" if completion is None else completion.type
                code = "" if completion is None else (completion.error or "").split(":", 1)[0]
                if code == "no-dump":  # most clients cannot dump a node, and send no request
                    continue
                attempted += weight
                period = bisect(spans, (op.time_ns, 0)), op.node
                # An application may reject final reads until it has worked off its backlog.
                is_draining = self._expectation.services and op.time_ns > main_end_ns
                is_awaited = self._expectation.sequences and period not in responsive
                is_retry = wait_begin_ns <= op.time_ns < wait_end_ns
                if outcome == "ok" or (outcome == "fail" and code in self._expectation.answers):
                    answered += weight
                    responsive.add(period)
                elif (
                    is_awaited
                    or is_retry
                    or is_draining
                    or inside(restarts, op.time_ns, until_ns)
                ):
                    attempted -= weight
                elif completion is not None:
                    unanswered.append(completion)
                if outcome == "ok" and op.time_ns <= main_end_ns:
                    ok_outside += weight
        banded_ns = sum(
            max(0, min(end, main_end_ns) - max(begin, main_begin_ns)) for begin, end in spans
        )
        outside_s = max(0, main_end_ns - main_begin_ns - banded_ns) / 1e9
        share = answered / attempted if attempted else 1.0
        stats = {
            "asked_outside_bands": attempted,
            "answered_outside_bands": answered,
            "answered_share": round(share, 4),
            "seconds_outside_bands": round(outside_s, 3),
            "rate_outside_bands": round(ok_outside / outside_s, 1) if outside_s > 0.5 else None,
        }
        return share, unanswered, stats

    def _completeness_problems(self, history: History) -> Problems:
        """Report a run that ended early."""
        phases = (value_of(op) for op in reversed(history) if op.f == "phase")
        end = next((value for value in phases if value.get("phase") == "end"), None)
        if end is None:
            yield _unearned(
                "unfinished", "the run ended early", "its history has no end marker"
            )
        elif end.get("error"):
            yield _unearned("unfinished", "the run was aborted by an error", str(end["error"]))
        elif end.get("interrupted"):
            yield _unearned("unfinished", "the run was interrupted")
        elif end.get("cut_short"):
            yield _unearned(
                "unfinished", "--stop-on-anomaly ended the run early, at a suspected anomaly"
            )
        elif end.get("crashed"):
            yield _unearned("unfinished", "the run ended early, because a node crashed")

    def _function_problems(self, history: History) -> Problems:
        """Report the functions that never succeeded."""
        answers = self._expectation.answers if self._expectation.is_scripted else ()
        succeeded = {
            op.f
            for op in history
            if op.type == "ok"
            or (op.type == "fail" and (op.error or "").partition(":")[0] in answers)
        }
        succeeded.update(self._never_sent(history))
        failed_functions = [f for f in self._expectation.functions if f not in succeeded]
        if failed_functions:
            f = failed_functions[0]
            ops = (op for op in history if op.f == f and op.process != NEMESIS)
            error = most_frequent_error(ops, f"{f} errors")
            headline = f"no {' and no '.join(failed_functions)} ever succeeded"
            yield _unearned(
                "vacuous",
                headline,
                error,
                conditions=("no-read",) if f.startswith("read") else (),
            )

    def _never_sent(self, history: History) -> list[str]:
        """Steps of sequences that prefer reads or writes can skip deletes, so a run may have none."""
        may_skip = self._expectation.sequences and "delete" in self._expectation.functions
        return ["delete"] if may_skip and all(op.f != "delete" for op in history) else []

    def _effect_problems(self, bands: Sequence[Band], hidden_kinds: Sequence[str]) -> Problems:
        expect, required = self._expectation, self._required
        faults = _application_counts(
            bands, {**expect.packages, **{name: name for name in expect.faults}}
        )
        for name in required:
            counts = faults.get(name)
            if name in hidden_kinds:
                continue
            if counts is None:
                yield _no_effect(
                    f"the {name} fault was never injected",
                    "the run was too short to inject every fault",
                )
            elif not counts["effective"]:
                why = _likely_reason(self._applications_of(name, bands))
                yield _no_effect(f"the {name} fault had no confirmed effect", why)
            elif not expect.waves:
                yield from self._proof_problems([counts], name)
        if expect.waves:
            yield from self._proof_problems(
                [faults[n] for n in required if n in faults], "fault"
            )
        if len(required) < len(expect.faults) and not expect.sequences:
            yield from self._overall_effect_problems(bands)

    def _rejection_problems(
        self, rejected: Mapping[str, str], bands: Sequence[Band]
    ) -> Problems:
        for name, response in rejected.items():
            if name in (*self._required, *self._expectation.scheduled) or not bands:
                yield _unearned("no-effect", ALL_REJECTED, response, advice=_REJECTED_ADVICE)

    def _sequence_problems(self, incomplete: Mapping[str, str]) -> Problems:
        expect = self._expectation
        if expect.required is None or incomplete.keys() == set(expect.sequences):
            for name, problem in incomplete.items():
                headline = f"the {name} sequence was never completed"
                yield replace(_no_effect(headline, problem), sequence=name)

    def _proof_problems(self, counts: Sequence[Mapping[str, int]], name: str) -> Problems:
        unmasked = sum(row["applied"] - row["masked"] for row in counts)
        no_effect = sum(row["no_effect"] for row in counts)
        if no_effect > self._expectation.unproven_share * unmasked:
            yield _no_effect(
                f"{no_effect} of {unmasked} {name} injections had no confirmed effect",
            )

    def _overall_effect_problems(self, bands: Sequence[Band]) -> Problems:
        """Report faults that had too little effect overall, when they are not all required."""
        names, awaited = self._expectation.faults, self._expectation.awaited
        applications = [band for name in names for band in self._applications_of(name, bands)]
        effects = Counter(map(effect_of, applications))
        denied = [
            b for b in applications if effect_of(b) == "denied" and b.fault not in awaited
        ]
        observed_count = effects["effective"] + len(denied)
        if not effects["effective"]:
            why = (
                _likely_reason(applications)
                if applications
                else "the run was too short to inject any"
            )
            yield _no_effect(f"none of the {len(names)} faults had a confirmed effect", why)
        elif len(denied) > self._expectation.unproven_share * observed_count:
            yield _no_effect(
                f"{len(denied)} of {observed_count} faults were observed to have no effect",
                _likely_reason(denied),
            )

    def _hidden_kinds(self, bands: Sequence[Band]) -> list[str]:
        """Return the required kinds that were never observed, if waves of faults excuse that.

        Every injection of such a kind was masked by another fault on the same targets, or had
        nothing to affect, such as too few messages or no leadership that could move.  At most a
        quarter of the kinds are excused.
        """
        names = self._required
        effects = {
            name: {effect_of(band) for band in self._applications_of(name, bands)}
            for name in names
        }
        kinds = [n for n in names if effects[n] and effects[n] <= {"masked", "unproven"}]
        return kinds if self._expectation.waves and len(kinds) * 4 <= len(names) else []

    def _unproven_kinds(self, bands: Sequence[Band]) -> Mapping[str, str]:
        """Return the optional kinds that were not proven effective, each with the reason."""
        reasons = {}
        for name in self._expectation.faults:
            applications = self._applications_of(name, bands)
            effects = set(map(effect_of, applications))
            is_optional = self._expectation.sequences and not applications
            if name not in self._required and "effective" not in effects and not is_optional:
                masks = {
                    proof.get("masked") for band in applications for proof in observations(band)
                }
                is_masked = effects == {"masked"} and masks != {IDLENESS}
                why = "masked by other faults" if is_masked else _likely_reason(applications)
                reasons[name] = (
                    (why or "no effect was observed") if applications else "never injected"
                )
        for name in self._expectation.scheduled:
            applications = [band for band in bands if band.fault == name]
            is_unproven = set(map(effect_of, applications)) == {"unproven"}
            if is_unproven and name not in self._expectation.faults:
                why = _likely_reason(applications)
                reasons[name] = why or "no effect was observed"
        return reasons

    def _applications_of(self, name: str, bands: Sequence[Band]) -> list[Band]:
        """Return the injections of a fault, or of all faults in a package."""
        packages = self._expectation.packages
        return [band for band in bands if name in (band.fault, packages.get(band.fault))]

    def _early_crash_problems(self, history: History, bands: Sequence[Band]) -> Problems:
        """Report each kind of crash that never had an acknowledged write to lose."""
        if not any(map(may_write, self._expectation.functions)):
            return
        for name in (CRASHES | POD_CRASHES).values():
            times_ns = [
                band.begin_ns
                for band in bands
                if crash_name(band) == name and not band.missed and effect_of(band) != "denied"
            ]
            if times_ns and not has_written(history, max(times_ns)):
                text = f"at {max(times_ns) / 1e9:.3f} s, there was no data to lose"
                headline = f"no write was acknowledged before the last {name}"
                yield _unearned("no-effect", headline, text, conditions=("no-write",))

    def _schedule_problems(self, bands: Sequence[Band], rejected: Collection[str]) -> Problems:
        for name in self._expectation.scheduled:
            applications = [band for band in bands if band.fault == name]
            effects = set(map(effect_of, applications))
            if name in self._expectation.faults or name in rejected:
                continue
            if not applications:
                yield _no_effect(f"the scheduled {name} fault was never injected")
            elif all(band.missed for band in applications):
                yield _no_effect(
                    f"the scheduled {name} fault was never triggered",
                    _likely_reason(applications),
                )
            elif "denied" in effects and "effective" not in effects:
                yield _no_effect(
                    f"the scheduled {name} fault was observed to have no effect",
                    _likely_reason(applications),
                )


def _unearned(
    reason: str,
    headline: str,
    why: str = "",
    *,
    advice: str = "",
    conditions: tuple[Condition, ...] = (),
) -> Problem:
    statement = Statement(headline=headline, advice=advice, conditions=conditions)
    return Problem(reason, statement.with_detail(why, ": "))


def _no_effect(headline: str, observed: str = "") -> Problem:
    conditions: tuple[Condition, ...] = (
        ("misplaced-data",) if found_empty_disk(observed) else ()
    )
    advice = BYPASS_ADVICE if observed == PROXY_BYPASSED else ""
    return _unearned("no-effect", headline, observed, advice=advice, conditions=conditions)


def _with_error(text: str, ops: Iterable[Op]) -> Statement:
    error = most_frequent_error(ops)
    return in_detail(f"{text}: {error}" if error else text)


def _conditions(problems: Sequence[Problem], *, has_faults: bool) -> Iterator[Condition]:
    if not has_faults:
        yield "no-fault"
    reasons = {problem.reason for problem in problems}
    if "unfinished" not in reasons and reasons & {"vacuous", "refused", "no-progress"}:
        yield "failing-clients"


def _always_rejected(attempts: Sequence[Band]) -> dict[str, str]:
    """Return the faults that a disruption budget never permitted, each with its last response."""
    permitted = {band.fault for band in attempts if effect_of(band) != "masked"}
    return {
        band.fault: str(band.rejections[0].get("observed", "")).rstrip(".")
        for band in attempts
        if band.is_rejected and band.fault not in permitted
    }


def _heal_problems(history: History) -> Problems:
    """A fault that could not be healed explains why clients are stuck."""
    for op in history:
        if op.f == "heal-all" and op.error:
            yield Problem("no-progress", in_detail(f"a fault could not be healed: {op.error}"))


def _progress_problems(unserved: Unserved, has_faults: bool) -> Problems:
    if unserved.stuck:
        period = "after the last heal" if has_faults else "at the end of the run"
        text = f"{_workers_text(unserved.stuck)} had no successful operation {period}"
        yield Problem("no-progress", _with_error(text, chain(*unserved.stuck.values())))


def _never_served_problem(unserved: Unserved) -> Problem | None:
    if not unserved.never:
        return None
    clients = _workers_text(unserved.never)
    if all(ops[0].node in unserved.nodes for ops in unserved.never.values()):
        clients = f"the clients of {', '.join(unserved.nodes)}"
    error = most_frequent_error(chain(*unserved.never.values()))
    return _unearned(
        "vacuous", f"{clients} never succeeded", error, advice=_NEVER_SERVED_ADVICE
    )


def _workers_text(workers: Collection[int]) -> str:
    if len(workers) > _NAMED_WORKERS_MAX:
        return f"{len(workers)} workers"
    return f"{'workers' if len(workers) > 1 else 'worker'} {', '.join(map(str, workers))}"


def _trigger_problems(
    history: History, bands: Sequence[Band], groups: Sequence[Sequence[str]]
) -> Problems:
    """Report each group of trigger points that triggered no fault."""
    fired: list[set[str]] = []
    if not groups:
        return
    for band in bands:
        if (band.value.get("parameters") or {}).get("struck_ns") is not None:
            at = (value_of(history.at(band.start)).get("parameters") or {}).get("at", ())
            fired.append({at} if isinstance(at, str) else set(at))
    for group in groups:
        if not any(points and points <= set(group) for points in fired):
            yield _no_effect(f"no fault was triggered by {' or '.join(group)}")


def _overdue_problems(history: History, bands: Sequence[Band]) -> Problems:
    """Report operations that the harness had to abort, unless a fault paused clients."""
    if any(band.fault == "client-pause" for band in bands):
        return
    overdue = [(op, end) for op, end in history.invocations() if end and end.error == OVERDUE]
    for op, _ in overdue[:1]:
        more = f", and neither did {len(overdue) - 1} more" if overdue[1:] else ""
        yield Problem(
            "no-answer", in_detail(f"the {op.f} invoked at {when(op)} never completed{more}")
        )


def _power_problems(
    history: History, losses: Sequence[Band], never_served: Collection[str]
) -> Sequence[Problem]:
    """Report a node that has served no operation since a power loss, with the reason from its log.

    This is not an anomaly, because the node may still be recovering.
    """
    end = end_marker(history)
    served_ns = {op.node: op.time_ns for op in history if op.type == "ok"}
    for node, log in (end.get("silent") or {}).items():
        for band in losses:
            is_target = node in (band.value.get("targets") or ()) and node not in never_served
            if is_target and served_ns.get(node, 0) < (band.end_ns or band.begin_ns):
                why = fatal_line(log) or (log[-1] if log else "nothing")
                text = (
                    f"{node} has served no operation since its power loss at "
                    f"{band.begin_ns / 1e9:.3f} s"
                )
                return [Problem("no-progress", in_detail(text, f"its log shows: {why}"))]
    return []


def _restart_problems(history: History, bands: Sequence[Band]) -> Problems:
    """Report a restarted node that never accepted clients again, unless its data is damaged."""
    end = end_marker(history)
    for node, log in (end.get("stuck") or {}).items():
        if not any(keeps_damaged_data(band, node) for band in bands):
            why = fatal_line(log) or (log[-1] if log else "nothing")
            keeps_exiting = any(SUPERVISED_EXIT in line for line in log)
            state = (
                "keeps exiting"
                if keeps_exiting
                else "has not accepted clients since its restart"
            )
            yield Problem("no-progress", in_detail(f"{node} {state}, and its log shows: {why}"))


def _write_problems(history: History) -> Problems:
    if error := end_marker(history).get(FAILING_WRITES):
        yield Problem(
            "no-progress", in_detail(f"writes kept failing at the end of the run: {error}")
        )


def _redundancy_problems(record: RedundancyRecord, *, has_faults: bool) -> Problems:
    if record.is_required and record.needed:
        reason = LOST_REDUNDANCY if has_faults else "no-progress"
        yield Problem(reason, record.statement(has_faults=has_faults))


def _untested_redundancy(record: RedundancyRecord) -> Problems:
    if record.is_required and record.why_not:
        advice = "remove --option require-redundancy"
        headline = "the cluster's redundancy could not be tested"
        yield _unearned("no-effect", headline, record.why_not, advice=advice)


def _bypass_problems(history: History) -> Problems:
    end = end_marker(history)
    for caller, callee, path in end.get(UNIX_LINKS, ())[:1]:
        text = (
            f"the partition fault did not separate {caller} from {callee}, which it can reach "
            f"through the Unix socket {path}"
        )
        details = (text, "make the nodes use their addresses in `links`")
        yield Problem("no-effect", Statement(details=details, advice=_BYPASS_ADVICE))


def _served_elsewhere(
    history: History, record: ClientRecord, nodes: Sequence[str]
) -> Statement | None:
    if record.served:
        return served_statement(record.served, "paused")
    needed = needed_statement(record.needed) if record.needed else None
    if not record.nodes_stay_dead:
        return needed
    outages = disproved_pauses(history, nodes, bound=False, faults=CRASHES)
    ops = (op for outage in outages for op in outage.served)
    served = Counter(op.f for op in ops if is_known_write(op) or op.f in ("read", "get"))
    return served_statement(served, "dead") if served else needed


def _pause_problems(pauses: Sequence[Pause]) -> Problems:
    for pause in pauses[:1]:
        headline = f"the pause fault did not stop {' and '.join(sorted(pause.nodes))}"
        text = (
            f"{len(pause.served)} of the operations invoked during {pause.id} succeeded "
            f"before it ended, starting at {when(pause.served[0])}"
        )
        statement = summarize(headline).with_detail(text, ": ")
        if len(pauses) > 1:
            statement = statement.with_detail(
                f"the same happened during {len(pauses) - 1} more"
            )
        yield Problem("no-effect", statement)


def _application_counts(
    bands: Sequence[Band], packages: Mapping[str, str]
) -> dict[str, dict[str, int]]:
    """Count the injections of each fault package, and how many were proven or masked."""
    counts: dict[str, dict[str, int]] = {}
    for band in bands:
        name, effect = packages.get(band.fault, band.fault), effect_of(band)
        zeros = dict.fromkeys(("applied", "effective", "masked", "no_effect"), 0)
        row = counts.setdefault(name, zeros)
        row["applied"] += 1
        row[effect if effect in row else "no_effect"] += 1
    return counts


def _likely_reason(bands: Sequence[Band]) -> str:
    """Return the likely reason why these injections had no effect, or "" if there is no clue."""
    for band in bands:
        if band.error is not None:
            return f"the injection failed with {band.error}"
    if bands and all(band.missed for band in bands):
        return "its trigger point was never reached"
    if bands and all((band.value.get("parameters") or {}).get("cut") == [] for band in bands):
        return "there was no link to cut, because a partition needs at least two nodes"
    if any(band.stop_value.get("proof") and not observations(band) for band in bands):
        return (
            "its start returned no proof of effect, and a proof from its stop counts only "
            "if it sets throughout=True"
        )
    is_idle = all(
        proof.get("masked") == IDLENESS for band in bands for proof in observations(band)
    )
    reasons = Counter(
        str(proof["observed"])
        for band in bands
        for proof in observations(band)
        if proof.get("observed")
        and (is_idle or not (proof.get("masked") or proof.get("effective")))
    )
    return "".join(text for text, _ in reasons.most_common(1))


def _leader_stats(bands: Sequence[Band], nodes: Sequence[str]) -> dict[str, int]:
    """Count the faults that hit the current leader, and those that partitioned it from a majority."""
    leader_hits = leader_cut_off = 0
    for band in bands:
        parameters = band.value.get("parameters") or {}
        leader = parameters.get("leader")
        if leader is not None and (crash_name(band) or band.fault == "pause"):
            leader_hits += leader in (band.value.get("targets") or ())
        elif leader is not None and band.fault == "partition":
            leader_cut_off += reaches_no_majority(leader, parameters.get("cut") or (), nodes)
    return {"leader_hits": leader_hits, "leader_cut_off": leader_cut_off}


# --- operations during pauses -----------------------------------------------------------------


class Pause(msgspec.Struct, frozen=True):
    """A proven pause, and the operations that disprove it.

    Attributes:
        nodes: the nodes that the proof shows as stopped.
        begin: the index of the event with the proof.
        end: the index of the next nemesis event.
        served: the invocations of operations that succeeded between those two events.
    """

    id: str
    nodes: frozenset[str]
    begin: int
    end: int
    served: list[Op]


def disproved_pauses(
    history: History, nodes: Sequence[str], *, bound: bool, faults: Collection[str] = ("pause",)
) -> Sequence[Pause]:
    """Return the proven pauses that client operations contradict.

    A pause is proven when the kernel reports all of the node's processes as stopped.  An operation
    disproves it if it was invoked after that, succeeded before the next nemesis event, and cannot
    have been served by another node.  That is the case if all nodes were paused, or if its client
    is connected only to a paused node.

        invoke start-pause  completion, proven   invoke read   ok read   invoke stop-pause
                                     |<------------- no replies -------------->|

    Args:
        nodes: all nodes of the testbed.
        bound: whether an operation can be served only by the node that it names.
        faults: the faults that count as pauses.
    """
    pauses = list(_proven_pauses(history, faults))
    begins = [pause.begin for pause in pauses]
    for op, completion in history.invocations():
        i = bisect(begins, op.index) - 1
        if i < 0 or completion is None or completion.type != "ok":
            continue
        pause = pauses[i]
        no_other_node = (nodes and pause.nodes >= set(nodes)) or (
            bound and op.node in pause.nodes
        )
        if (
            no_other_node
            and completion.index <= pause.end
            and not (completion.ext or {}).get(BUFFERED)
        ):
            pause.served.append(op)
    return [pause for pause in pauses if pause.served]


def _proven_pauses(history: History, faults: Collection[str]) -> Iterator[Pause]:
    starts = {f"start-{fault}" for fault in faults}
    events = [op for op in history if op.process == NEMESIS and op.f != SEQUENCE_STEP]
    for op, next_op in zip_longest(events, events[1:]):
        if op.f in starts and history.invocation(op.index) is not None:
            value = value_of(op)
            stopped_nodes = {
                str(p.get("target")) for p in proofs_of(value) if p.get("effective")
            }
            end = history[-1].index + 1 if next_op is None else next_op.index
            if stopped_nodes:
                yield Pause(
                    str(value.get("id", "")), frozenset(stopped_nodes), op.index, end, []
                )


CHECKERS = {"earned": Earned}
