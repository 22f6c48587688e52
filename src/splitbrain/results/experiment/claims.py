"""A Markdown page of claims with the outcome of each, from many experiments.

Each experiment has a row in the table, and a section that begins with a comment.  So one experiment
can be repeated without the others, whose rows and sections stay as they are::

    | [Two are twice as fast.](#two) | *refuted* | two: throughput 1.1, not at least 2 |

    <!-- splitbrain experiment two.toml -->
    ## two
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Sequence
from pathlib import Path

import msgspec

from splitbrain.errors import RequestError
from splitbrain.results.experiment.outcome_text import headline, ranking_text
from splitbrain.results.experiment.record import ExperimentRecord
from splitbrain.results.runs import write_bytes
from splitbrain.results.text import plural, shorten, visible

_TITLE = "# Claims, put to the test"
_MADE_BY = "Made by `splitbrain experiment"
_HEAD = "| claim | outcome | when, or what was found |\n| --- | --- | --- |"
_LINE_MAX = 200
"""Characters of the last column; the section has the full text."""
_ESCAPES = str.maketrans({mark: f"\\{mark}" for mark in "\\`*_[]<>|#"})
_MARKER = re.compile(r"^<!-- splitbrain experiment (.+) -->\n", re.MULTILINE)
_ROW = re.compile(r"^\| \[.*(?<!\\)\]\(#([^)]*)\) \| .*$", re.MULTILINE)


class Entry(msgspec.Struct, frozen=True):
    """What the page says about one experiment.

    Attributes:
        anchor: of its section; unique on the page.
        file: the TOML file of the experiment.
        row: its row in the table.
        section: its text, beginning with the heading.
    """

    anchor: str
    file: str
    row: str
    section: str


def read_claims(path: Path) -> tuple[Entry, ...]:
    """The entries of a page; none if it does not exist yet.

    Raises:
        RequestError: the file is no such page, and must not be overwritten.
    """
    try:
        text = path.read_text("utf-8")
    except FileNotFoundError:
        if path.parent.is_dir():
            return ()
        raise RequestError(f"--claims {path}: its directory is not there") from None
    except (OSError, UnicodeDecodeError):
        text = "no text"
    if text and not text.startswith(f"{_TITLE}\n\n{_MADE_BY}"):
        raise RequestError(
            f"--claims {path}: this file was not made by splitbrain experiment, and is left as it is"
        )
    head, *sections = _MARKER.split(text)
    rows = {row[1]: row[0] for row in _ROW.finditer(head)}
    pairs = zip(rows.items(), sections[::2], sections[1::2], strict=False)
    return tuple(
        Entry(anchor, shlex.split(file)[0], row, section.strip())
        for (anchor, row), file, section in pairs
    )


def write_claims(
    path: Path,
    record: ExperimentRecord,
    *,
    file: str = "",
    shipped: Collection[str] = (),
) -> None:
    """Write the outcome of one experiment into the page, and keep the other entries.

    Args:
        path: of the page.
        record: of the experiment.
        file: the name of the experiment's file on the page; by default the one that the user gave.
        shipped: the files that ``splitbrain experiment --claims`` runs by default.

    Raises:
        RequestError: the file is not such a page.
        HostError: it cannot be written.
    """
    entry = entry_of(record, file or record.file)
    entries = {entry.anchor: entry for entry in read_claims(path)} | {entry.anchor: entry}
    positions = {name: position for position, name in enumerate(shipped)}
    ordered = sorted(
        entries.values(), key=lambda entry: positions.get(entry.file, len(positions))
    )
    write_bytes(path, claims_page(path, ordered, shipped).encode())


def claims_page(path: Path, entries: Sequence[Entry], shipped: Collection[str] = ()) -> str:
    """The page as text: a table of all claims, then a section with the figures of each."""
    files = [entry.file for entry in entries]
    listed_files = [] if set(files) == set(shipped) else files
    all_command = shlex.join(["splitbrain", "experiment", *listed_files, "--claims", str(path)])
    single_command = shlex.join(["splitbrain", "experiment", files[0], "--claims", str(path)])
    introduction = f"Made by `{_code(all_command)}`"
    introduction += (
        f"; `{_code(single_command)}` runs one of them anew and leaves the others"
        if files[1:]
        else ""
    )
    rows = "\n".join(entry.row for entry in entries)
    parts = [
        _TITLE,
        f"{introduction}. Every history behind these figures was checked.",
        f"{_HEAD}\n{rows}",
        *(
            f"<!-- splitbrain experiment {_quoted_file(entry.file)} -->\n{entry.section}"
            for entry in entries
        ),
    ]
    return "\n\n".join(parts) + "\n"


def entry_of(record: ExperimentRecord, file: str) -> Entry:
    """The page's entry on an experiment."""
    claim, outcome, reason = _outcome(record)
    anchor = "".join(char for char in record.name.lower() if char.isalnum() or char in "-_")
    sentences = [f"**{outcome.capitalize()}**: {_escape(reason)}."]
    if outcome == "holds if" and record.judged:  # otherwise the reason contains the figures
        medians = _escape("; ".join(record.judged.found))
        sentences.append(f"Medians over {plural(len(record.seeds), 'seed')}: {medians}.")
    parts = [
        f"## {_escape(record.name)}",
        f"> {_escape(claim)}",
        " ".join(sentences),
        f"All figures: `splitbrain experiment {_code(file)}`",
    ]
    return Entry(
        anchor=anchor,
        file=file,
        row=f"| [{_escape(claim)}](#{anchor}) | *{outcome}* | {_escape(shorten(reason, _LINE_MAX))} |",
        section="\n\n".join(parts),
    )


def _outcome(record: ExperimentRecord) -> tuple[str, str, str]:
    """Claim, outcome and reason; unexpected verdicts take precedence over the claim."""
    _, outcome, sentence = headline(record)
    judged = record.judged
    claim = judged.claim if judged else record.question or record.name
    if judged and outcome == judged.outcome:
        return claim, outcome, "; ".join(judged.found) if outcome == "holds" else judged.words
    return claim, outcome, sentence if judged or outcome != "done" else ranking_text(record)


def _escape(text: str) -> str:
    """Plain text, escaped for Markdown."""
    return visible(text).translate(_ESCAPES).replace("\n", " ")


def _quoted_file(file: str) -> str:
    """A file's name, quoted for a command line, and without the end of an HTML comment."""
    return shlex.quote(_code(file).replace("-->", ""))


def _code(text: str) -> str:
    """Text for a code span, without backticks."""
    return visible(text).replace("`", "").replace("\n", " ")
