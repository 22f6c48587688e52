"""Reduces a run of fault sequences to the plays that led to an anomaly."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.bands import phase_marks
from splitbrain.checkers.runs.plays import PlayRecord
from splitbrain.checkers.verdict import Anomaly
from splitbrain.contracts.spec import TestSpec
from splitbrain.nemesis.sequence_options import SequenceOptions, crash_points_text
from splitbrain.results.bands import bands_of
from splitbrain.results.plays import plays_of, suspect_of
from splitbrain.results.stored_result import Suspect
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.result import RunResult
from splitbrain.runner.sequence_selection import SequenceSupport


class RepeatRun(msgspec.Struct, frozen=True):
    """A run that may reproduce a failure.

    Attributes:
        seconds: its expected duration.
        part: the part of the failed run that it repeats, or "" for the whole run.
    """

    spec: TestSpec
    seconds: float
    part: str = ""


def repeats_of(
    run: RunResult, anomaly: Anomaly, catalog: Catalog, culprit: Suspect | None = None
) -> tuple[RepeatRun, ...]:
    """Return the runs that confirm an anomaly, in the order in which to try them.

    The suspected play gets two attempts alone. If data was lost, a later play may be responsible, and
    then gets the second attempt. The last run also has the earlier plays, whose state may be needed.
    """
    plays = plays_of(run.history) if run.spec.sequences else ()
    is_overridden = (
        not SequenceOptions.declarations().keys().isdisjoint(catalog.overridden_options)
    )
    if not plays or is_single_play(run.spec) or is_overridden:
        return ()
    suspect = suspect_of(anomaly, run.history, plays, bands_of(run.history), culprit)
    candidates = (suspect.play, *suspect.alternatives) if suspect else plays[:1]
    first = plays.index(candidates[0])
    last = plays.index(candidates[-1])
    repeats = [_single_play(run, plays, index, catalog) for index in (first, last)]
    if suspect is None:
        last = len(plays) - 1
    if last > 0:
        repeats.append(_first_plays(run, plays, last + 1, catalog))
    return tuple(repeats)


def _single_play(
    run: RunResult, plays: Sequence[PlayRecord], index: int, catalog: Catalog
) -> RepeatRun:
    play = plays[index]
    crash_points = SequenceOptions.of(run.spec).crash_points
    for earlier in plays[:index]:
        crash_points[earlier.sequence] += earlier.crash_points
    spec = with_sequences(run.spec, (play.sequence,), crash_points, catalog)
    options = SequenceOptions.named(sequence_rounds=1, sequence_variant=play.variant)
    return RepeatRun(
        replace(spec, options={**spec.options, **options}),
        _seconds(run, plays, index, index + 1),
        f"play {index + 1} ({play.sequence})",
    )


def _first_plays(
    run: RunResult, plays: Sequence[PlayRecord], count: int, catalog: Catalog
) -> RepeatRun:
    """Repeat at least the first ``count`` plays. After the first round, only whole rounds fit."""
    names = run.spec.sequences[:count]
    rounds = math.ceil(count / len(names))
    spec = with_sequences(run.spec, names, SequenceOptions.of(run.spec).crash_points, catalog)
    return RepeatRun(
        replace(
            spec, options={**spec.options, **SequenceOptions.named(sequence_rounds=rounds)}
        ),
        _seconds(run, plays, 0, rounds * len(names)),
        f"plays 1 to {rounds * len(names)}",
    )


def _seconds(run: RunResult, plays: Sequence[PlayRecord], start: int, stop: int) -> float:
    """Return how long the run would have taken with only ``plays[start:stop]``."""
    heal_ns = phase_marks(run.history).get("heal", plays[-1].end_ns)
    end_ns = plays[stop].begin_ns if stop < len(plays) else heal_ns
    omitted_ns = (plays[start].begin_ns - plays[0].begin_ns) + (heal_ns - end_ns)
    return run.seconds - omitted_ns / 1e9


def is_single_play(spec: TestSpec) -> bool:
    """Whether a run has only one play. Its seed then matters, because it selects the steps."""
    return len(spec.sequences) == SequenceOptions.of(spec).sequence_rounds == 1


def with_sequences(
    spec: TestSpec,
    names: Sequence[str],
    tried_crash_points: Mapping[str, Sequence[str]],
    catalog: Catalog,
) -> TestSpec:
    """Keep only these sequences, with their crash points and the faults that they use."""
    points = crash_points_text({name: tried_crash_points.get(name, ()) for name in names})
    option = SequenceOptions.named(tried_crash_points=points)
    options = {name: value for name, value in spec.options.items() if name not in option}
    return replace(
        spec,
        sequences=tuple(names),
        nemesis=SequenceSupport(spec, catalog, all_withstood=False).faults_for(names),
        options={**options, **option} if points else options,
    )
