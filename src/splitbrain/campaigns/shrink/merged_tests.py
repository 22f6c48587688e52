"""Extends a finding's pytest file with the tests of the findings that were merged into it."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from splitbrain.campaigns.shrink.pytest_file import file_name, python_test
from splitbrain.errors import HostError
from splitbrain.history.text import read_text
from splitbrain.masking import mask
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.decision import merged_passes
from splitbrain.results.hunts import Finding
from splitbrain.runner.catalog import Catalog, make_system

_HEADER: Final = "\n\n# This finding was merged into the first one, but may be another bug.\n"


def add_merged_tests(
    path: Path, merged: Sequence[Finding], catalog_of: Callable[[tuple[str, ...]], Catalog]
) -> None:
    """Append one test for each finding, in place of any that were appended before.

    Raises:
        SplitbrainError: the file cannot be read or written, or a plugin cannot be loaded.
    """
    tests = [_first_test(path)]
    for finding in merged:
        name = file_name(finding.key).removesuffix(".py")
        text = _test_of(finding, catalog_of)
        tests.append(re.sub(r"^def \w+", f"def {name}", text, count=1, flags=re.MULTILINE))
    try:
        path.write_text(mask(_HEADER.join(tests), restorable=True), encoding="utf-8")
    except OSError as error:
        raise HostError(f"cannot write {path}: {error.strerror}") from error


def _first_test(path: Path) -> str:
    return read_text(path).partition(_HEADER)[0]


def _test_of(finding: Finding, catalog_of: Callable[[tuple[str, ...]], Catalog]) -> str:
    if Path(finding.test).is_file():
        return _first_test(Path(finding.test))
    spec, catalog = finding.spec, catalog_of(finding.spec.load)
    # In a simulation, a hunt's own repetitions have the same seed, so they give no rate.
    rate = Counts() if spec.is_simulated or finding.small else finding.rate
    return python_test(
        spec,
        make_system(spec, catalog),
        finding.kind,
        finding.sentence,
        rate=rate,
        is_invalid=bool(finding.kinds),
        identity=finding.pattern,
        passes=merged_passes(rate, is_simulated=spec.is_simulated),
    )
