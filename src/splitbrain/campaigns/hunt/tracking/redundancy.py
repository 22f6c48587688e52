"""Compares a cluster that could not spare a minority after its faults with a fresh one.

Each run with faults tries that briefly. If no write succeeds, a *control run* pauses the same nodes
of a cluster that has had no fault. If that fails as well, the system needs those nodes by design, and
later runs leave them alone. Otherwise, later runs require redundancy, and wait long for it. A failure
of such a run is a finding once its own control run has passed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from splitbrain.campaigns.hunt.outcomes.findings import Failure, HuntTotals, open_findings
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.campaigns.hunt.workers.tasks import Reply, Task
from splitbrain.campaigns.shrink.candidates import without_faults
from splitbrain.checkers.result_text import name_list
from splitbrain.checkers.runs.redundancy import LOST_REDUNDANCY, RedundancyRecord
from splitbrain.checkers.verdict import UNKNOWN
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.harness.observers.pausing import strikes_nodes
from splitbrain.results.hunts import Finding
from splitbrain.results.text import with_verdict
from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out
from splitbrain.runner.result import RunResult

_CONTROL_S: Final = 2.0
_SUBJECT: Final = "whether the cluster regains its redundancy"


class _Stall(NamedTuple):
    """A run that awaits its control run. It has a failure only if it required redundancy."""

    task: Task
    reply: Reply
    record: RedundancyRecord
    failures: Sequence[Failure]


class RedundancyControls:
    """The control runs of one hunt.

    Args:
        fixed: the options that the user has set.
    """

    def __init__(self, state: HuntState, fixed: frozenset[str]) -> None:
        self._state = state
        self._fixed = fixed
        self._stalls: dict[int, _Stall] = {}
        """By the number of the control run's task."""
        self._essential: set[str] = set()
        self._suspicion: _Stall | None = None
        self._has_passed = False
        self._why_not = ""

    def __contains__(self, number: int) -> bool:
        """Whether the task with this number is a control run."""
        return number in self._stalls

    def prepared(self, spec: TestSpec) -> TestSpec:
        """Add what the control runs have shown to the spec of a new run."""
        if not strikes_nodes(spec):
            return spec
        options: dict[str, Scalar] = {}
        if essential := [name for name in spec.nodes if name in self._essential]:
            options |= RunOptions.named(essential_nodes=",".join(essential))
        if self._has_finding:
            return self._with_options(spec, options)
        if self._suspicion and spec.nodes == self._suspicion.task.spec.nodes:
            options |= RunOptions.named(require_redundancy=True)
        return self._with_options(spec, options)

    def _with_options(self, spec: TestSpec, options: dict[str, Scalar]) -> TestSpec:
        allowed = {name: value for name, value in options.items() if name not in self._fixed}
        return replace(spec, options={**spec.options, **allowed}) if allowed else spec

    @property
    def _has_finding(self) -> bool:
        return any(
            each.cause.kind == LOST_REDUNDANCY for each in open_findings(self._state.own)
        )

    def review(self, task: Task, reply: Reply, failures: Sequence[Failure]) -> list[Failure]:
        """Queue a control run if one is needed, and return the failures that need none."""
        record = _record_of(reply)
        held = [each for each in failures if each.finding.cause.kind == LOST_REDUNDANCY]
        if record is None or self._has_finding:
            return list(failures)
        self._why_not = record.why_not or self._why_not
        self._has_passed |= not (record.why_not or record.needed)
        # Any other failure of the run may explain the stall.
        is_new = record.needed and not (failures or self._suspicion or self._is_known(record))
        if held or is_new:
            control = self._state.make_run(self._control_spec(task.spec, record.needed))
            self._stalls[control.number] = _Stall(task, reply, record, held)
            self._state.queue.append(control)
        return [each for each in failures if each not in held]

    def _control_spec(self, spec: TestSpec, needed: Sequence[str]) -> TestSpec:
        others = ",".join(name for name in spec.nodes if name not in needed)
        calm = without_faults(spec)
        options = RunOptions.named(require_redundancy=True, essential_nodes=others)
        return replace(calm, time_limit_s=_CONTROL_S, options={**calm.options, **options})

    def _is_known(self, record: RedundancyRecord) -> bool:
        is_awaited = any(each.record.needed == record.needed for each in self._stalls.values())
        return is_awaited or not self._essential.isdisjoint(record.needed)

    def conclude(self, task: Task, reply: Reply) -> tuple[Task, Reply, Sequence[Failure]]:
        """Take in a control run. Return the run that it was for, with its confirmed failures."""
        state, stall = self._state, self._stalls.pop(task.number)
        state.add(HuntTotals(processor_s=reply.processor_s))
        if isinstance(reply.value, RunResult) and reply.value.directory is not None:
            state.records.discard(reply.value.directory)
        record = _record_of(reply)
        has_passed = record is not None and not (record.needed or record.why_not)
        if has_passed and stall.failures:
            confirmed = [_with_control(each, stall.record) for each in stall.failures]
            return stall.task, stall.reply, confirmed
        if record is not None and record.needed:
            self._essential.update(record.needed)
        elif self._suspicion is None:
            self._suspicion = stall
            state.queue.append(state.make_run(self.prepared(stall.task.spec)))
        return stall.task, stall.reply, ()

    def unconfirmed(self) -> Iterator[Finding]:
        """Yield the failures whose control runs have not finished."""
        if not self._has_finding:
            for stall in self._stalls.values():
                yield from (failure.finding for failure in stall.failures)

    def limits(self) -> Iterator[Entry]:
        if self._has_finding:
            return
        if stall := self._suspicion or next(iter(self._stalls.values()), None):
            text = f"after the faults of one run, {stall.record.stall_text}"
            yield Entry(Label.UNCHECKED, f"{text}; a longer wait has not confirmed that")
        if self._essential:
            nodes = name_list(sorted(self._essential))
            text = f"{_SUBJECT} without {nodes}, which a fresh cluster also needs"
            yield Entry(Label.UNCHECKED, text)
        elif self._why_not and not self._has_passed:
            yield Entry(Label.UNCHECKED, f"{_SUBJECT}, because {self._why_not}")


def _with_control(failure: Failure, record: RedundancyRecord) -> Failure:
    """State what the control run has established. One of several dispensable nodes may be a leader."""
    headline = "the cluster did not regain its redundancy"
    if len(record.dispensable) == 1:
        headline += f", because {record.dispensable[0]} stays behind"
    stall, *others = record.evidence
    entries = [
        Entry(Label.DETAIL, f"after all faults were healed, {stall}"),
        Entry("", f"a fresh cluster accepted writes without {name_list(record.needed)}"),
        *(Entry("", text) for text in others),
    ]
    finding = replace(
        failure.finding,
        sentence=with_verdict(headline, UNKNOWN),
        details=tuple(lay_out(entries, Form.FULL)),
    )
    return replace(failure, finding=finding)


def _record_of(reply: Reply) -> RedundancyRecord | None:
    return None if reply.observation is None else reply.observation.redundancy
