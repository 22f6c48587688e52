"""Finds the series of a workload, drill or experiment in a results directory."""

from __future__ import annotations

from pathlib import Path

from splitbrain.errors import RequestError
from splitbrain.results.store_index import StoreIndex
from splitbrain.results.trends.series import Series, series_of

_KINDS = ("run", "drill", "experiment")
_NAMES_MAX = 20


def find_series(store: Path, name: str, *, system: str = "") -> list[Series]:
    """Return the series of a workload, drill or experiment, most recently run first.

    Raises:
        RequestError: the results directory has no runs of that name.
    """
    if not store.is_dir():
        raise RequestError(
            f"{store}: no such directory. Specify the results directory with --results-dir DIR"
        )
    index = StoreIndex(store)
    index.refresh()
    entries = [
        entry for kind in _KINDS for entry in index.series(kind=kind, name=name, system=system)
    ]
    series = series_of(entries)
    if series:
        return series
    if entries:
        raise RequestError(f"{store}: no run of {name!r} has finished yet")
    latest = index.search(size=1000).entries
    names = list(dict.fromkeys(entry.name for entry in latest if entry.kind in _KINDS))
    choices = ", ".join(filter(None, names[:_NAMES_MAX])) or "nothing"
    on_system = f" on {system}" if system else ""
    raise RequestError(f"{store} has no runs of {name!r}{on_system}. It contains: {choices}")
