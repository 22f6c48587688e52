"""Reduces a run of fault sequences to the plays that led to an anomaly."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from splitbrain.checkers.runs.plays import PlayRecord
from splitbrain.contracts.spec import TestSpec
from splitbrain.nemesis.sequence_options import SequenceOptions, crash_points_text
from splitbrain.results.plays import plays_of
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.result import RunResult
from splitbrain.runner.sequence_selection import SequenceSupport

_SINGLE_PLAYS = 2
"""A failure may be noticed only in the play after the one that caused it."""


def shorter_plays(
    run: RunResult, until_ns: int, catalog: Catalog
) -> Iterator[tuple[str, TestSpec]]:
    """Yield the last plays before a time alone, and then with those whose state they may need."""
    plays = plays_of(run.history) if run.spec.sequences else ()
    count = sum(play.begin_ns <= until_ns for play in plays)
    if len(plays) < 2:
        return
    for index in reversed(range(max(0, count - _SINGLE_PLAYS), count)):
        change = f"with only {plays[index].sequence}, variant {plays[index].variant}"
        yield change, _single_play(run.spec, plays, index, catalog)
    if count > 1:
        yield f"with plays 1 to {count}", _first_plays(run.spec, count, catalog)


def _single_play(
    spec: TestSpec, plays: Sequence[PlayRecord], index: int, catalog: Catalog
) -> TestSpec:
    play = plays[index]
    crash_points = SequenceOptions.of(spec).crash_points
    for earlier in plays[:index]:
        crash_points[earlier.sequence] += earlier.crash_points
    spec = with_sequences(spec, (play.sequence,), crash_points, catalog)
    options = SequenceOptions.named(sequence_rounds=1, sequence_variant=play.variant)
    return replace(spec, options={**spec.options, **options})


def _first_plays(spec: TestSpec, count: int, catalog: Catalog) -> TestSpec:
    """Repeat at least the first ``count`` plays. After the first round, only whole rounds fit."""
    names = spec.sequences[:count]
    options = SequenceOptions.named(sequence_rounds=math.ceil(count / len(names)))
    spec = with_sequences(spec, names, SequenceOptions.of(spec).crash_points, catalog)
    return replace(spec, options={**spec.options, **options})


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
