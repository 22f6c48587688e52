"""``splitbrain up --spec --dry-run``: the steps that a cluster would take; nothing is started."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import msgspec

from splitbrain.contracts.settings import size_words
from splitbrain.systems.minitikv.reconcile.growth import simulate
from splitbrain.systems.minitikv.reconcile.loop import rehearse
from splitbrain.systems.minitikv.reconcile.plan import Step
from splitbrain.systems.minitikv.reconcile.spec import read_spec, spares, store_names
from splitbrain.systems.minitikv.reconcile.state import StoreState
from splitbrain.systems.minitikv.up.declared import read_record, read_state


def planned_steps(path: Path, directory: Path | None) -> list[Step]:
    """The steps that ``up`` would take now, from the last observed state of the cluster there.

    Raises:
        RequestError: the file is malformed, or not for the cluster in the directory.
    """
    spec = read_spec(path)
    record = None if directory is None else read_record(directory)
    state = read_state(directory)
    if record is not None:
        record.check(path, spec)
        observed = {store.name: store for store in state.stores}
        stores = tuple(observed.get(name, StoreState(name=name)) for name in record.stores)
        state = msgspec.structs.replace(state, stores=stores)
    last_number = record.last if record is not None else 0
    spare_stores = spares(spec, store_names(spec, last_number)[last_number:])
    return rehearse(spec, msgspec.structs.replace(state, spares=spare_stores))


def week_of_growth(path: Path, growth: float, seed: int) -> Iterator[str]:
    """The steps of a simulated week in which data grow evenly by that factor, and the final state.

    The last line is about the same cluster without rules.

    Raises:
        RequestError: the file is malformed.
    """
    spec = read_spec(path)

    def factor(share: float) -> float:
        return 1 + (growth - 1) * share

    week = simulate(spec, factor, seed=seed)
    for line in week.lines:
        yield (
            f"{_day_and_time(line.time_s)}  {line.stores:6}  {size_words(line.data_bytes):>9}  "
            f"{line.disk:12.0%}  {line.text}"
        )
    if week.full_s is not None:
        yield f"a disk is full at {_day_and_time(week.full_s)}: raise max_stores, or give larger disks"
    yield f"after a week: {week.stores} stores, the fullest disk {week.disk:.0%} full"
    fixed_spec = msgspec.structs.replace(spec, max_stores=0, rules=())
    full_s = simulate(fixed_spec, factor, seed=seed, until_full=True).full_s
    outcome = f"would be full at {_day_and_time(full_s)}" if full_s else "would be enough, too"
    yield f"without rules, {spec.stores} stores {outcome}"


def _day_and_time(time_s: float) -> str:
    """Day and time of day.

    >>> _day_and_time(90_000)
    'd2 01:00'
    """
    day, rest_s = divmod(round(time_s), 86_400)
    return f"d{day + 1} {rest_s // 3600:02}:{rest_s % 3600 // 60:02}"
