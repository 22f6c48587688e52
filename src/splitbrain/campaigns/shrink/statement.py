"""States what the experiments have shown about a cause, and what they have left open."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from splitbrain.campaigns.shrink.candidates import NODE_FAULTS, is_scheduled, noun
from splitbrain.campaigns.shrink.experiments import TOPICS, Candidate, Experiments, is_exact
from splitbrain.campaigns.shrink.schedules import Scope, names_of, scope_of, started_faults
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.diagnosis import Diagnosis

_NEEDED: Final[dict[Scope, str]] = {"leader": " of the leader", "several": " of several nodes"}
_ENOUGH: Final[dict[Scope, str]] = {
    "follower": " of one follower",
    "leader": " of the leader",
    "one": " of one node",
    "several": " of several nodes",
}


def diagnosis_of(
    experiments: Experiments, unavailable: Sequence[str] = (), *, are_withheld: bool = False
) -> Diagnosis:
    """Claim that a part is needed only if all controls without it are harmless.

    Args:
        unavailable: the weaker faults that the test cannot inject.
        are_withheld: whether the system would support them, so that one may be the real cause.
    """
    best = experiments.bases["settings"]
    if not is_scheduled(best):
        return _without_schedule(experiments)
    faults = started_faults(best.schedule)
    names = names_of(faults)
    has_scope = len(names) == 1 and names[0] in NODE_FAULTS and len(best.nodes) > 1
    scope = scope_of(faults, best.nodes) if has_scope else None
    kinds, targets, settings = map(experiments.controls, TOPICS)
    controls = [*kinds, *targets, *settings]
    harmless = list(filter(experiments.is_harmless, controls))
    unsettled = (
        *(_question(each, experiments) for each in controls if each not in harmless),
        *(
            f"whether {noun(name)} is enough, which this test's setup or fault model excludes"
            for name in unavailable
        ),
    )
    subject = _listed([noun(name) for name in names]) or "no fault"
    is_weakest = all(each in harmless for each in kinds) and not (unavailable and are_withheld)
    if names and not (kinds and is_weakest):
        enough = (
            f"{subject}{_ENOUGH[scope] if scope else ''} {'are' if names[1:] else 'is'} enough"
        )
        tried = [each for each in kinds if experiments.counts(each.spec).tried]
        return Diagnosis(
            statement=f"not established: {enough} ({_evidence(experiments, tried)})",
            unsettled=unsettled,
        )
    needs_scope = bool(targets) and all(each in harmless for each in targets)
    if scope and needs_scope:
        subject += _NEEDED[scope]
    elif scope in ("follower", "one"):
        subject += " of one node" + (" (a follower is enough)" if scope == "follower" else "")
    needed_settings = [each for each in settings if each in harmless]
    if needed_settings:
        parts = _listed([each.part for each in needed_settings])
        subject += f", {'and' if names else 'but'} {parts}"
    shown = [*kinds, *(targets if needs_scope else ()), *needed_settings]
    return Diagnosis(
        statement=f"needs {subject}: {_evidence(experiments, shown)}",
        established=True,
        needs=tuple(sorted(names)),
        role="leader" if needs_scope and scope == "leader" else "",
        unsettled=unsettled,
    )


def stronger_remark(saved: TestSpec) -> str:
    """Explain why the saved test has more than the cause needs."""
    faults = _listed([noun(name) for name in names_of(started_faults(saved.schedule))])
    return f"the saved test is a stronger one{faults and f' with {faults}'}, which fails more often"


def _without_schedule(experiments: Experiments) -> Diagnosis:
    """Describe a failure that no schedule of faults has reproduced."""
    best = experiments.bases["faults"]
    guesses = [each for each in experiments.candidates if each.topic == "faults"]
    tried = sum((experiments.counts(each.spec) for each in guesses), Counts())
    smaller = (
        f"{tried} runs of smaller tests failed"
        if tried.tried
        else "no smaller test had a result"
    )
    if best is experiments.path[0] and not experiments.counts(best).tried:
        statement = smaller
    else:
        plural = "s" if len(best.sequences or best.nemesis) > 1 else ""
        source = "sequence" if best.sequences else "random fault"
        statement = (
            f"the {source}{plural} {_listed(best.sequences or best.nemesis)} "
            f"{'are' if plural else 'is'} enough ({_evidence(experiments, ())}); {smaller}"
        )
    return Diagnosis(
        statement=f"not established: {statement}", unsettled=("which faults it needs",)
    )


def _evidence(experiments: Experiments, controls: Sequence[Candidate]) -> str:
    """Return the counts of each base, followed by those of its controls."""
    bases = [experiments.bases["faults"]]
    for control in controls:
        if experiments.bases[control.topic] not in bases:
            bases.append(experiments.bases[control.topic])
    comparisons = []
    for base in bases:
        own = [each for each in controls if experiments.bases[each.topic] == base]
        runs = "runs" if base is bases[0] else "runs of a smaller test"
        comparisons.append(_comparison(experiments, base, own, runs))
    return "; ".join(comparisons)


def _comparison(
    experiments: Experiments, base: TestSpec, controls: Sequence[Candidate], runs: str
) -> str:
    if is_exact(base):
        seeds = min((experiments.counts(each.spec).tried for each in controls), default=0)
        changes = _listed([each.change for each in controls], "or")
        passes = f", but 0 of {seeds} seeds failed {changes}" if controls else ""
        return f"the smallest test always fails with its seed{passes}"
    counts = experiments.counts(base)
    parts = [f"{counts} {runs} failed"]
    if not counts.failed and base.is_simulated:
        others = f", and with {counts} other seeds" if counts.tried else ""
        parts = [f"it fails with its seed{others}"]
    elif not counts.failed:
        parts = ["it failed once" + (f", but in {counts} further runs" if counts.tried else "")]
    parts += (f"{experiments.counts(each.spec)} {each.change}" for each in controls)
    return ", ".join(parts[:-1]) + ", and " + parts[-1] if controls else parts[0]


def _question(control: Candidate, experiments: Experiments) -> str:
    counts = experiments.counts(control.spec)
    return f"whether it fails {control.change} ({f'{counts} did' if counts.tried else 'no result'})"


def _listed(names: Sequence[str], word: str = "and") -> str:
    return f" {word} ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))
