"""Pure functions that derive smaller specs from larger ones, for ``shrink``.

In simulation, the fate of a message depends only on the seed, its link and its sequence number.
When part of a test is removed, the rest therefore behaves much as before.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.checkers.bands import fault_bands, phase_marks
from splitbrain.contracts.option import split_list
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, ScheduledFault, ScriptedOperation, TestSpec
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS
from splitbrain.runner.script import with_recorded_operations

_TIDY_NS = 10_000_000
_PLAIN_STEPS = ("r", "w", "append")
_PLAIN_FUNCTIONS = frozenset(
    {"read", "write", "add", "append", "delete", "acquire", "release", "enqueue", "dequeue"}
)

Fault = tuple[ScheduledFault, ...]
"""A start and its stop, or either one alone."""


def requested_faults(history: History) -> tuple[ScheduledFault, ...]:
    """Return the faults of the main phase as they were requested, with roles as targets.

    The schedule that a run records has nodes as targets instead. Finding the leader takes time, so
    a fault on a named node takes effect earlier than the same fault on ``leader``.
    """
    end_ns = phase_marks(history).get("heal")
    events: dict[tuple[str, str], ScheduledFault] = {}
    for op in history:
        if op.process != NEMESIS or not op.f.startswith(("start-", "stop-")):
            continue
        if end_ns is not None and op.time_ns >= end_ns:
            break
        value = op.value if isinstance(op.value, Mapping) else {}
        name = str(value.get("id", ""))
        events.setdefault(
            (op.f, name),
            ScheduledFault(
                time_ns=op.time_ns,
                f=op.f,
                targets=tuple(value.get("targets") or ()),
                parameters=value.get("parameters") or {},
                id=name,
            ),
        )
    return tuple(events.values())


def scripted_spec(spec: TestSpec, history: History) -> TestSpec:
    """Return a spec that repeats a run's faults and operations at their recorded times."""
    return replace(with_recorded_operations(spec, history), schedule=requested_faults(history))


def repeated_spec(spec: TestSpec, history: History) -> TestSpec:
    """Return a scripted spec for real nodes, in which faults last until their recorded healing.

    During a failover, the main phase may have waited a long time for its last responses. They may
    arrive sooner in a rerun, so the recorded length of the main phase is preserved.
    """
    scripted = scripted_spec(spec, history)
    marks = phase_marks(history)
    if "heal" not in marks:
        return scripted
    stops = {
        (op.f, op.value["id"]): ScheduledFault(time_ns=op.time_ns, f=op.f, id=op.value["id"])
        for op in reversed(history)
        if op.process == NEMESIS
        and op.f.startswith("stop-")
        and op.time_ns >= marks["heal"]
        and isinstance(op.value, Mapping)
        and op.value.get("id")
    }
    schedule = (*scripted.schedule, *reversed(stops.values()))
    last_ns = max((fault.time_ns for fault in schedule), default=0)
    return replace(
        scripted,
        schedule=schedule,
        time_limit_s=max(spec.time_limit_s, round((last_ns - marks["main"]) / 1e9 + 1, 1)),
    )


def at_recorded_events(spec: TestSpec, history: History) -> TestSpec:
    """Make each triggered fault wait for the event that triggered it, and drop those that missed.

    For example, a fault that waited for any disk call now waits for one call on one node.
    """
    bands = fault_bands(history)
    recorded = {band.id: band.value.get("parameters") or {} for band in bands}
    events = {
        id_: {name: values[name] for name in ("at", "node", "any_node") if name in values}
        for id_, values in recorded.items()
        if "event" in values and "struck_ns" in values
    }
    missed_ids = {band.id for band in bands if band.missed and events}
    schedule = tuple(
        replace(
            fault,
            parameters={n: v for n, v in fault.parameters.items() if n != "except"}
            | events[fault.id],
        )
        if fault.id in events and fault.f.startswith("start-")
        else fault
        for fault in spec.schedule
        if fault.id not in missed_ids
    )
    return replace(spec, schedule=schedule)


def faults_of(schedule: Iterable[ScheduledFault]) -> tuple[Fault, ...]:
    """Pair each start in a schedule with its stop."""
    faults: list[list[ScheduledFault]] = []
    open_faults: dict[tuple[str, str], list[ScheduledFault]] = {}
    for event in schedule:
        verb, _, name = event.f.partition("-")
        start = open_faults.pop((name, event.id), None) if verb == "stop" else None
        if start is not None:
            start.append(event)
            continue
        faults.append([event])
        if verb == "start":
            open_faults[name, event.id] = faults[-1]
    return tuple(map(tuple, faults))


def only_until(spec: TestSpec, time_ns: int) -> TestSpec:
    """Remove the faults and operations after ``time_ns``."""
    return replace(
        spec,
        schedule=tuple(fault for fault in spec.schedule if fault.time_ns <= time_ns),
        operations=tuple(
            operation for operation in spec.operations if operation.time_ns <= time_ns
        ),
    )


def only_around(spec: TestSpec, begin_ns: int, end_ns: int) -> TestSpec:
    """Keep only the faults that are active between two times.

    Operations are kept from the start of the first such fault until ``end_ns``.
    """
    faults = [
        fault
        for fault in faults_of(only_until(spec, end_ns).schedule)
        if fault[-1].f.startswith("start-") or fault[-1].time_ns >= begin_ns
    ]
    first_ns = min([begin_ns, *(fault[0].time_ns for fault in faults)])
    operations = [
        operation for operation in spec.operations if first_ns <= operation.time_ns <= end_ns
    ]
    return replace(with_faults(spec, faults), operations=tuple(operations))


def tidy_spec(spec: TestSpec) -> TestSpec:
    """Make a spec readable: start it at 0 s, and use small numbers.

    If the nodes are not ready at 0 s, the whole script is delayed.
    """
    first_ns = min(step_times(spec), default=0)
    spec = without_indexes(spec)
    spec = map_times(spec, lambda time_ns: round((time_ns - first_ns) / _TIDY_NS) * _TIDY_NS)
    return renumber_workers(with_small_numbers(spec), bound=True)


def without_indexes(spec: TestSpec) -> TestSpec:
    """Remove the original history indexes from the operations."""
    operations = tuple(replace(operation, index=-1) for operation in spec.operations)
    return replace(spec, operations=operations)


def with_faults(spec: TestSpec, faults: Iterable[Fault]) -> TestSpec:
    """Replace the schedule with the given faults."""
    schedule = sorted((event for fault in faults for event in fault), key=lambda e: e.time_ns)
    return replace(spec, schedule=tuple(schedule))


def with_plain_faults(spec: TestSpec) -> TestSpec:
    """Number the faults consecutively, and remove the parameters that are not needed."""
    schedule = []
    for number, fault in enumerate(faults_of(spec.schedule), start=1):
        start = fault[0]
        name = start.f.partition("-")[2]
        parameters = dict(start.parameters)
        if parameters.get("cut"):
            parameters = {"cut": parameters["cut"]}
        parameters.pop("leader", None)
        schedule += [
            replace(event, id=f"{name}-{number}", targets=start.targets, parameters=parameters)
            for event in fault
        ]
    return with_faults(spec, [tuple(schedule)])


def with_cut(spec: TestSpec, fault_index: int, cut: Sequence[Sequence[str]]) -> TestSpec:
    """Replace the links that the fault at ``fault_index`` cuts."""
    faults = list(faults_of(spec.schedule))
    faults[fault_index] = tuple(
        replace(event, parameters={**event.parameters, "cut": list(cut)})
        for event in faults[fault_index]
    )
    return with_faults(spec, faults)


def with_options(spec: TestSpec, names: Iterable[str]) -> TestSpec:
    """Keep only the named options, so that all others take their defaults."""
    kept_names = set(names)
    options = {name: value for name, value in spec.options.items() if name in kept_names}
    return replace(spec, options=options)


def without_options(spec: TestSpec, names: Iterable[str]) -> TestSpec:
    return with_options(spec, spec.options.keys() - set(names))


def has_final_phase(spec: TestSpec) -> bool:
    """Whether clients get time to succeed after the last fault. A shrunk simulation may give none."""
    return not spec.is_simulated or bool(RunOptions.of(spec).recovery_seconds)


def step_times(spec: TestSpec) -> tuple[int, ...]:
    """Return the distinct times of faults and operations, in order."""
    steps: list[ScheduledFault | ScriptedOperation] = [*spec.schedule, *spec.operations]
    return tuple(sorted({step.time_ns for step in steps}))


def with_rounded_times(spec: TestSpec, unit_ns: int) -> TestSpec:
    """Round all times to a multiple of ``unit_ns``."""
    return map_times(spec, lambda time_ns: round(time_ns / unit_ns) * unit_ns)


def map_times(spec: TestSpec, new_time: Callable[[int], int]) -> TestSpec:
    """Apply a function to the time of every fault and operation."""
    schedule = tuple(replace(fault, time_ns=new_time(fault.time_ns)) for fault in spec.schedule)
    operations = tuple(
        replace(operation, time_ns=new_time(operation.time_ns)) for operation in spec.operations
    )
    return replace(spec, schedule=schedule, operations=operations)


def with_short_waits(
    spec: TestSpec, gaps: Sequence[int], gap_ns: int, begin_ns: int
) -> TestSpec:
    """Shorten some of the waits between steps.

    Args:
        spec: a spec with a schedule or scripted operations.
        gaps: indexes into ``step_times``. The wait before each of these steps is shortened.
        gap_ns: the maximum length of a shortened wait.
        begin_ns: the start of the main phase, from which the first wait is measured.
    """
    times = {}
    old_ns, new_ns = begin_ns, begin_ns
    short_gaps = set(gaps)
    for number, time_ns in enumerate(step_times(spec)):
        gap = max(0, time_ns - old_ns)
        new_ns += min(gap, gap_ns) if number in short_gaps else gap
        times[time_ns], old_ns = new_ns, time_ns
    return map_times(spec, times.__getitem__)


def without_node(spec: TestSpec, node: str) -> TestSpec:
    """Remove a node, and renumber the later nodes along with their clients and faults.

    The operations of the removed node's clients move to clients of the next node.
    """
    removed_index = spec.nodes.index(node)
    remaining_nodes = spec.nodes[: len(spec.nodes) - 1]
    new_names = {
        old: remaining_nodes[number - (number > removed_index)]
        for number, old in enumerate(spec.nodes)
        if number != removed_index
    }
    schedule = []
    for fault in spec.schedule:
        targets = tuple(new_names.get(t, t) for t in fault.targets if t != node)
        if fault.targets and not targets:
            continue
        parameters = _rename_nodes(fault.parameters, node, new_names)
        if fault.parameters.get("cut") and not parameters["cut"]:
            continue
        schedule.append(replace(fault, targets=targets, parameters=parameters))
    worker_numbers = _WorkerNumbers(len(remaining_nodes))
    operations = []
    for operation in spec.operations:
        number = operation.worker % len(spec.nodes)
        node_index = (number - (number > removed_index)) % len(remaining_nodes)
        worker = worker_numbers.of(operation.worker, node_index)
        operations.append(replace(operation, worker=worker))
    return replace(
        spec,
        nodes=remaining_nodes,
        options=_rename_in_options(spec.options, new_names, node),
        schedule=tuple(schedule),
        operations=tuple(operations),
        concurrency=max(worker_numbers.count, 1) if operations else spec.concurrency,
    )


def _rename_in_options(
    options: Mapping[str, Scalar], new_names: Mapping[str, str], removed_node: str
) -> dict[str, Scalar]:
    """Remove one node from options such as slow-disks=n1=5,n3=9, and rename the others.

    >>> options = {"slow-disks": "n1=5,n3=9", "slow-appliers": "n2=7"}
    >>> _rename_in_options(options, {"n1": "n1", "n3": "n2"}, "n2")
    {'slow-disks': 'n1=5,n2=9'}
    """
    new_options = {}
    for option, value in options.items():
        entries = [entry.split("=") for entry in split_list(value)]
        if not any(
            len(entry) == 2 and entry[0] in (removed_node, *new_names) for entry in entries
        ):
            new_options[option] = value
            continue
        entries = [
            [new_names.get(entry[0], entry[0]), *entry[1:]]
            for entry in entries
            if entry[0] != removed_node
        ]
        if entries:
            new_options[option] = ",".join(map("=".join, entries))
    return new_options


class _WorkerNumbers:
    """Assigns new worker numbers so that each worker stays bound to its node."""

    def __init__(self, nodes: int) -> None:
        self._nodes = nodes
        self._numbers: dict[int, int] = {}

    def of(self, worker: int, first_number: int) -> int:
        if worker not in self._numbers:
            used_numbers = set(self._numbers.values())
            self._numbers[worker] = next(
                n for n in range(first_number, 1 << 30, self._nodes) if n not in used_numbers
            )
        return self._numbers[worker]

    @property
    def count(self) -> int:
        """The concurrency that the assigned numbers require."""
        return 1 + max(self._numbers.values(), default=-1)


def _rename_nodes(value: Any, removed_node: str, new_names: Mapping[str, str]) -> Any:
    """Remove one node from a fault's parameters, and rename the others.

    >>> parameters = {"cut": [["n1", "n2"], ["n2", "n3"]], "leader": "n2"}
    >>> _rename_nodes(parameters, "n1", {"n2": "n1", "n3": "n2"})
    {'cut': [['n1', 'n2']], 'leader': 'n1'}
    """
    if isinstance(value, Mapping):
        return {
            new_names.get(key, key): _rename_nodes(item, removed_node, new_names)
            for key, item in value.items()
            if removed_node not in (key, item)
        }
    if isinstance(value, list | tuple):
        remaining_items = [
            item
            for item in value
            if item != removed_node and not (_is_link(item) and removed_node in item)
        ]
        return [_rename_nodes(item, removed_node, new_names) for item in remaining_items]
    return new_names.get(value, value) if isinstance(value, str) else value


def _is_link(value: Any) -> bool:
    return isinstance(value, list | tuple) and len(value) == 2


def renumber_workers(spec: TestSpec, *, bound: bool) -> TestSpec:
    """Renumber the workers with as few gaps as possible.

    If ``bound`` is true, each worker stays bound to its node. Otherwise there are no gaps.
    """
    nodes = len(spec.nodes) if bound else 1
    worker_numbers = _WorkerNumbers(nodes)
    operations = tuple(
        replace(operation, worker=worker_numbers.of(operation.worker, operation.worker % nodes))
        for operation in spec.operations
    )
    return replace(spec, operations=operations, concurrency=worker_numbers.count)


def with_small_numbers(spec: TestSpec) -> TestSpec:
    """Renumber keys from 0 and written values from 1, in order of first use.

    The final phase reads every key up to the highest, so small keys keep it short. A script is
    unchanged if any of its numbers may have another meaning, such as a range of keys.
    """
    if not all(map(_has_plain_numbers, spec.operations)):
        return spec
    keys, values = _Renumbering(0), _Renumbering(1)

    def renumber(operation: ScriptedOperation) -> Any:
        if operation.f != "txn":
            return values.of(operation.value)
        return [[kind, keys.of(key), values.of(value)] for kind, key, value in operation.value]

    operations = tuple(
        replace(operation, key=keys.of(operation.key), value=renumber(operation))
        for operation in spec.operations
    )
    return replace(spec, operations=operations)


def _has_plain_numbers(operation: ScriptedOperation) -> bool:
    """Whether the numbers of an operation only identify its keys and values."""
    if operation.f == "txn" and isinstance(operation.value, list | tuple):
        return all(
            isinstance(step, list | tuple) and len(step) == 3 and step[0] in _PLAIN_STEPS
            for step in operation.value
        )
    return operation.f in _PLAIN_FUNCTIONS and isinstance(operation.value, int | str | None)


class _Renumbering:
    """Maps integers to consecutive integers in order of first use. Other values are unchanged."""

    def __init__(self, first: int) -> None:
        self._first = first
        self._new: dict[int, int] = {}

    def of(self, value: Any) -> Any:
        if type(value) is not int:
            return value
        return self._new.setdefault(value, self._first + len(self._new))


def keys_of(operation: ScriptedOperation) -> frozenset[str]:
    """Return the keys of an operation, including those inside a transaction.

    >>> sorted(keys_of(ScriptedOperation(time_ns=0, f="txn", value=[["r", 3, None], ["w", 4, 1]])))
    ['3', '4']
    """
    keys = set() if operation.key is None else {str(operation.key)}
    if isinstance(operation.value, list | tuple):
        for step in operation.value:
            if isinstance(step, list | tuple) and len(step) == 3 and isinstance(step[0], str):
                step_keys = step[1] if isinstance(step[1], list | tuple) else [step[1]]
                keys |= set(map(str, step_keys))
    return frozenset(keys)
