"""Fixtures that test seeded bugs with the commands that ``splitbrain list bugs`` prints.

``hunt`` builds a bug's TestSpec from ``BUGS``, simulates it without writing files, and checks the
history.

    hunt("ack-on-append", 3)                       the bug's command, with seed 3
    hunt("ack-on-append", 3, with_bug=False)       the control run
    hunt("ack-on-append", 3, nemesis=())           no faults; must be valid
    hunt("ack-on-append", 3, nemesis=("clock",))   a harmless fault; must be valid
    hunt("no-conflict-check", 3, alone=True)       a single client; must be valid
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

import msgspec
import pytest

from splitbrain.checkers.verdict import Result
from splitbrain.contracts.instrumented import Bug
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.env.coverage import Visits
from splitbrain.history.history import History
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.checking.evaluation import evaluate_run
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.bugs import BUGS, SCHEDULES
from tests.runs import record_run

CATALOG = catalogs.builtin()


class FindingRun(msgspec.Struct, frozen=True, kw_only=True):
    """A run and its verdict.

    Attributes:
        probe: the number of times that the buggy code ran.
    """

    spec: TestSpec
    history: History
    result: Result
    probe: int

    @property
    def verdict(self) -> str:
        """The verdict: valid, invalid or unknown."""
        return self.result.verdict

    @property
    def kinds(self) -> frozenset[str]:
        """The kinds of anomalies found."""
        parts = self.result.checkers.values()
        return frozenset(anomaly.kind for part in parts for anomaly in part.anomalies)

    def recheck(self, **options: Any) -> FindingRun:
        """Check the same history again with different options."""
        spec = msgspec.structs.replace(self.spec, options={**self.spec.options, **options})
        result = evaluate_run(catalogs.parts_of(spec, CATALOG), self.history)
        return msgspec.structs.replace(self, spec=spec, result=result)


class Hunt(Protocol):
    """The type of the ``hunt`` fixture. See the module docstring."""

    def __call__(
        self,
        bug: str,
        seed: int,
        *,
        with_bug: bool = True,
        nemesis: Sequence[str] | None = None,
        alone: bool = False,
    ) -> FindingRun: ...


def finding_spec(
    bug: Bug, seed: int, *, with_bug: bool = True, nemesis: Sequence[str] | None = None
) -> TestSpec:
    """Return the spec of the bug's command. ``nemesis`` replaces its faults and its schedule."""
    schedule: tuple[ScheduledFault, ...] = ()
    if bug.schedule and nemesis is None:
        schedule = tuple(SCHEDULES[bug.schedule])
    fields: dict[str, Any] = {
        "workload": bug.workload,
        "substrate": "sim",
        "nemesis": tuple(bug.nemesis if nemesis is None else nemesis),
        "schedule": schedule,
        "options": dict(bug.options),
        "seed": seed,
        "bugs": (bug.name,) if with_bug else (),
        **bug.spec,
    }
    return TestSpec(**fields)


def with_one_client(spec: TestSpec) -> TestSpec:
    """Change a spec to use one worker, which never abandons locks and gives them a long TTL."""
    options = {"commit-path": "2pc", "lock-ttl-ms": 3000, "min-response-fraction": 0.5}
    return msgspec.structs.replace(spec, concurrency=1, options={**spec.options, **options})


def run_spec(spec: TestSpec, bug: str) -> FindingRun:
    """Run ``spec`` without writing files, and check its history."""
    test = resolve(spec, CATALOG)
    history = record_run(test).history()
    result = evaluate_run(catalogs.parts_of(test.spec, CATALOG), history)
    probes: Any = next((op.value for op in history if op.f == "probes"), {})
    return FindingRun(
        spec=test.spec, history=history, result=result, probe=int(probes.get(bug, 0))
    )


@pytest.fixture
def hunt() -> Hunt:
    """Run a bug's command, its control, or a variant that must not trigger the bug."""

    def run(
        bug: str,
        seed: int,
        *,
        with_bug: bool = True,
        nemesis: Sequence[str] | None = None,
        alone: bool = False,
    ) -> FindingRun:
        spec = finding_spec(BUGS[bug], seed, with_bug=with_bug, nemesis=nemesis)
        return run_spec(with_one_client(spec) if alone else spec, bug)

    return run


@pytest.fixture
def without_node_invariants(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable node invariants, which detect most bugs before a client can."""
    monkeypatch.setattr(Visits, "violate", lambda visits, violation: None)


@pytest.fixture
def trial() -> Callable[[TestSpec, str], FindingRun]:
    """Provide ``run_spec``, which runs and checks any spec and counts the given bug's probe."""
    return run_spec


@pytest.fixture
def finding() -> Callable[..., TestSpec]:
    """Provide ``finding_spec``, which returns the spec of a bug's command."""
    return finding_spec
