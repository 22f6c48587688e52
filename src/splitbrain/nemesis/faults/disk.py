"""Disk faults: failing writes, a full disk, and slow fsyncs.

A node may react to a failing disk in any way. Most databases exit, because the contents of the disk
are unknown after a failed fsync. Such an exit is expected and does not count as a crash (see
``checkers.runs.node_crash``). The stop repairs the disk and restarts the node.

The proof is either the error at the end of the node's log or the statistics of its disk. minitikv
keeps these statistics itself. For other programs, the file system in ``substrates.lossy_disk``
keeps them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, ClassVar

import msgspec

from splitbrain.checkers.bands import IDLENESS, NODE_EXITED
from splitbrain.checkers.runs.node_crash import DISK_ERROR_TEXTS, lines_since_start
from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import FaultContext, FaultInjector, gather_in_order
from splitbrain.nemesis.ledger import HOLDS, Entry, Harm

_ROLES = ("leader", "leader", "one", "minority", "majority", "all")
_POLLS = 20
_WAIT_T = 2.0
"""How many election timeouts a start waits for its effect, and how many times it polls."""
_EXIT_WAIT_S = 6.0
"""How long to wait for a node to exit. PostgreSQL waits this long for its last client."""
_LOG_LINES = 40
_SYNCS_MIN = 3
"""The minimum number of fast fsyncs that disproves the fault."""

DiskReports = Mapping[str, Mapping[str, Any]]
"""The fsync statistics of each node that responded, by name."""


class _StartState(msgspec.Struct, kw_only=True):
    """The state at the start of a fault.

    Attributes:
        extra_ms: the delay that is added to each fsync.
        error: the error with which writes fail.
        masks: for each dead or paused target, the fault that is responsible.
        before: the statistics at the start.
        after: the statistics shortly afterward, when all earlier fsyncs have finished.
    """

    extra_ms: float
    error: str | None
    masks: Mapping[str, str]
    incarnations: Mapping[str, int]
    before: DiskReports = {}
    after: DiskReports = {}


class _DiskFault(FaultInjector):
    """The base class of disk faults. If several are active on a node, the worst one applies."""

    _error: ClassVar[str | None] = None
    optional_parameters = ()

    async def _apply(self, names: tuple[str, ...]) -> None:
        """Configure the disks to match the active faults."""
        raise NotImplementedError

    async def _repair(self, names: tuple[str, ...]) -> None:
        await self._apply(names)

    async def _inject(self, injection: Injection) -> Entry:
        names = await self.resolve_targets(injection, record_leader=True)
        state = _StartState(
            extra_ms=0.0 if self._error else float(injection.parameters.get("extra_ms", 0.0)),
            error=self._error,
            masks={name: mask for name in names if (mask := self.down(name))},
            incarnations={
                name: self.run.testbed.node(name).state().incarnation for name in names
            },
        )
        entry = self.record(
            injection, nodes=names, undo=partial(self._repair, names), start_data=state
        )
        state.before = await self._disk_reports(names)
        await self._apply(names)
        return entry

    def _active_faults(self, name: str) -> list[_StartState]:
        """Return the active disk faults of a node, newest first."""
        entries = reversed(self.ledger.active_entries())
        states = (entry.start_data for entry in entries if name in entry.nodes)
        return [state for state in states if isinstance(state, _StartState)]

    async def _disk_reports(self, names: tuple[str, ...]) -> DiskReports:
        async def query(name: str) -> Mapping[str, Any]:
            try:
                return await self.run.testbed.node(name).control("disk-seen", {})
            except (ConnectionError, TimeoutError):
                return {}

        responses = await gather_in_order([query(name) for name in names])
        return {name: report for name, report in zip(names, responses, strict=True) if report}

    def _hidden_by(self, name: str, entry: Entry) -> tuple[bool, str | None]:
        """Return whether the node's fsyncs are unusable as proof, and the masking fault if any."""
        state: _StartState = entry.start_data
        other_fault = state.masks.get(name) or self.ledger.disturbance(
            (name,), HOLDS, since_event=entry.start_event, except_id=entry.id
        )
        incarnation = self.run.testbed.node(name).state().incarnation
        was_restarted = incarnation != state.incarnations[name]
        return other_fault is not None or was_restarted, other_fault


class SlowDisk(_DiskFault):
    """Makes every fsync on the target nodes take ``extra_ms`` milliseconds longer.

    To confirm that the fault took effect, splitbrain compares the mean duration of an fsync before
    and during the fault. When the fault ends, the delay is removed.
    """

    name = "disk-slow"
    description = "Delays every fsync on some nodes."
    legend = "disk slow"
    wording = FaultWording(
        "slow disk", ("the disk of {node} was slow", "the disks of {nodes} were slow")
    )
    kind = Fault.DISK_SLOW
    required_parameters = ("extra_ms",)
    is_instant = True

    def __init__(self, context: FaultContext) -> None:
        super().__init__(context)
        self._usual_ms: dict[str, float] = {}
        """The lowest mean duration of an fsync that each node has had before a fault."""

    def draw(self, stream: Stream) -> Injection:
        """Draw an fsync delay of 0.1 to 0.5 election timeouts."""
        target = stream.choice(_ROLES)
        extra_ms = round(self.run.election_s * 1000 * stream.uniform(0.1, 0.5), 1)
        return Injection(self.name, (target,), {"extra_ms": extra_ms})

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Slow down the disks. The proof is collected at the stop."""
        await self._inject(injection)
        return ()

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        proofs = []
        if entry := self.entry(injection):
            reports = await self._disk_reports(injection.targets)
            proofs = [self._slowness_proof(name, entry, reports) for name in injection.targets]
        await self.undo(injection)
        return proofs

    async def _apply(self, names: tuple[str, ...]) -> None:
        await gather_in_order([self._slow(name, self._extra_ms(name)) for name in names])

    def _extra_ms(self, name: str) -> float:
        return max((state.extra_ms for state in self._active_faults(name)), default=0.0)

    async def _slow(self, name: str, extra_ms: float) -> None:
        try:
            await self.run.testbed.slow_disk(name, extra_ms)
        except TimeoutError:  # the node is paused
            self.ledger.heal_later(name, partial(self._slow, name, extra_ms))
        except ConnectionError:
            return  # a dead node restarts with a fast disk

    def _slowness_proof(self, name: str, entry: Entry, reports: DiskReports) -> Proof:
        """Compare the mean fsync duration with the mean before the fault."""
        before, after = entry.start_data.before.get(name), reports.get(name)
        is_hidden, other_fault = self._hidden_by(name, entry)
        if is_hidden or before is None or after is None:
            return Proof(
                target=name, masked=other_fault, observed="the node's syncs could not be timed"
            )
        count = after["syncs"] - before["syncs"]
        if not count:
            return Proof(target=name, masked=IDLENESS, observed="the node performed no syncs")
        extra_ms = entry.start_data.extra_ms
        took_ms = (after["sync_ns"] - before["sync_ns"]) / 1e6 / count
        usual_ms = before["sync_ns"] / 1e6 / max(1, before["syncs"])
        if "growths" in before and before["syncs"]:
            # The statistics of a lossy disk outlive restarts, and so include all earlier faults.
            usual_ms = self._usual_ms[name] = min(usual_ms, self._usual_ms.get(name, usual_ms))
        effective: bool | None = None
        if took_ms - usual_ms >= extra_ms / 2:
            effective = True
        elif count >= _SYNCS_MIN and took_ms < extra_ms / 2:
            effective = False
        observed_text = (
            f"{count} syncs took {took_ms:.1f} ms on average, compared with {usual_ms:.1f} "
            "ms before"
        )
        return Proof(target=name, effective=effective, observed=observed_text)


class DiskError(_DiskFault):
    """Makes the disk of each target node fail with I/O errors (EIO).

    When the system under test is minitikv, every write and every fsync fails. With any other
    system, an fsync fails if it has new data to flush.

    To confirm that the fault took effect, splitbrain looks for a failed write in the node's log or
    in the disk's statistics. A node that exits because of the failed writes is not reported as a
    crash. When the fault ends, writes succeed again, and any nodes that exited are restarted.
    """

    name = "disk-error"
    description = "Makes disk writes on some nodes fail with an I/O error (EIO)."
    legend = "disk I/O errors"
    wording = FaultWording("disk error", "disk writes on {nodes} failed with I/O errors")
    kind = Fault.DISK_ERROR
    harm = Harm.FAILING

    _error = "EIO"

    def draw(self, stream: Stream) -> Injection:
        return Injection(self.name, (stream.choice(_ROLES),))

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Inject the fault, and wait until a write has failed on each target."""
        entry = await self._inject(injection)
        for _ in range(_POLLS):
            proofs = [await self._failure_proof(name, entry) for name in entry.nodes]
            if all(proof.effective or proof.masked for proof in proofs):
                return proofs
            await asyncio.sleep(_WAIT_T * self.run.election_s / _POLLS)
        entry.start_data.after = await self._disk_reports(entry.nodes)
        # If no node has written yet, the proof is collected at the stop.
        return proofs if any(proof.effective for proof in proofs) else ()

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Repair the disks, and restart the nodes that have exited."""
        proofs = []
        if entry := self.entry(injection):
            proofs = [await self._failure_proof(name, entry) for name in injection.targets]
        await self.undo(injection)
        return proofs

    async def _apply(self, names: tuple[str, ...]) -> None:
        await gather_in_order([self._fail(name, self._newest_error(name)) for name in names])

    def _newest_error(self, name: str) -> str | None:
        return next((state.error for state in self._active_faults(name) if state.error), None)

    async def _fail(self, name: str, error: str | None) -> None:
        try:
            await self.run.testbed.fail_disk(name, error)
        except TimeoutError:
            if error is None:
                self.ledger.heal_later(name, partial(self._fail, name, None))
        except ConnectionError:
            return  # a dead node restarts with a working disk

    async def _repair(self, names: tuple[str, ...]) -> None:
        await self._apply(names)
        await gather_in_order([self._revive(name) for name in names])

    async def _revive(self, name: str) -> None:
        """Restart a node that has exited, or is about to exit, because of its disk.

        A server with many processes can take seconds to exit. If it syncs again, it is assumed to
        keep running.
        """
        first_report = (await self._disk_reports((name,))).get(name, {})
        for _ in range(_POLLS if first_report.get("error") else 0):
            if self.run.testbed.node(name).state().status != "running":
                break
            report = (await self._disk_reports((name,))).get(name, first_report)
            if report["syncs"] > first_report["syncs"]:
                break
            await asyncio.sleep(_EXIT_WAIT_S / _POLLS)
        await self.restart_if_free(name)

    async def _failure_proof(self, name: str, entry: Entry) -> Proof:
        """Check the node's log and the disk's statistics for a failed write."""
        node = self.run.testbed.node(name)
        start_state: _StartState = entry.start_data
        is_hidden, other_fault = self._hidden_by(name, entry)
        report = (await self._disk_reports((name,))).get(name)
        errors_before = start_state.before.get(name, {}).get("errors", 0)
        error = report["error"] if report and report["errors"] > errors_before else ""
        if other_fault is None and node.state().status == "exited":
            error_text = DISK_ERROR_TEXTS[str(self.kind)]
            log = lines_since_start(await node.log_tail(_LOG_LINES))
            line = next((line for line in reversed(log) if error_text in line.lower()), error)
            observed = NODE_EXITED + (f": {line.strip()[:200]}" if line else "")
            return Proof(target=name, effective=True if line else None, observed=observed)
        if is_hidden or report is None:
            return Proof(
                target=name,
                masked=other_fault,
                observed="the node's disk statistics could not be read",
            )
        if error:
            return Proof(target=name, effective=True, observed=f"a write failed: {error}")
        reference = start_state.after.get(name)
        if reference is None:
            return Proof(target=name, observed="the node has not written any data yet")
        needed_no_space = "growths" in report and report["growths"] == reference["growths"]
        if self.kind is Fault.DISK_FULL and needed_no_space:
            return Proof(
                target=name, masked=IDLENESS, observed="the node did not need more disk space"
            )
        sync_count = report["syncs"] - reference["syncs"]
        if not sync_count:
            return Proof(target=name, masked=IDLENESS, observed="the node performed no syncs")
        return Proof(target=name, effective=False, observed=f"{sync_count} syncs succeeded")


class FullDisk(DiskError):
    """Makes writes and fsyncs on the target nodes fail as if the disk were full (ENOSPC).

    To confirm that the fault took effect, splitbrain looks for a failed write in the node's log or
    in the disk's statistics. No failed write is expected on a node that did not need more disk
    space. A node that exits because of the failed writes is not reported as a crash. When the fault
    ends, writes succeed again, and any nodes that exited are restarted.
    """

    name = "disk-full"
    description = "Makes disk writes on some nodes fail because the disk is full (ENOSPC)."
    legend = "disk full"
    wording = FaultWording("full disk", "{nodes} {was} out of disk space")
    kind = Fault.DISK_FULL

    _error = "ENOSPC"


NEMESES = {fault.name: fault for fault in (SlowDisk, DiskError, FullDisk)}
