"""Describes fault intervals ("bands"): the affected nodes, the times and the observed effect.

``checkers.bands`` derives the intervals from the nemesis operations in the history. If a history
has no nemesis operations, they come from the recorded schedule (``faults.jsonl``).
"""

from __future__ import annotations

import contextlib
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, cast

import msgspec

from splitbrain.checkers.bands import (
    NO_TRIGGER,
    Band,
    attempted_bands,
    observations,
    removes_pod,
    value_of,
)
from splitbrain.checkers.first_write import CRASHES, POD_CRASHES
from splitbrain.contracts.fault_wording import WORDING, FaultWording
from splitbrain.contracts.spec import LeftOut, ScheduledFault, TestSpec
from splitbrain.history.history import History, Mispaired
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.fault_text import fault_sentence, plain_wording, wording_by_name
from splitbrain.results.stored_result import TriedFault
from splitbrain.results.text import and_list, key_text, plural

_FAILED_NODE: Final = re.compile(r"NodeFailed: node (\S+): ")


def failed_node(error: str | None) -> str | None:
    """Return the node that did not become ready after a fault restarted it, if that is the error.

    Histories have this fact only as text, so the form of ``NodeFailed`` is frozen.
    """
    match = _FAILED_NODE.match(error or "")
    return match[1] if match else None


class Application(msgspec.Struct, frozen=True, kw_only=True):
    """One injection of a fault.

    Attributes:
        fault: the fault's name, such as ``partition``.
        id: the ID with which the nemesis pairs a start with its stop; may be empty.
        start_ns: when the nemesis began to inject the fault.
        applied_ns: when the fault had been injected and probed, or None if that was not recorded.
        end_ns: when the fault had been healed, or None if it never was.
        single: whether the fault is instantaneous, such as a clock jump.
        targets: the affected nodes.
        parameters: for example, ``{"cut": [["n1", "n2"]]}``.
        proof: the proof of effect for each target, with the keys ``target``, ``effective``,
            ``masked`` and ``observed``.
        error: the error, if the nemesis could not inject the fault.
        ops: the indexes of the two events of the start operation.
        tried: the result of repeating the run without this fault, if that was done.
    """

    fault: str
    id: str = ""
    start_ns: int = 0
    applied_ns: int | None = None
    end_ns: int | None = None
    single: bool = False
    targets: tuple[str, ...] = ()
    parameters: Mapping[str, Any] = {}
    proof: tuple[Mapping[str, Any], ...] = ()
    error: str | None = None
    ops: tuple[int, ...] = ()
    tried: TriedFault | None = None

    @property
    def leaders(self) -> tuple[str, ...]:
        """The leaders when the fault began. Only the results of ``with_leaders`` have any."""
        return ()

    @property
    def leader_clause(self) -> str:
        """A clause about the leaders that can follow the fault's description, or ""."""
        return ""

    def caused(self, time_ns: int) -> bool:
        """Whether this fault caused an anomaly at ``time_ns``.

        It did if the same run without the fault had no anomaly up to that time.
        """
        tried = self.tried
        return tried is not None and tried.clean and self.start_ns <= time_ns <= tried.until_ns

    @property
    def event(self) -> str:
        """The event for which the fault waited, or "". It may quote a log."""
        event = self.parameters.get("event")
        return event if isinstance(event, str) and "struck_ns" in self.parameters else ""

    @property
    def missed(self) -> bool:
        """Whether the fault did nothing because its trigger point was never reached."""
        return any(item.get("masked") == NO_TRIGGER for item in self.proof)

    @property
    def has_struck(self) -> bool:
        """Whether the fault may have had an effect."""
        if failed_node(self.error):
            return True
        return self.effect != "no-effect" and not self.missed

    @property
    def removes_pod(self) -> bool:
        return removes_pod(self.fault, self.proof)

    @property
    def is_crash(self) -> bool:
        """Whether the fault ends the processes of its targets, which are restarted later."""
        return self.fault in CRASHES or self.removes_pod

    @property
    def wording(self) -> FaultWording:
        """How the fault is described and counted."""
        if self.fault in POD_CRASHES and not self.removes_pod:  # it may be a plugin's fault
            return plain_wording(self.fault)
        return wording_by_name(self.fault)

    def until_ns(self, horizon_ns: int) -> int:
        """Return the end time for charts, which is ``horizon_ns`` if it was never healed."""
        return self.end_ns if self.end_ns is not None else max(horizon_ns, self.start_ns)

    @property
    def effect(self) -> str:
        """``effective``, ``no-effect``, ``masked`` (by another fault) or ``unproven``.

        A failed injection, or a single probe that found no effect, outweighs all other
        observations. The ``earned`` checker uses the same rule.
        """
        if self.error is not None:
            return "no-effect"
        confirmations = [item.get("effective") for item in self.proof if not item.get("masked")]
        if self.proof and not confirmations:
            return "masked"
        if False in confirmations:
            return "no-effect"
        return "effective" if True in confirmations else "unproven"


class WordedApplication(Application, frozen=True, kw_only=True):
    """A separate class, because the fields of ``Application`` are part of ``compare --json``.

    Attributes:
        own_wording: the wording that the history has for a plugin's fault.
    """

    own_wording: FaultWording

    @property
    def wording(self) -> FaultWording:
        return self.own_wording


def _application(band: Band, history: History) -> Application:
    completion_index = history.completion(band.start)
    completion = history.at(completion_index) if completion_index is not None else None
    parameters, targets = (band.value.get(name) for name in ("parameters", "targets"))
    targets = targets if isinstance(targets, list | tuple) else [targets] if targets else []
    error = completion.error if completion is not None else None
    if node := failed_node(error):
        # The history then only has a role, such as "all".
        targets = [node]
    applied_ns = completion.time_ns if completion is not None else None
    awaits_new_pod = removes_pod(band.fault, observations(band))
    application = Application(
        fault=band.fault,
        id=band.id,
        start_ns=band.begin_ns,
        applied_ns=applied_ns,
        end_ns=band.end_ns,
        single=band.end_ns is not None and band.end_ns == applied_ns and not awaits_new_pod,
        targets=tuple(map(key_text, targets)),
        parameters=parameters if isinstance(parameters, Mapping) else {},
        proof=tuple(observations(band)),
        error=error,
        ops=(band.start,) if completion_index is None else (band.start, completion_index),
    )
    if WORDING not in band.value:
        return application
    try:
        wording = msgspec.convert(band.value[WORDING], FaultWording)
    except msgspec.ValidationError:  # a history from another tool
        return application
    return WordedApplication(**msgspec.structs.asdict(application), own_wording=wording)


def _scheduled_applications(faults: Iterable[ScheduledFault]) -> list[Application]:
    """Derive intervals from a schedule. A stop ends the active fault with the same name and ID."""
    applications: list[Application] = []
    open_faults: dict[tuple[str, str], int] = {}
    for fault in sorted(faults, key=lambda fault: fault.time_ns):
        verb, _, name = fault.f.partition("-")
        if verb == "start":
            open_faults[name, fault.id] = len(applications)
            applications.append(
                Application(
                    fault=name, id=fault.id, start_ns=fault.time_ns, targets=fault.targets,
                    parameters=fault.parameters,
                )
            )  # fmt: skip
        elif verb == "stop" and (name, fault.id) in open_faults:
            position = open_faults.pop((name, fault.id))
            applications[position] = msgspec.structs.replace(
                applications[position], end_ns=fault.time_ns
            )
    return applications


def bands_of(
    history: Sequence[Op],
    faults: Iterable[ScheduledFault] = (),
    tried_faults: Iterable[TriedFault] = (),
) -> tuple[Application, ...]:
    """Return the fault intervals by start time, from ``faults`` if the history has none."""
    bands = []
    # A history with mismatched events has no intervals, but can still be reported.
    with contextlib.suppress(Mispaired):
        is_paired = isinstance(history, History) and history.whole is history
        paired_history = cast(History, history) if is_paired else History(history)
        by_start = {fault.op: fault for fault in tried_faults}
        attempts = attempted_bands(paired_history)
        if attempts:
            faults = ()  # the schedule also lists rejected evictions
        bands = [
            msgspec.structs.replace(
                _application(band, paired_history), tried=by_start.get(band.start)
            )
            for band in attempts
            if not band.is_rejected
        ]
    bands = sorted(bands or _scheduled_applications(faults), key=lambda band: band.start_ns)
    return tuple(band for band in bands if not _is_skipped_upgrade(band))


def _is_skipped_upgrade(band: Application) -> bool:
    """Whether an upgrade did nothing, because its node was down or was already upgraded."""
    return band.parameters.get("upgraded") == [] and band.effect == "masked"


def cut_links(band: Application) -> set[tuple[str, str]] | None:
    """Return the directed links that a fault cut, or None if the fault does not cut links."""
    cut = band.parameters.get("cut")
    if not isinstance(cut, list | tuple):
        return None
    pairs = [pair for pair in cut if isinstance(pair, list | tuple) and len(pair) == 2]
    return {(str(a), str(b)) for a, b in pairs}


def _sides(pairs: set[tuple[str, str]]) -> tuple[list[str], list[str]] | None:
    """Return the two sides of a partition, if no node on one side can reach the other side.

    The smaller side comes first for a two-way partition, and the senders for a one-way partition.
    """
    senders = sorted({a for a, _ in pairs})
    receivers = sorted({b for _, b in pairs})
    if senders != receivers:
        is_complete = len(pairs) == len(senders) * len(receivers)
        return (
            (senders, receivers) if is_complete and not set(senders) & set(receivers) else None
        )
    if any((b, a) not in pairs for a, b in pairs):
        return None
    sides: dict[frozenset[str], list[str]] = {}
    for node in senders:
        sides.setdefault(frozenset(b for a, b in pairs if a == node), []).append(node)
    if len(sides) != 2:
        return None
    smaller, larger = sorted(sides.values(), key=len)
    return smaller, larger


def _describe_cut(pairs: set[tuple[str, str]], all_nodes: Sequence[str] = ()) -> str:
    """Describe which nodes could not reach each other."""
    if not pairs:
        return "no link was cut"
    sides = _sides(pairs)
    two_way = all((b, a) in pairs for a, b in pairs)
    if sides is None:
        links = [f"{a}\u2013{b}" for a, b in sorted({(min(p), max(p)) for p in pairs})]
        links = links if two_way else [f"{a}\u2192{b}" for a, b in sorted(pairs)]
        rest_text = f" and {len(links) - 6} more" if len(links) > 6 else ""
        links_text = ", ".join(links[:6]) if rest_text else and_list(links)
        return f"the links {links_text}{rest_text} were cut"

    first, second = map(and_list, sides)
    if set(all_nodes) == {*sides[0], *sides[1]}:  # name only the nodes of the smaller side
        if 1 < len(sides[1]) >= len(sides[0]):
            second = "the other nodes"
        elif len(sides[0]) > len(sides[1]):
            first = "the other nodes"
    if not two_way:
        return f"messages from {first} to {second} were dropped"
    return f"{first} {'was' if len(sides[0]) == 1 else 'were'} partitioned from {second}"


def _api_server_clause(band: Application, pairs: set[tuple[str, str]]) -> str:
    """Name the pods that also lost the API server, to follow the description of their cut."""
    pods = band.parameters.get("without_api_server")
    if not isinstance(pods, list | tuple):
        return ""
    if not pods:
        return " (all pods still reached the API server)"
    names, sides = sorted(map(str, pods)), _sides(pairs)
    lost = "all other hosts" if band.parameters.get("isolated") == pods else "the API server"
    if sides and names == sides[0] and all((b, a) in pairs for a, b in pairs):
        return f" and from {lost}"
    return f" ({and_list(names)} also lost {lost})"


def affected_nodes(band: Application) -> Sequence[str]:
    """Return the targets of a fault, or the smaller side of a partition."""
    pairs = cut_links(band)
    if not pairs:
        return band.targets
    sides = _sides(pairs)
    return min(sides, key=len) if sides else sorted({node for pair in pairs for node in pair})


def target_label(band: Application) -> str:
    """Name the nodes that a fault affected, briefly enough for a chart."""

    def names(nodes: Sequence[str]) -> str:
        return " ".join(f"{node} (leader)" if node in band.leaders else node for node in nodes)

    pairs = cut_links(band)
    if band.targets or pairs is None:
        return names(band.targets)
    sides = _sides(pairs)
    if sides is None:
        return f"{len(pairs)} links"
    if (sides[1][0], sides[0][0]) in pairs:
        return names(sides[0])
    senders, receivers = names(sides[0]), names(sides[1])
    return f"{senders} \u2192" if len(sides[0]) <= len(sides[1]) else f"\u2192 {receivers}"


def describe(band: Application, nodes: Sequence[str] = ()) -> str:
    """Describe a fault in the past tense, such as ``n2 was partitioned from n1 and n3``.

    If ``nodes`` lists all nodes of the testbed, one side of a partition is called "the other
    nodes".
    """
    cut = cut_links(band)
    if cut is not None and band.parameters["cut"]:
        return _describe_cut(cut, nodes) + _api_server_clause(band, cut)
    sentence = fault_sentence(band.wording, band.targets, band.parameters)
    return sentence or str(fault_sentence(plain_wording(band.fault), band.targets, {}))


def describe_parameters(band: Application, *, cut: bool = True) -> str:
    """Describe the parameters of a fault, such as ``delay_ms 120, jitter_ms 30``.

    ``cut=False`` omits the cut links, for callers that also print :func:`describe`.
    """
    links = cut_links(band) if cut else None
    parts = [] if links is None else [_describe_cut(links) + _api_server_clause(band, links)]
    hidden: tuple[str, ...] = (
        ("cut", "event", "struck_ns", "any_node", "polls_leader") if band.event else ("cut",)
    )
    hidden += ("survives_restart",)
    if cut_links(band):
        hidden += ("without_api_server", "isolated")
    parameters = (item for item in band.parameters.items() if item[0] not in hidden)
    return ", ".join(
        [*parts, *(f"{key_text(name)} {key_text(value)}" for name, value in parameters)]
    )


def first_success_ns(history: Iterable[Op], moments_ns: Sequence[int]) -> list[int | None]:
    """For each given time, return when the first operation *invoked* after it succeeded.

    Operations invoked before a heal are ignored, because counting their completions would make
    recovery look faster than it was.
    """
    success_ns: list[int | None] = [None] * len(moments_ns)
    invoked: dict[int, int] = {}
    open_moments = sorted(range(len(moments_ns)), key=moments_ns.__getitem__)
    for op in history:
        if not open_moments:
            break
        if op.process == NEMESIS:
            continue
        if op.type == "invoke":
            invoked[op.process] = op.time_ns
        elif op.type == "ok":
            invoked_ns = invoked.pop(op.process, -1)
            while open_moments and moments_ns[open_moments[0]] <= invoked_ns:
                success_ns[open_moments.pop(0)] = op.time_ns
    return success_ns


# --- scheduled faults that a run skipped ----------------------------------------------------------


def unreached_faults(spec: TestSpec, history: Iterable[Op]) -> list[ScheduledFault]:
    """Return the scheduled faults that had not begun when the main phase ended."""
    from splitbrain.harness.phases import scheduled_id  # the check of a file needs no harness

    started = Counter(
        (op.f, str(value_of(op).get("id"))) for op in history if op.process == NEMESIS
    )
    unreached = []
    for fault in sorted(spec.schedule, key=lambda fault: fault.time_ns):
        key = fault.f, scheduled_id(fault)
        if fault.f.startswith("start-") and started[key] <= 0:
            unreached.append(fault)
        started[key] -= 2  # its invocation and its completion
    return unreached


def left_out_counts(left_out: Iterable[LeftOut]) -> Mapping[str, int]:
    """Count the skipped faults by kind, such as ``{"loss": 2, "partition (one-way)": 1}``."""
    return dict(sorted(Counter(map(_left_out_name, left_out)).items()))


def _left_out_name(left_out: LeftOut) -> str:
    fault = left_out.fault.f.partition("-")[2]
    return fault if left_out.lacks.startswith(fault) else f"{fault} ({left_out.lacks})"


def left_out_lines(spec: TestSpec | None) -> list[str]:
    """Return one line for each reason why scheduled faults were skipped."""
    if spec is None:
        return []
    reasons: dict[str, list[LeftOut]] = {}
    for fault in spec.left_out:
        reasons.setdefault(fault.why, []).append(fault)
    lines = []
    for why, faults in reasons.items():
        counts_text = ", ".join(
            f"{name} {n}\u00d7" for name, n in left_out_counts(faults).items()
        )
        lines.append(f"skipped {plural(len(faults), 'scheduled fault')} ({counts_text}): {why}")
    return lines
