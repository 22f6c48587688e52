"""``splitbrain replay``: repeats a stored run and compares the two histories."""

from __future__ import annotations

from pathlib import Path

import click
import msgspec

from splitbrain.commands.flags import JSON, LOAD, RUN, STORE, VERBOSE
from splitbrain.commands.help import Command
from splitbrain.commands.output import exit_with, print_finished, sweep_row
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.errors import CannotError, RequestError
from splitbrain.results.text import plural, visible
from splitbrain.results.verdict_layout import Entry, Form, Label


@click.command(
    "replay",
    cls=Command,
    short_help="Repeat a stored run and compare the results.",
    platforms=LINUX_AND_MACOS,
    exit_codes={
        0: "The replay matches the stored run. For a sweep, the attempt is valid.",
        1: "The replay differs. For a sweep, the attempt is invalid.",
        3: "The verdict of a sweep's attempt is unknown.",
    },
    examples=("splitbrain replay store/latest", "splitbrain replay store/latest --pdb n2@3.07"),
)
@RUN
@click.option(
    "--pdb",
    metavar="NODE@SECONDS",
    help="Stop in the Python debugger at the first line of your code that this node runs at or "
    "after this time, as in n2@3.07 or n2@1m30s. Requires a simulated run of a Python program. "
    "Default: do not stop.",
)
@STORE
@LOAD
@VERBOSE
@JSON
def command(
    run: Path, pdb: str | None, store: Path, load: tuple[str, ...], verbose: bool, as_json: bool
) -> None:
    """Repeat the stored run in the directory RUN, and compare the results.

    Replaying a simulated run must produce exactly the stored history. If the two histories differ,
    the first differing event is shown. For a run on real nodes, the same faults and operations are
    replayed, and only the verdicts are compared.

    RUN can also be a sweep or one of its attempts. The stored pytest or `splitbrain sweep` command
    then repeats the failing or given attempt, in the directory where the sweep ran. This executes
    the sweep's test, so replay only directories that you trust.
    """
    from splitbrain.campaigns.replay import replay, stored_catalog
    from splitbrain.results.stored_sweeps import is_attempt, is_sweep

    if is_sweep(run) or is_attempt(run):
        if pdb is not None:
            raise RequestError(f"--pdb requires a simulated run, but {run} belongs to a sweep")
        if load:
            raise RequestError("--load does not apply to a sweep, which has its own command")
        source = click.get_current_context().get_parameter_source("store")
        is_default = source is click.core.ParameterSource.DEFAULT
        chosen_store = None if is_default else store
        exit_with(_replay_attempt(run, chosen_store, verbose=verbose, as_json=as_json))
    if as_json and pdb is not None:
        raise click.UsageError(
            "--pdb cannot be combined with --json, because both use standard output"
        )
    replayed = replay(run, stored_catalog(run, load), store, pdb)
    difference = replayed.difference
    if as_json:
        click.echo(msgspec.json.encode(replayed.output))
    elif replayed.finished is not None:
        comparison = f"the stored run was {replayed.before}, and this replay is {replayed.now}"
        print_finished(
            replayed.finished,
            Form.of(verbose=verbose),
            [Entry(Label.DETAIL, comparison)],
            verbose_flag="--verbose",
        )
    elif difference is None:
        more = f" ({replayed.partial})" if replayed.partial else ""
        extent = "except for the wording of messages" if replayed.reworded else "byte for byte"
        click.echo(
            "the replayed history is identical to the stored one: "
            f"{plural(replayed.events, 'event')}, {extent}{more}"
        )
    else:
        click.echo(
            f"the stored and replayed histories first differ at event {difference.index}"
        )
        click.echo(f"stored  {difference.stored or '(end of history)'}")
        click.echo(f"now     {difference.repeated or '(end of history)'}")
        click.echo(f"cause   {difference.why}")
    exit_with(0 if replayed.outcome == "same" else 1)


def _replay_attempt(path: Path, store: Path | None, *, verbose: bool, as_json: bool) -> int:
    """Repeat an attempt of a sweep, and return the exit code of its verdict."""
    from splitbrain.masking import masked_command
    from splitbrain.results.stored_sweeps import read_sweep
    from splitbrain.runner.checking.evaluation import EXIT_CODES
    from splitbrain.sweeps.replay import repetition_of, run_pytest, run_sweep_command

    repetition = repetition_of(path)
    click.echo(f"repeat  {visible(masked_command(repetition.command))}", err=as_json)
    click.echo(f"in      {visible(str(repetition.directory or Path.cwd()))}", err=as_json)
    if not repetition.is_pytest:
        return run_sweep_command(repetition, store, verbose=verbose, as_json=as_json)
    directory = run_pytest(repetition, store, verbose=verbose, as_json=as_json)
    record = read_sweep(directory)
    if as_json:
        click.echo(msgspec.json.encode(sweep_row(record, directory)))
    if record.reason == "error":
        return CannotError.exit_code
    return EXIT_CODES[record.verdict or "unknown"]
