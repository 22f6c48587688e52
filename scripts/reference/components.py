"""The pages that list options, faults, sequences, workloads, anomaly kinds and seeded bugs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import groupby

from scripts.reference.markdown import code_list, docstring, inline, sentence, table
from splitbrain import Shape
from splitbrain.checkers.kind_descriptions import DESCRIPTIONS, ORDER_SUFFIXES, UNKNOWN_REASONS
from splitbrain.commands.listing import needs_text
from splitbrain.commands.option_listing import by_owner, entries
from splitbrain.runner.catalog import builtin
from splitbrain.runner.faults import described_faults

OPTIONS_INTRODUCTION = """
Set an option with `--option NAME=VALUE` on the command line, with `options = { NAME = VALUE }` in a
drill, or with `options={"NAME": VALUE}` in Python. Separate the items of a list with commas. An
unknown name or an invalid value is rejected before the run starts. minitikv and the TiKV client have
[further options](../minitikv/options.md).

`splitbrain list options` prints the common options, and `--all` prints every one.
`--system postgres` adds the options of that system and omits those of others, and `--load`
adds [the options that a plugin defines](../guides/plugins.md#options). With `--json`, each
option has the keys `name`, `description`, `owner`, `type`, `values`, `minimum`, `maximum`,
`default` and `systems`.

The *server settings* in a system's section set the setting of that name on the servers that
splitbrain starts. `splitbrain list options --system NAME` prints the values that hunts try.
"""
MINITIKV_OPTIONS_INTRODUCTION = """
These options configure minitikv and its clients. The [general options](../reference/options.md) also
apply, and that page explains how to set them. The options that only tune minitikv are listed by name.
`splitbrain list options --system minitikv` prints their values, defaults and descriptions.
"""
MINITIKV_FAULTS_INTRODUCTION = """
minitikv has these faults in addition to the [general ones](../reference/faults.md). Some of them
require a particular [cluster layout](README.md#cluster-layout). The docstring of each fault in
`splitbrain.systems.minitikv.faults` describes how its effect is confirmed, and how it ends.
"""
FAULTS_INTRODUCTION = """
Pass these names to `--nemesis`, or use them in a [schedule](../reference/fault-timing.md#schedules).
See [Fault targets and timing](fault-timing.md) for where and when they strike, and
[Fault models](../reference/fault-models.md#proof-of-effect) for the rules of all proofs.
minitikv has [further faults](../minitikv/faults.md). `splitbrain list faults` prints a one-line
summary of each fault that `--nemesis` accepts.

The *link parameters* are {link_parameters}.
When a fault that delays, drops, duplicates or corrupts messages ends,
they are delivered normally again.
"""
SEQUENCES_INTRODUCTION = """
Pass these names to `--sequence`, or to `sequences` in a drill or in Python. See
[Fault sequences](../reference/sequence-details.md) for how they are played, and how to write one.

`splitbrain list sequences --load FILE` also lists a plugin's sequences. With `--json`, each has the
keys `name`, `description`, `needs`, `uses`, `min_nodes`, `presets`, `crash_points`,
`stops_majority` and `spares_leader`. A sequence injects the faults in `uses` only if the test supports
them, and a hunt supplies its `presets`.
"""
WORKLOADS_INTRODUCTION = """
A workload defines the operations that clients perform, and how the results are checked. It is the
first argument of `splitbrain run`. See [Choosing a workload](../guides/running.md#choosing-a-workload)
for a short list, and [Options](options.md) for the settings of each workload.
"""
ANOMALIES_INTRODUCTION = """
Each anomaly in an [invalid verdict](../concepts/verdicts.md#invalid) has one of these kinds. The kind
is the `kind` field in JSON output, and the value for `kinds` in a drill. Plugins and simulated
[invariants](../reference/simulation.md#invariants) can report additional kinds.
"""
BUGS_INTRODUCTION = """
These deliberate bugs show that splitbrain detects what it claims to detect. `--bug NAME` enables one.
Each is a subclass that overrides a single method of the correct code, so the correct code contains no
switches for them. `splitbrain selftest`
[hunts for all of them](../reference/hunts.md#testing-the-hunt).

`splitbrain list bugs` prints the command that detects each bug, and how many of 20 seeds do so.
The docstring of each subclass in `splitbrain.cluster.bugs` explains why the bug is wrong,
and which faults reveal it.
"""
LINK_PARAMETERS = Shape.__struct_fields__
LINK_HEALING = " When the fault ends, messages are delivered normally again."
"""A sentence that the introduction has once for all faults."""
SERVER_SETTING = re.compile(
    r"The \S+ setting of the servers that splitbrain starts\.( Hunts try .*)?"
)
"""The description of an option that only passes its value to a server."""
MINITIKV_TUNING = ("minitikv stores", "minitikv placement driver", "minitikv clients")
"""The groups of options that are listed only by name."""


def options_page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield from ("# Options", OPTIONS_INTRODUCTION)
    yield from _option_tables(of_minitikv=False)


def minitikv_options_page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield from ("# Options of minitikv", MINITIKV_OPTIONS_INTRODUCTION)
    yield from _option_tables(of_minitikv=True)


def _option_tables(*, of_minitikv: bool) -> Iterator[str]:
    for owner, group in by_owner(entries(builtin())).items():
        if owner.startswith("minitikv") != of_minitikv:
            continue
        yield f"## {owner}"
        if owner in MINITIKV_TUNING:
            yield f"{code_list(entry.name for entry in group)}."
            continue
        settings = [
            entry.name for entry in group if SERVER_SETTING.fullmatch(entry.option.description)
        ]
        rows = [
            (
                f"`{entry.name}`",
                inline(entry.option.values_text()),
                inline(entry.default_text),
                sentence(entry.option.description),
            )
            for entry in group
            if entry.name not in settings
        ]
        if rows:
            yield table(("Option", "Values", "Default", "Description"), rows)
        if settings:
            yield f"Server settings: {code_list(settings)}."


def faults_page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield from (
        "# Faults",
        FAULTS_INTRODUCTION.format(link_parameters=code_list(LINK_PARAMETERS)),
    )
    yield from _fault_sections(of_minitikv=False)


def minitikv_faults_page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield from ("# Faults of minitikv", MINITIKV_FAULTS_INTRODUCTION)
    yield from _fault_sections(of_minitikv=True)


def _fault_sections(*, of_minitikv: bool) -> Iterator[str]:
    bundled = described_faults(builtin().systems)
    faults = {
        name: fault
        for name, fault in sorted({**bundled.injectors, **bundled.nemeses}.items())
        if ("minitikv" in fault.__module__) == of_minitikv
    }
    for name, fault in faults.items():
        yield f"## {name}"
        for block in docstring(fault.__doc__ or fault.description):
            if not (of_minitikv and block.startswith("To confirm")):
                yield block.replace(LINK_HEALING, "")
        if name not in bundled.nemeses:
            yield "This fault can be used only in a schedule, not with `--nemesis`."
        required = fault.required_parameters
        if required:
            yield f"A schedule entry must set {code_list(required)}."
        optional = [key for key in fault.optional_parameters or () if key not in required]
        if set(LINK_PARAMETERS) <= {*required, *optional}:
            others = code_list(key for key in optional if key not in LINK_PARAMETERS)
            yield f"It accepts the link parameters, and also {others}."
        elif optional:
            yield f"Its optional parameters are {code_list(optional)}."


def sequences_page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield from ("# Sequences", SEQUENCES_INTRODUCTION)
    rows = [
        (
            f"`{name}`",
            sentence(each.description) + " It steps through crash points." * each.crash_points,
            needs_text(each),
        )
        for name, each in builtin().sequences.items()
    ]
    yield table(("Sequence", "Description", "Needs"), rows)


def workloads_page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield from ("# Workloads", WORKLOADS_INTRODUCTION)
    for name, factory in sorted(builtin().workloads.items()):
        yield f"## {name}"
        yield from docstring(getattr(factory, "func", factory).__doc__)


def anomalies_page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield from ("# Anomalies", ANOMALIES_INTRODUCTION)
    for category, kinds in groupby(DESCRIPTIONS, lambda kind: DESCRIPTIONS[kind].category):
        yield f"## {category}"
        rows = [
            (
                f"`{kind}`",
                inline(DESCRIPTIONS[kind].title),
                inline(DESCRIPTIONS[kind].description),
            )
            for kind in kinds
        ]
        yield table(("Kind", "Headline", "Description"), rows)
        for suffix in ORDER_SUFFIXES.values():
            if suffix.category == category:
                yield inline(suffix.description)
    yield "## Reasons for an unknown verdict"
    yield "The reason is the `reason` field in JSON output."
    rows = [
        (f"`{name}`", sentence(reason.meaning), sentence(reason.advice))
        for name, reason in UNKNOWN_REASONS.items()
    ]
    yield table(("Reason", "Meaning", "What to do"), rows)


def bugs_page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield from ("# Seeded bugs", BUGS_INTRODUCTION)
    rows = [
        (f"`{name}`", sentence(next(docstring(bug.story)).removeprefix("Bug: ")))
        for name, bug in sorted(builtin().systems["minitikv"]().bugs.items())
    ]
    yield table(("Bug", "Behavior"), rows)
