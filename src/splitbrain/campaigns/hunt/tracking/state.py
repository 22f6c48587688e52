"""The totals and the task queue of a running hunt, which its loop and its policy share."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from itertools import count

from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.request import HuntRequest
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.campaigns.hunt.workers.tasks import Run, Task
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import SplitbrainError
from splitbrain.results.findings.damage import without_numbers
from splitbrain.results.findings.lookup import store_record
from splitbrain.results.hunts import Finding


class HuntState:
    """What a hunt has recorded, and the tasks that it must do before any new run.

    Attributes:
        own: the results of this hunt.
        total: the results of all hunts in the directory, including this one.
        retries: findings from earlier hunts, by the number of the task that retries them.
        client_crashes: the number of runs in which a client crashed, by its description.
        save_error: why the last ``save`` failed, or "".
    """

    def __init__(
        self, request: HuntRequest, complain: Callable[[str], None], clock: Callable[[], float]
    ) -> None:
        self.request = request
        self.complain = complain
        self._clock = clock
        self.records = Records(request.directory)
        # Write once now, so that an unwritable directory is reported before the hunt starts.
        self.total = self.records.add(HuntTotals())
        self.own = self._unsaved = HuntTotals()
        self.broken_runs = 0
        self.client_crashes: Counter[str] = Counter()
        self.save_error = ""
        self.queue: deque[Task] = deque()
        self.retries: dict[int, Finding] = {}
        self._numbers = count(1)
        self._complaints: set[str] = set()
        self._begin_s = clock()

    @property
    def seconds(self) -> float:
        return self._clock() - self._begin_s

    @property
    def follow_up_limit_s(self) -> float:
        """How long findings may keep the hunt from searching."""
        return self.request.seconds if self.request.first else self.request.seconds / 2

    def next_number(self) -> int:
        return next(self._numbers)

    def make_run(
        self,
        spec: TestSpec,
        *,
        report: bool = False,
        alone: bool = False,
        ends_early: bool = False,
    ) -> Run:
        """Create a ``Run`` task. Runs on real nodes always get a run directory."""
        store = str(self.records.runs) if report or not spec.is_simulated else ""
        return Run(
            self.next_number(), spec, store, alone, ends_early or self.request.stop_on_anomaly
        )

    def retry(self, finding: Finding, spec: TestSpec, *, report: bool = False) -> None:
        """Queue a run that shows whether the finding of an earlier hunt still occurs."""
        task = self.make_run(spec, report=report)
        self.retries[task.number] = finding
        self.queue.append(task)

    def add(self, totals: HuntTotals) -> None:
        self.own += totals
        self._unsaved += totals
        self.total += totals

    def add_earlier(self, finding: Finding) -> None:
        """Update an earlier hunt's finding, which has not occurred in this one."""
        totals = HuntTotals(findings={finding.key: finding})
        self._unsaved += totals
        self.total += totals

    def save_records(self) -> None:
        for key in self.own.findings:
            finding = self.total.findings[key]
            try:
                if finding.is_open:
                    store_record(finding, self.records.directory)
            except (SplitbrainError, OSError) as error:
                self.complain_once(f"cannot store the failure rate of {finding.key}: {error}")

    def save(self) -> None:
        try:
            self.total = self.records.add(self._unsaved)
        except SplitbrainError as error:
            self.save_error = str(error)
            self.complain_once(self.save_error)
        else:
            self._unsaved = HuntTotals()
            self.save_error = ""

    def complain_once(self, text: str) -> None:
        if without_numbers(text) not in self._complaints:
            self._complaints.add(without_numbers(text))
            self.complain(text)
