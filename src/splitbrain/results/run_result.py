"""What ``result.json`` holds in addition to the results of the checkers.

Nothing here is needed for a verdict, and none of it can change one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.history import History
from splitbrain.results.sites import Region, Site, regions_of, sites_of


class TriedFault(msgspec.Struct, frozen=True, kw_only=True):
    """A fault without which a simulated run was repeated.

    Attributes:
        fault: its name, such as `partition`.
        op: index of the event of the history that began it.
        until_ns: the moment up to which the run was repeated: when the leading anomaly had shown.
        clean: whether there was no anomaly by then. If so, the fault triggered what the run shows.
    """

    fault: str
    op: int
    until_ns: int
    clean: bool


class StoredResult(Result, frozen=True, kw_only=True):
    """The answer of all checkers on a run, and what else is told of it.

    Attributes:
        sites: of a run in several sites: each, by name.
        regions: of such a run: where replicas were, region by region.
        tried_faults: of a simulated run that is invalid: faults without which it was repeated.
        sentence: the verdict in a sentence, as it was printed.
        server: the name and version of the tested servers, such as ``MariaDB 10.11.6``.
        figures: of the main phase, by name, such as ``throughput`` (successful operations per
            second), ``p50-ms`` and ``p99-ms`` (their latency).
    """

    sites: Mapping[str, Site] = {}
    regions: tuple[Region, ...] = ()
    tried_faults: tuple[TriedFault, ...] = ()
    sentence: str = ""
    server: str = ""
    figures: Mapping[str, float] = {}


def tried_faults_of(result: Result | None) -> tuple[TriedFault, ...]:
    return result.tried_faults if isinstance(result, StoredResult) else ()


def with_tried_faults(result: Result, tried: tuple[TriedFault, ...]) -> Result:
    return with_fields(result, tried_faults=tried) if tried else result


def complete_result(
    result: Result, spec: TestSpec, history: History, events: Iterable[Mapping[str, Any]]
) -> Result:
    """``result`` as it is stored: if the run has several sites, with their figures."""
    if spec.topology:
        # Malformed events of a plug-in must not cost the verdict; the report, which computes the same
        # figures, names the mistake.
        with suppress(Exception):
            sites, regions = sites_of(spec, history), regions_of(spec, history, events)
            return with_fields(result, sites=sites, regions=regions)
    return result


def with_fields(result: Result, **fields: Any) -> StoredResult:
    """``result`` with fields that only the result of a run has."""
    return StoredResult(**{**msgspec.structs.asdict(result), **fields})
