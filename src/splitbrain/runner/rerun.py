"""Applies another build to the spec of a stored run: new options, plugins or a changed system file."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.results.runs import read_spec
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.specify import file_options_of, options_of, with_numeric_durations


def stored_plugins(directory: Path) -> tuple[str, ...]:
    """Return the files that a run has loaded.

    A relative path that does not exist in the working directory is looked up in the directories
    above the run, one of which is usually where it was started.
    """

    def located(path: str) -> str:
        candidates = (path, *(str(parent / path) for parent in directory.resolve().parents))
        return next(filter(os.path.isfile, candidates), path)

    return tuple(map(located, read_spec(directory / "spec.json").load))


def rerun_spec(
    spec: TestSpec, catalog: Catalog, assignments: Sequence[str] = ()
) -> tuple[TestSpec, list[str]]:
    """Return a stored spec with the catalog's plugins and new options, and notes for the user.

    The options that came from a system file get the values that the file has now. Those that the
    user has set in place of the file's are kept.

    Raises:
        RequestError: an assignment is malformed.
    """
    given = with_numeric_durations(catalog.stored_options(options_of(assignments)), catalog)
    current = file_options_of(spec, catalog)
    earlier = spec.file_options
    if not earlier and tuple(spec.load) != tuple(catalog.loaded):
        # An earlier release did not record the origin of options, so another file replaces all.
        earlier = {name: spec.options[name] for name in current if name in spec.options}
    own = {name: value for name, value in spec.options.items() if earlier.get(name) != value}
    options = {**current, **own, **given}
    if options == spec.options:
        options = dict(spec.options)  # keep their order
    notes = [
        _file_note(name, spec.options.get(name), options.get(name))
        for name in sorted({*earlier, *current} - given.keys())
        if options.get(name) != spec.options.get(name)
    ]
    notes += [
        f"the run's option {name}={own[name]} overrides the system file's "
        f"{value}; change it with --option"
        for name, value in current.items()
        if name not in given and own.get(name, value) != value != earlier.get(name)
    ]
    spec = replace(spec, options=options, load=tuple(catalog.loaded))
    return replace(spec, file_options=current) if current or earlier else spec, notes


def _file_note(name: str, before: Scalar | None, now: Scalar | None) -> str:
    if now is None:
        return f"the system file no longer sets {name}={before}"
    return f"the system file now sets {name}={now}"


def with_later_seed(spec: TestSpec, offset: int) -> TestSpec:
    """Return a simulation with another seed, whose verdict can be valid."""
    options = dict(spec.options)
    if not RunOptions.of(spec).recovery_seconds:
        # Shrinking has removed the final phase, without which no run is valid.
        for name in RunOptions.named(recovery_seconds=0):
            del options[name]
    return replace(spec, seed=spec.seed + offset, options=options)
