"""Fault schedules, which come from a file, from an earlier run, or bundled with a system.

A file has one fault per line, like a run's ``faults.jsonl``:

    {"time_ns":3000000000,"f":"start-partition","parameters":{"shape":"isolate-leader"},"id":"p1"}
    {"time_ns":6000000000,"f":"stop-partition","id":"p1"}

A run's ``spec.json`` is also accepted, and provides the schedule that the run started with.

A schedule may be replayed with different nodes, or on a substrate that supports fewer faults than
the one it was recorded on. A malformed fault is reported with its line (exit 2). Well-formed but
unsupported faults are all reported together, each with a remedy (exit 4). With
``--skip-unsupported``, they and their stops are skipped instead.

    loss at line 2 on ``local``         ->  Unsupported, or skipped
    ["n1", "n9"] at line 3, five nodes  ->  MalformedFile
"""

from __future__ import annotations

import difflib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from operator import itemgetter
from pathlib import Path
from typing import Any

import msgspec

import splitbrain
from splitbrain.contracts.durations import duration_as_number
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.services import services_of
from splitbrain.contracts.spec import LeftOut, ScheduledFault, TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.test import Test
from splitbrain.env.nesting import limit_depth, reject_deep_nesting
from splitbrain.errors import (
    HarnessError,
    MalformedFile,
    RequestError,
    UnknownName,
    Unsupported,
)
from splitbrain.harness.phases import scheduled_id
from splitbrain.history.foreign_json import entries
from splitbrain.history.op import Op
from splitbrain.history.text import read_utf8
from splitbrain.nemesis.faults.partition import CLIENT, ONE_WAY_SHAPES, explicit_cut
from splitbrain.nemesis.parameters import parameter_problems
from splitbrain.nemesis.stacks.unused import unused_parameter
from splitbrain.nemesis.triggers.points import TRIGGER_PARAMETERS, names_of
from splitbrain.results.runs import is_run, read_spec
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.faults import MIN_NODES, fault_name, faults_of, roles_and_shapes
from splitbrain.runner.resolve import abilities_of
from splitbrain.runner.trigger_points import TriggerSupport


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """One fault in a schedule.

    Attributes:
        position: the fault's line in a file, or otherwise its number, starting at 1.
    """

    fault: ScheduledFault
    position: int


class Schedule(msgspec.Struct, frozen=True, kw_only=True):
    """A schedule before it is validated against a test.

    Attributes:
        name: the path of the file, or ``schedule NAME`` for a bundled schedule.
        has_lines: whether the entries' positions are line numbers.
        entries: the faults in time order.
        left_out: the faults that an earlier run of this schedule skipped.
        is_stored: whether it comes from a run's spec, whose timing must not change.
        ready_ns: the origin that follows from the run that saved the file, if there is one.
    """

    name: str
    has_lines: bool
    entries: tuple[Entry, ...]
    left_out: tuple[LeftOut, ...] = ()
    is_stored: bool = False
    ready_ns: int | None = None

    @property
    def faults(self) -> tuple[ScheduledFault, ...]:
        return tuple(entry.fault for entry in self.entries)

    @property
    def is_recorded(self) -> bool:
        """Whether the schedule is a file of an earlier run, which must keep opening."""
        return self.is_stored or self.ready_ns is not None

    def malformed(self, position: int, problem: str) -> MalformedFile:
        """Return an error that points to the entry at ``position``."""
        if self.has_lines:
            return MalformedFile(self.name, position, problem)
        return MalformedFile(self.name, None, f"fault {position}: {problem}")


_DRILLS = Path(splitbrain.__file__).with_name("drills")
_FIELDS = (*ScheduledFault.__struct_fields__, "comment", "description", "note")


def find_schedule(name: str | Sequence[Any], system: SystemUnderTest) -> Schedule:
    """Find a schedule in a file, among the bundled drill files, or among the system's schedules.

    ``name`` can also be a list of rows; see ``schedule_of_rows``.

    Raises:
        MalformedFile: a line is not a scheduled fault.
        RequestError: there is no such file or bundled schedule.
    """
    if not isinstance(name, str):
        return schedule_of_rows(name)
    path = Path(name)
    if path.is_file():
        if path.name == "spec.json":
            spec = read_spec(path)
            stored = _numbered_schedule(str(path), spec.schedule, spec.left_out)
            ready_ns = None if spec.is_simulated or spec.operations else 0
            return msgspec.structs.replace(stored, is_stored=True, ready_ns=ready_ns)
        return _read_file(path)
    if path.name == name and (_DRILLS / name).is_file():
        return _read_file(_DRILLS / name)
    try:
        return _numbered_schedule(f"schedule {name}", instruments_of(system).schedule(name))
    except KeyError as error:
        shipped_names = sorted(
            {bug.schedule for bug in instruments_of(system).bugs.values() if bug.schedule}
        )
        similar_names = difflib.get_close_matches(name, shipped_names, n=2) or shipped_names
        raise RequestError(
            f"invalid value {name!r} for --faults: there is no such file, and {system.name} "
            "has no bundled schedule with that name (bundled schedules: "
            f"{', '.join(similar_names) or 'none'}). For the names of faults, see "
            "'splitbrain list faults'",
            setting="faults",
        ) from error


def schedule_of_rows(rows: Sequence[Any]) -> Schedule:
    """Build a schedule from rows written in Python.

    Each row describes one fault. It has a start time, an end time and the fault's name, optionally
    followed by nodes and parameters. Times are in seconds, or have units. The end time is None for a
    fault that lasts until the end of the test or has no stop.

    >>> rows = [(2, "4500ms", "kill", "n1"), (3, None, "partition", {"shape": "isolate-leader"})]
    >>> [(each.time_ns // 10**8, each.f, each.id) for each in schedule_of_rows(rows).faults]
    [(20, 'start-kill', 'kill-1'), (30, 'start-partition', 'partition-2'), (45, 'stop-kill', 'kill-1')]

    A row can also be a mapping with the same fields as a line in a schedule file.

    Raises:
        RequestError: a row has neither form.
    """
    faults: list[ScheduledFault] = []
    for row_number, row in enumerate(rows, start=1):
        try:
            faults += _faults_of_row(row, row_number)
        except (TypeError, ValueError, msgspec.ValidationError) as error:
            raise RequestError(
                f"row {row_number} of the fault schedule, {row!r}, is invalid: {error}. A row "
                "has the form (start, end, fault, nodes, parameters)"
            ) from error
    return _numbered_schedule("faults", faults)


def _faults_of_row(row: Any, number: int) -> Iterator[ScheduledFault]:
    if isinstance(row, Mapping | ScheduledFault):
        if problem := _field_problem(row):
            raise ValueError(problem)
        yield msgspec.convert(row, ScheduledFault, from_attributes=True)
        return
    begin, end, name, *rest = row
    targets: list[str] = []
    parameters: Mapping[str, Any] = {}
    for extra in rest:
        if isinstance(extra, Mapping):
            parameters = extra
        else:
            targets += [extra] if isinstance(extra, str) else extra
    for verb, seconds in (("start", begin), ("stop", end)):
        if seconds is not None:
            yield ScheduledFault(
                time_ns=round(duration_as_number(seconds) * 1e9),
                f=f"{verb}-{name}",
                targets=tuple(targets),
                parameters=parameters,
                id=f"{name}-{number}",
            )


def _numbered_schedule(
    name: str, faults: Iterable[ScheduledFault], left_out: tuple[LeftOut, ...] = ()
) -> Schedule:
    entries = [
        Entry(fault=fault, position=number) for number, fault in enumerate(faults, start=1)
    ]
    return Schedule(
        name=name, has_lines=False, entries=_sort_by_time(entries), left_out=left_out
    )


def _sort_by_time(entries: Iterable[Entry]) -> tuple[Entry, ...]:
    return tuple(sorted(entries, key=lambda entry: entry.fault.time_ns))


def _values_in(path: Path) -> Iterator[tuple[int | None, Any]]:
    """Yield each JSON value of a file with its line number, if it has one."""
    try:
        with reject_deep_nesting(path):
            yield from limit_depth(entries(read_utf8(path), path), path)
    except MalformedFile as error:
        if isinstance(error.__cause__, OSError):  # the content is not at fault
            raise
        problem = f"not a scheduled fault: {error.problem}"
        raise MalformedFile(path, error.line or 1, problem) from error


def _read_file(path: Path) -> Schedule:
    faults = []
    has_lines = True
    for number, (line, value) in enumerate(_values_in(path), start=1):
        has_lines = line is not None
        faults.append(Entry(fault=_fault(value, path, line, number), position=line or number))
    if not faults:
        raise MalformedFile(path, None, "the file contains no scheduled faults")
    is_saved = path.name == "faults.jsonl" and is_run(path.parent)
    return Schedule(
        name=str(path),
        has_lines=has_lines,
        entries=_sort_by_time(faults),
        ready_ns=recorded_ready_ns(path.with_name("history.jsonl")) if is_saved else None,
    )


def recorded_ready_ns(history: Path) -> int | None:
    """Return the start of the main phase, or None if the file is not the history of a run."""
    with suppress(OSError, msgspec.DecodeError), history.open("rb") as file:
        first = msgspec.json.decode(file.readline(), type=Op)
        return first.time_ns if first.f == "phase" else None
    return None


def _fault(value: Any, path: Path, line: int | None, number: int) -> ScheduledFault:
    label = "" if line is not None else f" (fault {number})"
    try:
        fault = msgspec.convert(value, ScheduledFault, strict=False)
    except msgspec.ValidationError as error:
        problem = f"not a scheduled fault{label}: {error}"
        raise MalformedFile(path, line, problem) from error
    if field_problem := _field_problem(value):
        raise MalformedFile(path, line, f"not a scheduled fault{label}: {field_problem}")
    if not fault.f.startswith(("start-", "stop-", "heal-")) or fault.time_ns < 0:
        problem = (
            f"not a scheduled fault{label}: got f={fault.f!r} and time_ns={fault.time_ns}, but f "
            "must be start-FAULT or stop-FAULT, and time_ns must not be negative"
        )
        raise MalformedFile(path, line, problem)
    if not 0 <= (fault.ready_ns or 0) <= fault.time_ns:
        problem = (
            f"not a scheduled fault{label}: got ready_ns={fault.ready_ns}, but it must be between 0 "
            f"and time_ns, which is {fault.time_ns}"
        )
        raise MalformedFile(path, line, problem)
    return fault


def _field_problem(fields: object) -> str | None:
    """Return an error message if an entry has a field that would be ignored."""
    if not isinstance(fields, Mapping):
        return None
    for name in map(str, fields):
        if name not in _FIELDS and not name.startswith(("_", "#")):
            return str(UnknownName("field", name, ScheduledFault.__struct_fields__))
    return None


# --- validating a schedule against a test -------------------------------------------------------

_SIZES: Mapping[str, Fault] = {
    "delay_ms": Fault.DELAY,
    "jitter_ms": Fault.DELAY,
    "loss": Fault.LOSS,
    "duplicate": Fault.DUPLICATION,
    "reorder": Fault.REORDERING,
    "corrupt": Fault.CORRUPTION,
    "rate_kbps": Fault.RATE,
    "stale": Fault.STALE,
}
"""Parameters of any link fault, each with the fault kind that a positive value requires."""

_POSITIONS_MAX = 8


def fit_schedule(
    schedule: Schedule,
    test: Test,
    catalog: Catalog,
    *,
    skip: bool,
    script_ready_ns: int | None = None,
) -> tuple[tuple[ScheduledFault, ...], tuple[LeftOut, ...]]:
    """Split a schedule into the faults that the test injects and those that it skips.

    Args:
        test: the test, resolved without this schedule.
        skip: skip unsupported faults instead of raising an error.
        script_ready_ns: when the run that recorded the test's scripted operations became ready.

    Raises:
        MalformedFile: a fault, parameter, node, shape or action is unknown, or a value is invalid.
        Unsupported: some faults are not supported. The error lists all of them with their lines.
    """
    spec = test.spec
    possible_kinds, missing_reasons = abilities_of(spec, test.system, test.substrate, catalog)
    triggers = TriggerSupport(spec, test.system, test.substrate, missing_reasons)
    checker = _Checker(schedule, test, catalog, triggers)
    checker.reject_malformed()
    schedule = _at_known_times(schedule, triggers)
    kept: list[ScheduledFault] = []
    left_out: list[tuple[Entry, LeftOut]] = []
    omitted_ids: set[str] = set()
    for entry in schedule.entries:
        fault = entry.fault
        missing_ability = checker.missing_ability(fault, possible_kinds, missing_reasons)
        is_start = fault.f.startswith("start-")
        if is_start and (why := _why_cannot_wait(fault, triggers)):
            missing_ability = f"{fault_name(fault)} at a trigger point", why
        if not is_start and fault.id in omitted_ids:
            continue
        if missing_ability is None:
            kept.append(fault)
            omitted_ids.discard(fault.id)
            continue
        lacks, why = missing_ability
        left_out.append((entry, LeftOut(fault=fault, lacks=lacks, why=why)))
        if is_start and fault.id:
            omitted_ids.add(fault.id)
    if left_out and not skip:
        raise _unsupported(schedule, spec, left_out)
    if test.starts_programs:
        kept = _with_origin(kept, schedule, spec, script_ready_ns)
    return tuple(kept), schedule.left_out + tuple(omission for _, omission in left_out)


def _with_origin(
    faults: list[ScheduledFault],
    schedule: Schedule,
    spec: TestSpec,
    script_ready_ns: int | None,
) -> list[ScheduledFault]:
    """Set each fault's ``ready_ns``, and move the faults to the clock of recorded operations."""
    given = (fault.ready_ns for fault in faults if fault.ready_ns is not None)
    ready_ns, shift_ns = max(given, default=schedule.ready_ns), 0
    if script_ready_ns is not None:
        shift_ns = 0 if ready_ns is None else script_ready_ns - ready_ns
        ready_ns = script_ready_ns
    elif schedule.is_stored and (not spec.is_simulated or spec.operations):
        return faults
    elif spec.is_simulated and not (spec.operations or schedule.is_stored):
        ready_ns = ready_ns or 0  # a simulated program gets the same timing as a real one
    return [
        msgspec.structs.replace(fault, time_ns=fault.time_ns + shift_ns, ready_ns=ready_ns)
        for fault in faults
    ]


def _why_cannot_wait(fault: ScheduledFault, triggers: TriggerSupport) -> str | None:
    """Return why the test cannot wait for a fault's trigger points, or None if it can."""
    try:
        reasons = map(triggers.why_impossible, names_of(fault.parameters.get("at", ())))
        return next(filter(None, reasons), None)
    except UnknownName as error:  # recorded on another system
        return str(error)


def _at_known_times(schedule: Schedule, triggers: TriggerSupport) -> Schedule:
    """Reschedule each recorded fault that cannot wait here at the time when it actually fired.

    Faults whose trigger point was never reached had no effect, so they and their stops are dropped.
    They are kept in simulation, which repeats the miss, and if no fault was triggered at all.
    """
    entries: list[Entry] = []
    missed_ids: set[str] = set()
    keeps_misses = triggers.repeats_misses or not any(
        fault.parameters.get("struck_ns") for fault in schedule.faults
    )
    for entry in schedule.entries:
        fault = entry.fault
        if "struck_ns" not in fault.parameters:
            if fault.id not in missed_ids or fault.f.startswith("start-"):
                entries.append(entry)
            continue
        was_missed = fault.parameters["struck_ns"] is None
        if not _why_cannot_wait(fault, triggers) and (keeps_misses or not was_missed):
            entries.append(entry)
            continue
        if was_missed:
            missed_ids.add(fault.id)
            continue
        is_start = fault.f.startswith("start-")
        fault = msgspec.structs.replace(
            fault,
            time_ns=fault.parameters["struck_ns"] if is_start else fault.time_ns,
            parameters={
                k: v for k, v in fault.parameters.items() if k not in TRIGGER_PARAMETERS
            },
        )
        entries.append(msgspec.structs.replace(entry, fault=fault))
    return msgspec.structs.replace(schedule, entries=_sort_by_time(entries))


def _unsupported(
    schedule: Schedule, spec: TestSpec, left_out: list[tuple[Entry, LeftOut]]
) -> Unsupported:
    """Return an error that lists the unsupported faults with their lines and remedies."""
    reasons: dict[str, dict[str, list[int]]] = {}
    for entry, omission in left_out:
        kinds = reasons.setdefault(omission.why, {})
        kinds.setdefault(omission.lacks, []).append(entry.position)
    parts = []
    for why, kinds in reasons.items():
        named = [
            f"{name} ({_position_text(schedule, positions)})"
            for name, positions in kinds.items()
        ]
        parts.append(f"{', '.join(named)}: {why}")
    return Unsupported(
        f"scheduled faults in {schedule.name} are not supported on {spec.substrate}: "
        f"{'; '.join(parts)}. To skip them, add --skip-unsupported",
        setting="faults",
    )


def _position_text(schedule: Schedule, positions: list[int]) -> str:
    noun = "line" if schedule.has_lines else "fault"
    shown = ", ".join(str(position) for position in sorted(positions)[:_POSITIONS_MAX])
    hidden_count = len(positions) - _POSITIONS_MAX
    more = f" and {hidden_count} more" if hidden_count > 0 else ""
    return f"{noun}{'' if len(positions) == 1 else 's'} {shown}{more}"


class _Checker:
    """Validates the entries of a schedule against one test.

    For a plugin's fault, only the declared requirements are checked, because the plugin defines
    what its targets and parameters mean.
    """

    def __init__(
        self, schedule: Schedule, test: Test, catalog: Catalog, triggers: TriggerSupport
    ) -> None:
        self._triggers = triggers
        self._schedule, self._nodes, self._system = schedule, test.spec.nodes, test.system
        spec = msgspec.structs.replace(test.spec, schedule=schedule.faults)
        self._faults = faults_of(spec, test.system, catalog.families)
        self._services = () if schedule.is_recorded else services_of(test.system, spec)
        self._plugin_faults = {
            name for each in catalog.families.values() for name in each.faults
        }

    def reject_malformed(self) -> None:
        """Raise an error for the first malformed entry, and list the positions of any others."""
        problems = [
            (entry.position, problem)
            for entry in self._schedule.entries
            if entry.fault.f != "heal-all"
            for problem in self._problems(entry.fault)
        ]
        problems += _unmatched_stops(self._schedule)
        if not problems:
            return
        position, problem = min(problems, key=itemgetter(0))
        if other_positions := sorted({other for other, _ in problems} - {position}):
            problem += f" (more errors at {_position_text(self._schedule, other_positions)})"
        raise self._schedule.malformed(position, problem)

    def _problems(self, fault: ScheduledFault) -> Iterator[str]:
        name, parameters, nodes = fault_name(fault), fault.parameters, self._nodes
        injector = self._faults.injectors.get(name)
        if injector is None or fault.f.startswith("heal-"):
            starts = [f"start-{known}" for known in self._faults.injectors]
            yield str(UnknownName("scheduled fault", fault.f, starts))
            return
        if "at" in parameters:
            yield from self._triggers.problems(parameters)
        if fault.f.startswith("stop-") and injector.one_shot:
            yield f"invalid fault {fault.f}: {name} is instantaneous, so it cannot be stopped"
        if name not in self._plugin_faults:
            targets = [target for target in fault.targets if target not in nodes]
            roles, _ = roles_and_shapes(self._faults.system, targets)
            for target in targets:
                if target not in roles:
                    yield str(UnknownName("node", target, [*nodes, *roles]))
            if not self._schedule.is_recorded:
                for problem in parameter_problems([injector], parameters):
                    yield f"{name}: {problem}"
            yield from self._value_problems(name, parameters)
            if unused := unused_parameter(fault, self._services):
                yield unused
        if fault.f.startswith("start-"):
            given = (each for each in injector.parameter_ranges if each in parameters)
            numbers = dict.fromkeys((*injector.required_parameters, *given))
            yield from _number_problems(name, parameters, numbers)
            yield from _range_problems(name, parameters, injector.parameter_ranges)

    def _value_problems(self, name: str, parameters: Mapping[str, Any]) -> Iterator[str]:
        if name == "partition":
            yield from self._partition_problems(parameters)
            return
        yield from _link_problems(parameters, self._nodes)
        given_sizes = [size for size in (*_SIZES, "where") if size in parameters]
        yield from _number_problems(name, parameters, given_sizes)
        if name == "admin":
            action, to = str(parameters.get("action", "status")), parameters.get("to")
            if action not in instruments_of(self._system).admin_actions:
                yield str(
                    UnknownName(
                        "admin action", action, instruments_of(self._system).admin_actions
                    )
                )
            if to is not None and to not in self._nodes:
                yield str(UnknownName("node", str(to), self._nodes))

    def _partition_problems(self, parameters: Mapping[str, Any]) -> Iterator[str]:
        try:
            cut = explicit_cut(parameters, self._nodes)
        except HarnessError as error:
            yield str(error)
            return
        if cut is None and (shape := parameters.get("shape")) is not None:
            _, shapes = roles_and_shapes(self._faults.system, [str(shape)])
            if shape not in shapes:
                yield str(UnknownName("partition shape", str(shape), shapes))

    def missing_ability(
        self,
        fault: ScheduledFault,
        possible_kinds: frozenset[Fault],
        reasons: Mapping[Fault, str],
    ) -> tuple[str, str] | None:
        """Return the capability that a fault needs but the test is missing, and the remedy, or None."""
        name, nodes = fault_name(fault), self._nodes
        kinds = set() if fault.f == "heal-all" else set(self._faults.injectors[name].kinds)
        names: list[str] = []
        if name not in self._plugin_faults:
            kinds |= _kinds_of_parameters(fault, nodes)
            names += fault.targets
        if name == "client-delay" and Fault.CLIENT_LINKS in possible_kinds:
            kinds.discard(Fault.DELAY)  # the links between nodes need not support it
        if name == "partition" and "cut" not in fault.parameters:
            names.append(str(fault.parameters.get("shape", "")))
        if kind := min(kinds - possible_kinds, default=None):
            return kind.value, reasons[kind]
        for target in names:
            if target not in nodes and len(nodes) < MIN_NODES.get(target, 1):
                why = (
                    f"at least {MIN_NODES[target]} nodes are required, but this test has "
                    f"{len(nodes)}"
                )
                return f"{name} {target}", why
        return None


def _unmatched_stops(schedule: Schedule) -> Iterator[tuple[int, str]]:
    """Yield the stops that would end no fault. The schedule of a saved run may have them."""
    if schedule.is_recorded:
        return
    started: dict[str, list[str]] = {}
    for entry in schedule.entries:
        fault, name = entry.fault, fault_name(entry.fault)
        ids = started.setdefault(name, [])
        if fault.f.startswith("start-"):
            ids.append(scheduled_id(fault))
        elif fault.f.startswith("stop-") and fault.id not in ids:
            problem = (
                f"no earlier start-{name} has the id {fault.id!r} of this {fault.f}"
                if fault.id
                else f"this {fault.f} has no id"
            )
            yield entry.position, f"{problem}. Give each start and its stop the same id"


def _kinds_of_parameters(fault: ScheduledFault, nodes: tuple[str, ...]) -> set[Fault]:
    """Return the additional fault kinds that the parameters of a bundled fault require."""
    parameters, kinds = fault.parameters, set[Fault]()
    if fault_name(fault) == "partition":
        cut = explicit_cut(parameters, nodes)
        links = cut or ()
        one_way = (
            cut is None and not fault.targets and parameters.get("shape") in ONE_WAY_SHAPES
        )
        if one_way or any((j, i) not in links for i, j in links):
            kinds.add(Fault.ONE_WAY)
    else:
        links = tuple((i, j) for i, j in parameters.get("links") or ())
        kinds.update(kind for name, kind in _SIZES.items() if parameters.get(name, 0) > 0)
        if parameters.get("clients"):
            kinds.add(Fault.CLIENT_LINKS)
    if any(CLIENT in link for link in links):
        kinds.add(Fault.CLIENT_LINKS)
    return kinds


def _link_problems(parameters: Mapping[str, Any], nodes: tuple[str, ...]) -> Iterator[str]:
    given = parameters.get("links")
    if given is None:
        return
    try:
        links = msgspec.convert(given, tuple[tuple[str, str], ...])
    except msgspec.ValidationError:
        yield (
            f'invalid value {given!r} for links: expected pairs of nodes, such as [["n1", '
            '"n2"]]'
        )
        return
    link_ends = (*nodes, CLIENT)
    for end in dict.fromkeys(end for link in links for end in link):
        if end not in link_ends:
            yield str(UnknownName("node in links", end, link_ends))


def _range_problems(
    fault: str, parameters: Mapping[str, Any], ranges: Mapping[str, tuple[float, float]]
) -> Iterator[str]:
    for name, (least, most) in ranges.items():
        value = parameters.get(name)
        if isinstance(value, int | float) and not least <= value <= most:
            expected = f"a number from {least:g} to {most:g}"
            yield f"{fault}: parameter {name} is {value!r}; expected {expected}"


def _number_problems(
    fault: str, parameters: Mapping[str, Any], names: Collection[str]
) -> Iterator[str]:
    for name in names:
        value = parameters.get(name)
        if isinstance(value, bool) or not isinstance(value, int | float):
            problem = f"is {value!r}" if name in parameters else "is missing"
            yield f"{fault}: parameter {name} {problem}; expected a number"
