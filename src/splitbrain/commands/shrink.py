"""``splitbrain shrink``: searches for the cause of a finding, and for a smaller test."""

from __future__ import annotations

import json
import shlex
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from splitbrain.commands.flags import JSON, LOAD, MINUTES, STORE, VERBOSE
from splitbrain.commands.help import Command
from splitbrain.commands.output import LiveLine, exit_with, run_row, shrunk_text
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.results.text import one_line_command, plural
from splitbrain.results.verdict_layout import Entry, Form, Label, paragraph

if TYPE_CHECKING:
    from splitbrain.campaigns.shrink.execution import SmallRun
    from splitbrain.results.hunts import Shrunk


@click.command(
    "shrink",
    cls=Command,
    short_help="Find the cause of a failure, and a minimal test.",
    platforms=LINUX_AND_MACOS,
    exit_codes={0: "The anomaly was reproduced.", 4: "The anomaly could not be reproduced."},
    groups={
        "Search": ("--minutes", "--attempts", "--kind", "--load"),
        "Output": ("--results-dir", "--verbose", "--json"),
    },
    examples=("splitbrain shrink store/latest --minutes 2",),
)
@click.argument("finding", metavar="FINDING")
@click.option(
    "--minutes",
    type=MINUTES,
    metavar="MINUTES",
    default=5,
    show_default=True,
    help="Time limit for the search: CPU time for a simulated run, which takes longer on a busy "
    "machine, and wall-clock time on real nodes. Accepts units, as in 90s or 5m.",
)
@click.option(
    "--attempts",
    type=click.IntRange(min=1),
    metavar="N",
    default=5,
    show_default=True,
    help="On real nodes, the maximum number of runs of each candidate test, and the number of runs "
    "that measure the failure rate. Tests that are compared to establish the cause get up to three "
    "times as many.",
)
@click.option(
    "--kind",
    metavar="KIND",
    default="",
    help="Kind of anomaly that the smaller test must have, such as stale-read. Default: the most "
    "harmful kind in the run.",
)
@STORE
@LOAD
@VERBOSE
@JSON
def command(
    finding: str,
    minutes: float,
    attempts: int,
    kind: str,
    store: Path,
    load: tuple[str, ...],
    verbose: bool,
    as_json: bool,
) -> None:
    """Search for the cause of FINDING, and for a smaller test that shows it.

    FINDING is the directory of a failed run, or the ID of a finding of the hunt in the results
    directory.

    The search repeats the test with fewer and weaker faults, and without the system's settings. It
    then removes as many nodes, clients and operations as it can. It writes a report of the smaller
    test and a pytest file, and states which faults the failure needs, with the counts of the runs.
    If those counts are too low, it states that the cause is not established.
    """
    import msgspec

    from splitbrain.campaigns.shrink.merged_tests import add_merged_tests
    from splitbrain.campaigns.shrink.stored import shrink_subject
    from splitbrain.campaigns.subjects import locate, merged_into, subject_of
    from splitbrain.results.stored_sweeps import reject_sweep
    from splitbrain.runner.printed_verdict import printed_verdict

    merged = [] if kind else merged_into(finding, store)
    directory, kind = locate(finding, store, kind)
    reject_sweep(directory, "shrink")
    subject = subject_of(directory, load, kind)
    live = LiveLine(sys.stderr)
    start_s = time.monotonic()

    def progress(best: Shrunk) -> None:
        text = f"{plural(best.tries, 'test')}: {shrunk_text(best)}"
        live.show(text, time.monotonic() - start_s)

    result = shrink_subject(
        subject, store, seconds=60 * minutes, attempts=attempts, progress=progress, kind=kind
    )
    live.clear()
    if merged:
        add_merged_tests(result.test, merged, lambda _: subject.catalog)
    shrunk = result.shrunk
    is_real = not shrunk.spec.is_simulated  # then the returned run has reproduced the anomaly
    if as_json:
        row = {
            **run_row(result.finished),
            "faults_left": shrunk.faults,
            "nodes": shrunk.nodes,
            "tests": shrunk.tries,
            "failed": result.failed,
            "tried": result.tried,
            "test": str(result.test),
            "diagnosis": msgspec.to_builtins(result.diagnosis),
        }
        click.echo(json.dumps(row))
    else:
        entries = list(_entries(result, finding if merged else str(result.finished.directory)))
        form = Form.of(verbose=verbose)
        click.echo(printed_verdict(result.finished, form, entries, verbose_flag="--verbose"))
    exit_with(0 if result.failed or is_real else 4)


def _entries(result: SmallRun, target: str) -> Iterator[Entry]:
    """Yield what the search adds to the verdict of its run. ``target`` is for ``verify``."""
    shrunk, diagnosis = result.shrunk, result.diagnosis
    yield from paragraph(Label.CAUSE, diagnosis.statement)
    tests = plural(shrunk.tries, "test")
    yield Entry(Label.TESTED, f"shrunk to {shrunk_text(shrunk)} after {tests}")
    if result.tried and not shrunk.spec.is_simulated:
        yield Entry(
            "", f"the shrunk test fails in {result.failed} of {plural(result.tried, 'run')}"
        )
    for position, question in enumerate(diagnosis.unsettled):
        yield Entry("" if position else Label.UNTESTED, question)
    yield Entry(
        Label.NEXT, f"after you fix the bug: {shlex.join(('splitbrain', 'verify', target))}"
    )
    yield Entry("", f"to keep a pytest test for the bug: copy {result.test}")
    if result.finished.repeat_command:
        yield Entry(
            "", f"to repeat it: {one_line_command(result.finished.repeat_command)}", Form.FULL
        )
