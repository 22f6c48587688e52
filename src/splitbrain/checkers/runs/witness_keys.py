"""Check that the values written before the first fault are still there after the last one.

A workload that overwrites its keys can miss even a total loss of data, because each key may be
written again before it is next read. A run therefore also writes a few *witness keys*, which no
other operation uses, and reads them at the end. (They are unrelated to ``check --witness``, which
prints a linearization order.)

A witness key counts only if its write was acknowledged, the system has shown that it can store that
key, and nothing changes it. Any other value in a final read is therefore an anomaly if reads must be
current. It is a stale read if a repeated read on that node returns the value, and a loss otherwise.
If replicas may lag, the key is lost only if every node kept returning another value for
``catch-up-seconds``. If a temporary error left a run with crashes without any witness key, its
verdict is unknown. A system in which keys expire without any fault has no witness keys.

These writes and reads are not operations of the history, so they cannot earn a verdict. The
history's end marker contains a ``WitnessRecord`` instead.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from splitbrain.checkers.bands import effect_of, fault_bands, value_of
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.first_write import crash_name, may_overwrite
from splitbrain.checkers.observations import all_of, explained
from splitbrain.checkers.result_text import anomaly_from_steps, because, result
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.verdict import ACKNOWLEDGED, VALID, Anomaly, Observation, Result, Step
from splitbrain.history.history import History
from splitbrain.history.op import Op

WITNESS_KEYS: Final = "witness-keys"
"""The name of the checker in a run's result, and of its record in the history's end marker."""

_UNWRITTEN_ADVICE: Final = (
    "if the server opens its port before it is ready, define is_ready in its plugin; or wait "
    "longer for it with --option recovery-seconds"
)
"""The start of the summary of a run whose system accepted witness keys too late."""

_UNNOTICED: Final = "so a loss of data could go unnoticed"


class WitnessRead(msgspec.Struct, frozen=True):
    """A successful read. ``returned`` describes the result."""

    node: str
    time_ns: int
    returned: str


class Witness(msgspec.Struct, kw_only=True, omit_defaults=True):
    """A witness key whose write was acknowledged.

    Attributes:
        node, written_ns: where and when it was acknowledged.
        was_read_back: if false, no read ever returned the value, but one did after a second write.
        is_found: whether a final read returned the written value.
        misses: the last read of each node that returned something else.
        waited_s: how long the reads were repeated.
        error: the last error of a read.
        reappeared_ns: when a repeated read returned the value after a miss, although reads must
            be current.
    """

    key: int
    node: str
    written_ns: int
    was_read_back: bool = True
    is_found: bool = False
    misses: list[WitnessRead] = []
    waited_s: float = 0.0
    error: str = ""
    reappeared_ns: int | None = None


class WitnessRecord(msgspec.Struct, kw_only=True, omit_defaults=True):
    """What happened to the witness keys of a run.

    Attributes:
        planned: the number of keys to write.
        problem: why the keys that are not in ``written`` were not written.
        is_temporary: whether no key was written, but the system stored one at the end of the run.
        expiry_s: if set, a key that was written after the last fault disappeared within this time.
        nodes: the number of nodes that have clients.
        catch_up_s: how long a replica may lag, or None if reads must be current.
    """

    planned: int
    nodes: int
    catch_up_s: float | None = None
    written: list[Witness] = []
    problem: str = ""
    is_temporary: bool = False
    expiry_s: float | None = None

    def is_lost(self, witness: Witness) -> bool:
        if witness.is_found or not witness.misses or self.expiry_s is not None:
            return False
        if self.catch_up_s is None:
            return True
        return len(witness.misses) == self.nodes and witness.waited_s >= self.catch_up_s


def has_witness_keys(history: History) -> bool:
    return _end_marker(history) is not None


def _end_marker(history: History) -> Op | None:
    last = history[-1] if len(history) else None
    if last is not None and last.f == "phase" and WITNESS_KEYS in value_of(last):
        return last
    return None


def records_lost_witness(op: Op) -> bool:
    """Whether an event is an end marker that is the evidence of a loss or a stale read."""
    if op.f != "phase" or WITNESS_KEYS not in value_of(op):
        return False
    record = msgspec.convert(value_of(op)[WITNESS_KEYS], WitnessRecord)
    return any(
        record.is_lost(witness) or witness.reappeared_ns is not None
        for witness in record.written
    )


def _has_crash_fault(history: History) -> bool:
    return any(
        crash_name(band) and not band.missed and effect_of(band) != "denied"
        for band in fault_bands(history)
    )


def needs_witness_keys(history: History) -> bool:
    """Whether a fault could have lost data, and later operations could have hidden that."""
    return _has_crash_fault(history) and any(
        op.type == "ok" and op.process >= 0 and (may_overwrite(op) or op.f == "release")
        for op in history
    )


@declare_scope("excerpt")
class NoWitnessKeys:
    """States that a run had no witness keys, although it needed them."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        problem = f"nodes crashed, but the workload has no witness keys, {_UNNOTICED}"
        missing = Observation(
            subject="witness keys", expected=1, observed=0, problem=problem, reason=None
        )
        return Result(verdict=VALID, summary="", observations=(missing,))


@declare_scope("excerpt")
class WitnessKeysChecker:
    """No witness key was lost."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        end = _end_marker(history)
        assert end is not None
        record = msgspec.convert(value_of(end)[WITNESS_KEYS], WitnessRecord)
        written = len(record.written)
        surviving = sum(witness.is_found for witness in record.written)
        lost = [witness for witness in record.written if record.is_lost(witness)]
        error = next((witness.error for witness in record.written if witness.error), "")
        unwritten = all_of(
            "witness keys",
            record.planned,
            record.planned - written,
            f"were not written ({record.problem}), {_UNNOTICED}",
        )
        if record.is_temporary and _has_crash_fault(history):
            details = (
                "no witness key was written before the nodes crashed",
                f"the writes failed ({record.problem}), {_UNNOTICED}",
            )
            unwritten = explained(
                msgspec.structs.replace(unwritten, reason="unread"),
                Statement(details=details, advice=_UNWRITTEN_ADVICE),
            )
        detail = f" ({error})" if error else ""
        unread = all_of(
            "witness keys",
            written,
            written - surviving - len(lost),
            f"could not be read{detail}, {_UNNOTICED}",
            None if surviving else "unread",  # one surviving key rules out a total loss
        )
        if record.expiry_s is not None:
            problem = (
                f"keys expire within {record.expiry_s:.1f} s even without faults, {_UNNOTICED}; "
                "to report that as a loss, run with --option check-durability=true"
            )
            unread = msgspec.structs.replace(unread, problem=problem, reason=None)
        anomalies = [_loss(record, witness, len(lost), end) for witness in lost]
        anomalies += [
            _stale_read(witness, witness.reappeared_ns, end)
            for witness in record.written
            if witness.reappeared_ns is not None
        ]
        return result(
            WITNESS_KEYS,
            anomalies,
            {
                "planned": record.planned,
                "written": written,
                "found": surviving,
                "lost": len(lost),
            },
            "",  # this is routine, so a valid verdict does not mention it
            observations=[unwritten, unread],
        )


def _loss(record: WitnessRecord, witness: Witness, lost_count: int, end: Op) -> Anomaly:
    reason = "no operation changed that key"
    if record.catch_up_s is not None:
        reason += f", and no node returned its value for {record.catch_up_s:g} s"
    if not witness.was_read_back:
        reason += "; a second write to that key could be read"
    elif len(record.written) > 1:
        reason += f"; {lost_count} of {len(record.written)} such keys are lost"
    steps = [*_write_and_miss(witness, end), because(reason)]
    hint = "if the system may lose or reuse keys, run with --option check-durability=false"
    return anomaly_from_steps(
        "lost-witness", steps, end, write_outcome=ACKNOWLEDGED, hint_lines=(hint,)
    )


def _stale_read(witness: Witness, reappeared_ns: int, end: Op) -> Anomaly:
    steps = [
        *_write_and_miss(witness, end),
        Step(
            end.index, reappeared_ns, "a repeated read on that node returned the written value"
        ),
        because("no operation changed that key"),
    ]
    return anomaly_from_steps("stale-read", steps, end, write_outcome=ACKNOWLEDGED)


def _write_and_miss(witness: Witness, end: Op) -> list[Step]:
    read = max(witness.misses, key=lambda miss: miss.time_ns)
    write_text = (
        f"{witness.node} acknowledged a write to key {witness.key}, before the first fault"
    )
    reader = "the final read" if witness.was_read_back else "a read"
    return [
        Step(end.index, witness.written_ns, write_text),
        Step(end.index, read.time_ns, f"{reader} on {read.node} {read.returned}"),
    ]
