"""Published JSON schemas of what splitbrain writes for other programs, generated from its own types.

    result.schema.json    a run's result.json
    verdict.schema.json   what ``run --json`` and ``check --json`` print
    drill.schema.json     a drill's drill.json, and what ``drill --json`` prints
    experiment.schema.json  an experiment's experiment.json, and what ``experiment --json`` prints
    hunt.schema.json      what ``hunt --json`` and ``selftest --json`` print
    shrink.schema.json    what ``shrink --json`` and ``replay --json`` print
    trends.schema.json    what ``trends --json`` prints
    compare.schema.json   what ``compare --json`` prints

They ship with the package as files (``results/schemas``), so that other programs can read them without
running this one.  A test generates them again and compares (``pytest --rewrite`` writes them).
Fields may be added: readers ignore those that they do not know.

    >>> load("result")["$id"]
    'urn:splitbrain:schema:result'
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from importlib import resources
from typing import Any, Literal

import msgspec
import msgspec.inspect

from splitbrain.checkers.verdict import Anomaly, Result, Verdict
from splitbrain.contracts.documents import describe
from splitbrain.results.compare.record import Comparison
from splitbrain.results.drill.record import DrillRecord
from splitbrain.results.experiment.record import ExperimentRecord
from splitbrain.results.hunts import HuntOutput, ReplayOutput, SelftestOutput
from splitbrain.results.stored_result import StoredResult, TriedFault
from splitbrain.results.trends.text import TrendsOutput

VerdictOrError = Verdict | Literal["error"]


class VerdictOutput(msgspec.Struct, frozen=True, kw_only=True):
    """What ``run --json`` or ``check --json`` says of one run or file.

    Attributes:
        verdict: the verdict, or ``error`` where there is none.
        summary: the verdict or the error in one sentence.
        reason: for unknown, a fixed word.
        run: the run directory; null for a history file.
        seed: of the run; null for a history file.
        ops: how many client operations were invoked.
        seconds: length of the run on its substrate's clock, or wall time that checking took.
        anomalies: of all checkers, in one list.
        checkers: each checker's answer, by name.
        faults: for each kind of fault, how often it was applied, shown effective, masked.
        overlap: for ``run``: the share of the time in which two faults or more were open at once.
        server: for ``run``: the name and version of the tested servers.
        tried_faults: of an invalid run in simulation: faults without which it was repeated.
        path: for ``check``: the path that was checked.
        notes: for ``check``: what was left out, or assumed where the file does not say.
        undecided: for ``check``: what was left open, such as each key over the budget, with the reason.
        witness: for ``check --witness`` of a file: an order of each key that explains all results.
        missing_writes: for ``check --txn``: how many acknowledged writes the last reads are missing.
        problems: for an error in a drill's file: each mistake with its line.
    """

    verdict: VerdictOrError
    summary: str
    reason: str | None
    run: str | None
    seed: int | None
    ops: int
    seconds: float | None
    anomalies: tuple[Anomaly, ...]
    checkers: Mapping[str, Result]
    faults: Mapping[str, Any]
    overlap: float | msgspec.UnsetType = msgspec.UNSET
    server: str | msgspec.UnsetType = msgspec.UNSET
    tried_faults: tuple[TriedFault, ...] | msgspec.UnsetType = msgspec.UNSET
    path: str | msgspec.UnsetType = msgspec.UNSET
    notes: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    undecided: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    witness: tuple[Mapping[str, Any], ...] | msgspec.UnsetType = msgspec.UNSET
    missing_writes: int | msgspec.UnsetType = msgspec.UNSET
    problems: tuple[Mapping[str, Any], ...] | msgspec.UnsetType = msgspec.UNSET


class SeveralOutput(msgspec.Struct, frozen=True, kw_only=True):
    """What ``--json`` says of several runs or files.

    Attributes:
        verdict: the worst: invalid, error, unknown, valid.
        results: one for each, in order.
    """

    verdict: VerdictOrError
    results: tuple[VerdictOutput, ...]


class ShrinkOutput(VerdictOutput, frozen=True, kw_only=True):
    """What ``shrink --json`` says of the small run.

    Attributes:
        faults_left: how many faults it injects.
        nodes: how many it has.
        tests: how many were run to find it.
        failed: in how many of its runs the anomaly came.
        tried: how many runs of it there were.
        test: the pytest file.
    """

    faults_left: int
    nodes: int
    tests: int
    failed: int
    tried: int
    test: str


class DrillOutput(DrillRecord, frozen=True, kw_only=True):
    """A drill: ``drill.json``, and, with three fields more, what ``drill --json`` prints.

    Attributes:
        name: of the drill.
        file: the TOML file that describes it.
        directory: where its outputs lie.
        started: UTC, ISO 8601.
        command: the command line that runs it again.
        shard: such as ``2/4``; empty if it is whole.
        unknown_fails: whether undecided scenarios make the drill fail.
        finished: false while it goes on, and for ever if it was killed.
        ci: the CI job that runs it.
        exit: the exit code.
        verdicts: how many runs gave which verdict.
        counts: how many scenarios have which status.
    """

    exit: int | msgspec.UnsetType = msgspec.UNSET
    verdicts: Mapping[str, int] | msgspec.UnsetType = msgspec.UNSET
    # The base has a method of this name; the field exists only in the schema.
    counts: Mapping[str, int] | msgspec.UnsetType = msgspec.UNSET  # type: ignore[assignment]


_VERSIONS = (
    "A file has no version of its own: `format` in spec.json, beside it, tells the version of the "
    "run directory, and this schema is that of format 1."
)
SCHEMAS: Mapping[str, tuple[str, str, tuple[type, ...]]] = {
    "result": ("A run's result.json", _VERSIONS, (StoredResult,)),
    "verdict": (
        "What splitbrain run --json and splitbrain check --json print",
        "One object on stdout; over several runs or files, one that holds the others.",
        (VerdictOutput, SeveralOutput),
    ),
    "drill": (
        "A drill's drill.json, and what splitbrain drill --json prints",
        "Fields that are left out have their default.",
        (DrillOutput,),
    ),
    "experiment": (
        "An experiment's experiment.json, and what splitbrain experiment --json prints",
        "Fields that are left out have their default. Of several, `experiments` holds the list.",
        (ExperimentRecord,),
    ),
    "hunt": (
        "What splitbrain hunt --json and splitbrain selftest --json print",
        "Fields that are left out have their default.",
        (HuntOutput, SelftestOutput),
    ),
    "shrink": (
        "What splitbrain shrink --json and splitbrain replay --json print",
        "One object on stdout.",
        (ShrinkOutput, ReplayOutput),
    ),
    "trends": (
        "What splitbrain trends --json prints",
        "Fields that are left out have their default.",
        (TrendsOutput,),
    ),
    "compare": (
        "What splitbrain compare --json prints",
        "Fields that are left out have their default.",
        (Comparison,),
    ),
}


_PUBLISHED_NAMES = {"StoredResult": "RunResult", "Shard": "Region"}
"""The names of types in the schemas, where they differ; generated code may refer to them."""


def schema(name: str) -> dict[str, Any]:
    """The schema of that name (see ``SCHEMAS``), generated from the types."""
    title, description, kinds = SCHEMAS[name]
    refs, definitions = msgspec.json.schema_components(kinds, ref_template="#/$defs/{name}")
    for struct in _structs_in(msgspec.inspect.multi_type_info(kinds)):
        describe(definitions[struct.__name__], struct)
    text = json.dumps([refs, definitions])
    for kind, published in _PUBLISHED_NAMES.items():
        text = re.sub(rf'(?<=["/]){kind}(?=")', published, text)
    refs, definitions = json.loads(text)
    top = refs[0] if len(refs) == 1 else {"anyOf": list(refs)}
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "$id": f"urn:splitbrain:schema:{name}",
        "title": title,
        "description": description,
        **top,
        "$defs": dict(sorted(definitions.items())),
    }


def _structs_in(types: Iterable[msgspec.inspect.Type]) -> set[type]:
    """The structs among these types, and those that they contain at any depth."""
    structs: set[type] = set()
    pending: list[Any] = list(types)
    while pending:
        item = pending.pop()
        if isinstance(item, msgspec.inspect.StructType):
            if item.cls not in structs:
                structs.add(item.cls)
                pending += item.fields
        elif isinstance(item, msgspec.Struct):
            pending += msgspec.structs.astuple(item)
        elif isinstance(item, tuple):
            pending += item
    return structs


def text_of(name: str) -> str:
    return json.dumps(schema(name), indent=2, ensure_ascii=False) + "\n"


def load(name: str) -> dict[str, Any]:
    file = resources.files(__package__).joinpath("schemas", f"{name}.schema.json")
    document: dict[str, Any] = json.loads(file.read_text(encoding="utf-8"))
    return document
