"""Repeats a run on real nodes or in the simulator."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from splitbrain.campaigns.recovery_watch import RecoveryWatch
from splitbrain.campaigns.verify.trials import Trial
from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.removal import remove_directory
from splitbrain.env.signals import Signals
from splitbrain.harness.driver import Progress
from splitbrain.results.findings.damage import damages_of
from splitbrain.results.findings.identity import Identity
from splitbrain.results.verdict_text.evidence import anomaly_headline
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.report import rewrite_report
from splitbrain.runner.rerun import with_later_seed
from splitbrain.runner.resolve import resolve
from splitbrain.runner.run import Abandoned, run


class RunBuild:
    """Runs a spec.

    Real nodes always get the spec's seed. A simulation gets it once, and then the following seeds.

    A run on real nodes ends soon after its first anomaly, before its kind is certain. Once another
    finding is known to occur, runs therefore take their full time.

    Raises:
        RequestError, CannotError: the spec cannot run.
    """

    def __init__(
        self,
        spec: TestSpec,
        catalog: Catalog,
        store: Path,
        signals: Signals,
        progress: Callable[[Progress], None],
    ) -> None:
        resolve(spec, catalog)
        self._spec, self._catalog, self._store = spec, catalog, store
        self._signals, self._progress = signals, progress
        self._count = 0
        self._may_end_early = not spec.is_simulated

    def repeat(self, identity: Identity) -> Trial:
        has_same_seed = self._spec.is_simulated and not self._count
        ends_early = self._may_end_early and not identity.beside
        test = replace(resolve(self._next_spec(), self._catalog), shortens_waits=ends_early)
        recovery = RecoveryWatch(test.spec.concurrency, test.workload.answers)
        seeks_crash = any(name.startswith(NODE_CRASH) for name in identity.symptoms)
        directories: list[Path] = []
        stop_reason = ""

        def stop_when(state: Progress) -> str:
            nonlocal stop_reason
            if seeks_crash and state.crashes:
                stop_reason = "stopped the run, because a node has crashed"
            else:
                stop_reason = recovery.stop_reason(state, directories[0])
            return stop_reason

        try:
            finished = run(
                test,
                self._catalog,
                store=self._store,
                progress=self._progress,
                signals=self._signals,
                on_directory=directories.append,
                end_on_anomaly=ends_early,
                stop_when=stop_when if ends_early else None,
                report=False,
            )
        except Abandoned as error:
            raise KeyboardInterrupt from error
        if finished.interrupted or self._signals.count:
            remove_directory(directories[0], ignore_errors=True)
            raise KeyboardInterrupt
        damages = damages_of(finished.result, finished.history if finished.invalid else ())
        may_be_cut_short = ends_early and (bool(stop_reason) or not finished.valid)
        if (
            not (finished.invalid or RunOptions.of(test.spec).recovery_seconds)
            and has_same_seed
        ):
            damages = ()  # without a final phase, every cluster seems stuck
        damage, sentence = identity.find(damages), finished.sentence
        if may_be_cut_short and damage is None:
            self._may_end_early = False
        if damage and damage.kinds:  # the verdict may begin with another finding
            sentence = (
                f"INVALID: {anomaly_headline(damage.kinds[0].example, finished.history)[0]}"
            )
        return Trial(
            directory=directories[0],
            result=finished.result,
            sentence=sentence,
            damages=damages,
            may_be_cut_short=may_be_cut_short,
            has_same_seed=has_same_seed,
        )

    def _next_spec(self) -> TestSpec:
        spec, offset = self._spec, self._count
        self._count += 1
        if not (spec.is_simulated and offset):
            return spec
        return with_later_seed(spec, offset)

    def report(self, trial: Trial) -> Path:
        return rewrite_report(trial.directory, self._catalog)
