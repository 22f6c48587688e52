"""Runs seeded bugs by the commands that ``splitbrain list bugs`` prints.

``hunt`` makes a bug's TestSpec from ``BUGS``, runs it in simulation without files, and judges it.

    hunt("ack-on-append", 3)                        the finding command, seed 3
    hunt("ack-on-append", 3, with_bug=False)        its control
    hunt("ack-on-append", 3, nemesis=())            without faults, which must be valid ...
    hunt("ack-on-append", 3, nemesis=("clock",))    ... and with one that should not reveal the bug
    hunt("no-conflict-check", 3, alone=True)        with a single client, which must be valid
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

import msgspec
import pytest

from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.contracts.system import Bug
from splitbrain.env.coverage import Visits
from splitbrain.history.history import History
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.evaluation import evaluate_run
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.bugs import BUGS, SCHEDULES
from tests.runs import record_run

CATALOG = catalogs.builtin()


class FindingRun(msgspec.Struct, frozen=True, kw_only=True):
    """A run with its verdict.

    Attributes:
        probe: how often the code that the bug changes ran.
    """

    spec: TestSpec
    history: History
    result: Result
    probe: int

    @property
    def verdict(self) -> str:
        """valid, invalid or unknown."""
        return self.result.verdict

    @property
    def kinds(self) -> frozenset[str]:
        """The kinds of its anomalies."""
        parts = self.result.checkers.values()
        return frozenset(anomaly.kind for part in parts for anomaly in part.anomalies)

    def rejudge(self, **options: Any) -> FindingRun:
        """The same history, judged with other options."""
        spec = msgspec.structs.replace(self.spec, options={**self.spec.options, **options})
        result = evaluate_run(catalogs.parts_of(spec, CATALOG), self.history)
        return msgspec.structs.replace(self, spec=spec, result=result)


class Hunt(Protocol):
    """The fixture ``hunt``, see the module."""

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
    """The spec of the bug's command; ``nemesis`` replaces its faults and its schedule."""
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
    """The same with one worker, which leaves no locks, and whose locks have a long TTL."""
    options = {"commit-path": "2pc", "lock-ttl-ms": 3000, "answered-share": 0.5}
    return msgspec.structs.replace(spec, concurrency=1, options={**spec.options, **options})


def run_spec(spec: TestSpec, bug: str) -> FindingRun:
    """Run ``spec`` without files, and judge it."""
    test = resolve(spec, CATALOG)
    history = record_run(test).history()
    result = evaluate_run(catalogs.parts_of(test.spec, CATALOG), history)
    probes: Any = next((op.value for op in history if op.f == "probes"), {})
    return FindingRun(
        spec=test.spec, history=history, result=result, probe=int(probes.get(bug, 0))
    )


@pytest.fixture
def hunt() -> Hunt:
    """Run a bug's command, its control, or a run that must stay quiet."""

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
def as_clients_see(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable the invariants of nodes, which detect most bugs before a client can."""
    monkeypatch.setattr(Visits, "violate", lambda visits, violation: None)


@pytest.fixture
def trial() -> Callable[[TestSpec, str], FindingRun]:
    """``run_spec``: run any spec without files, and judge it; ``probe`` counts for the given bug."""
    return run_spec


@pytest.fixture
def finding() -> Callable[..., TestSpec]:
    """``finding_spec``: the spec of a bug's command."""
    return finding_spec
