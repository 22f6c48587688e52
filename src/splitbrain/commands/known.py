"""``splitbrain known``: adds a hunt's finding to the file of known findings."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from splitbrain.commands.flags import STORE
from splitbrain.commands.help import Command
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.errors import RequestError

if TYPE_CHECKING:
    from splitbrain.results.findings.known import KnownFinding


@click.command(
    "known",
    cls=Command,
    short_help="Mark a finding as known, so that hunts fail only for new ones.",
    platforms=LINUX_AND_MACOS,
    examples=('splitbrain known etcd-stale-progress --reason "reported upstream"',),
)
@click.argument("finding")
@click.option(
    "--reason",
    metavar="TEXT",
    default="",
    help="Comment to store, such as a link to the bug report. Default: none.",
)
@click.option(
    "--known",
    "file",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="File of known findings. Default: splitbrain-known.toml.",
)
@STORE
def command(finding: str, reason: str, file: Path | None, store: Path) -> None:
    """Add a FINDING to the file of known findings, which you can commit.

    FINDING is the ID that a hunt or pytest --splitbrain-sweep printed. Later ones still list it, but
    exit with 0 unless they also have a new finding. To stop accepting a finding, delete its entry
    from the file.
    """
    from splitbrain.results.findings.known import DEFAULT_FILE, append_known

    entry = _entry_for(finding, store, reason)
    path = file or DEFAULT_FILE
    if not append_known(path, entry):
        click.echo(f"{entry.id} is already in {path}")
        return
    click.echo(f"added {entry.id} to {path}")
    symptoms = ", ".join(entry.symptoms)
    click.echo(f"note    this also hides any new bug whose only symptoms are {symptoms}")


def _entry_for(finding: str, store: Path, reason: str) -> KnownFinding:
    from splitbrain.results.findings.known import KnownFinding
    from splitbrain.results.findings.lookup import hunt_finding, with_record
    from splitbrain.results.stored_sweeps import site_finding

    if at_call_site := site_finding(finding, store):
        _, site = at_call_site
        return site.as_known(reason)
    located = hunt_finding(finding, store)
    if located is None:
        raise RequestError(
            f"{finding!r} is not a finding of a hunt or a sweep in {store}. Pass the ID that it "
            "printed, or HUNT_DIRECTORY/ID"
        )
    found = with_record(located[1], located[0])
    return KnownFinding(
        id=found.key,
        system=found.spec.system,
        symptoms=(*found.pattern.symptoms, *found.pattern.effects),
        needs=found.diagnosis.needs if found.diagnosis else (),
        reason=reason,
    )
