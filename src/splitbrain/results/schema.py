"""JSON schemas of splitbrain's machine-readable outputs, generated from its types.

    result.schema.json      a run's result.json
    verdict.schema.json     the output of ``run --json`` and ``check --json``
    drill.schema.json       drill.json, and the output of ``drill --json``
    experiment.schema.json  experiment.json, and the output of ``experiment --json``
    hunt.schema.json        the output of ``hunt --json`` and ``selftest --json``
    shrink.schema.json      the output of ``shrink --json`` and ``replay --json``
    verify.schema.json      the output of ``verify --json``
    sweep.schema.json       sweep.json, and the output of ``sweep --json``
    trends.schema.json      the output of ``trends --json``
    compare.schema.json     the output of ``compare --json``

The schemas are included in the package as files (``results/schemas``), so that other programs can
read them without running splitbrain. A test checks that they are up to date, and ``pytest
--rewrite`` regenerates them. Later versions may add fields, so readers should ignore unknown
fields.

splitbrain itself does not import this module.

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

from splitbrain.checkers.verdict import Anomaly, Observation, Result, Verdict
from splitbrain.contracts.documents import describe
from splitbrain.results.anomaly_kinds import KindRecord
from splitbrain.results.compare.record import Comparison
from splitbrain.results.drill.record import DrillRecord
from splitbrain.results.experiment.record import ExperimentRecord
from splitbrain.results.findings.diagnosis import Diagnosis
from splitbrain.results.findings.verification import VerifyOutput
from splitbrain.results.hunts import HuntOutput, ReplayOutput, SelftestOutput
from splitbrain.results.stored_result import StoredResult, Suspect, TriedFault
from splitbrain.results.sweeps import SweepRecord
from splitbrain.results.trends.text import TrendsOutput

VerdictOrError = Verdict | Literal["error"]


class VerdictOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The output of ``run --json`` or ``check --json`` for one run or file.

    Attributes:
        verdict: the verdict, or ``error`` if none was produced.
        summary: the first line of the verdict, or the error message.
        details: the remaining lines of the verdict: the evidence and the totals.
        reason: for an unknown verdict, a stable identifier of the reason.
        run: the run directory; null for a history file.
        seed: the seed of the run; null for a history file.
        ops: the number of client operations invoked.
        seconds: the length of the run on its substrate's clock, or the wall-clock time of the
            check.
        anomalies: the anomalies of all checkers.
        kinds: the kinds of anomaly with their counts, starting with the most harmful one.
        checkers: the result of each checker, by name.
        faults: for each kind of fault, how often it was injected, proven effective and masked.
        overlap: for ``run``, the fraction of the time in which two or more faults were active.
        server: for ``run``, the name and version of the tested servers.
        suspect: the only node on which the failure was observed, if there is one.
        tried_faults: for an invalid simulated run, the results of repeating it without individual
            faults.
        path: for ``check``, the path that was checked.
        notes: for ``check``, the data that was ignored and the assumptions that were made.
        undecided: for ``check``, what could not be decided and why, such as a key that exceeded the
            budget.
        witness: for ``check --witness`` on a file, an order of each key's operations that explains
            all results.
        unused_fields: for a history file, the number of events with each field that was not used.
        understood: for a history file with unused fields, one operation of each kind as it was read.
        never_succeeded: for a history file, the functions that were invoked but never succeeded.
        missing_writes: for ``check --txn``, the number of acknowledged writes missing from the
            final reads.
        observations: for ``check`` on a file, what the checker had to observe and what it did
            observe. For a run, each of ``checkers`` has its own.
        problems: for an invalid drill file, each error with its line number.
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
    kinds: tuple[KindRecord, ...] | msgspec.UnsetType = msgspec.UNSET
    details: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    overlap: float | msgspec.UnsetType = msgspec.UNSET
    server: str | msgspec.UnsetType = msgspec.UNSET
    suspect: Suspect | msgspec.UnsetType = msgspec.UNSET
    tried_faults: tuple[TriedFault, ...] | msgspec.UnsetType = msgspec.UNSET
    path: str | msgspec.UnsetType = msgspec.UNSET
    notes: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    undecided: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    witness: tuple[Mapping[str, Any], ...] | msgspec.UnsetType = msgspec.UNSET
    unused_fields: dict[str, int] | msgspec.UnsetType = msgspec.UNSET
    understood: list[str] | msgspec.UnsetType = msgspec.UNSET
    never_succeeded: list[str] | msgspec.UnsetType = msgspec.UNSET
    missing_writes: int | msgspec.UnsetType = msgspec.UNSET
    observations: tuple[Observation, ...] | msgspec.UnsetType = msgspec.UNSET
    problems: tuple[Mapping[str, Any], ...] | msgspec.UnsetType = msgspec.UNSET


class SeveralOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The ``--json`` output for several runs or files.

    Attributes:
        verdict: the worst verdict, in the order invalid, error, unknown, valid.
        results: the result for each run or file, in order.
    """

    verdict: VerdictOrError
    results: tuple[VerdictOutput, ...]


class ShrinkOutput(VerdictOutput, frozen=True, kw_only=True):
    """The output of ``shrink --json``, which describes the shrunk run.

    Attributes:
        faults_left: the number of faults it injects.
        nodes: the number of nodes.
        tests: the number of tests that were run while shrinking.
        failed: the number of runs of the shrunk test in which the anomaly occurred.
        tried: the total number of runs of the shrunk test.
        test: the generated pytest file.
        diagnosis: what the experiments have shown about the cause.
    """

    faults_left: int
    nodes: int
    tests: int
    failed: int
    tried: int
    test: str
    diagnosis: Diagnosis | None = None


class SweepOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The output of ``sweep --json``.

    Attributes:
        verdict: the verdict of the sweep.
        summary: the first line of the verdict.
        details: the remaining lines of the verdict.
        reason: for an unknown verdict, a stable identifier of the reason.
        run: the directory of the sweep.
        seconds: the wall-clock time of the sweep.
        anomalies: the anomalies of the failing attempt. Their ``ops`` refer to its history.
        kinds: the kinds of anomaly with their counts, starting with the most harmful one.
        faults: for each kind of fault, how often it struck in attempts that passed or failed.
        attempt: the directory of the attempt that the verdict describes, if any.
        sweep: the contents of sweep.json.
    """

    verdict: Verdict
    summary: str
    details: tuple[str, ...]
    reason: str | None
    run: str
    seconds: float
    anomalies: tuple[Anomaly, ...]
    kinds: tuple[KindRecord, ...]
    faults: Mapping[str, Any]
    attempt: str | None
    sweep: SweepRecord


class DrillOutput(DrillRecord, frozen=True, kw_only=True):
    """The contents of ``drill.json``. ``drill --json`` adds the last three fields.

    Attributes:
        name: the name of the drill.
        file: the drill's TOML file.
        directory: the directory of its outputs.
        started: the start time in UTC, in ISO 8601 format.
        command: the command line that reruns the drill.
        shard: the shard, such as ``2/4``, or empty if the drill is not sharded.
        unknown_fails: whether undecided scenarios make the drill fail.
        finished: false while the drill is running, or if it was killed.
        ci: the CI job that runs the drill.
        recorded_by: the version of splitbrain that ran the drill; null or absent before 0.2.0.
        exit: the exit code.
        verdicts: the number of runs with each verdict.
        counts: the number of scenarios with each status.
    """

    exit: int | msgspec.UnsetType = msgspec.UNSET
    verdicts: Mapping[str, int] | msgspec.UnsetType = msgspec.UNSET
    # The base class has a method of this name. The field exists only in the schema.
    counts: Mapping[str, int] | msgspec.UnsetType = msgspec.UNSET  # type: ignore[assignment]


_VERSIONS = (
    "This file has no version field. The version of the run directory is `format` in its "
    "spec.json, and this schema describes format 1."
)
SCHEMAS: Mapping[str, tuple[str, str, tuple[type, ...]]] = {
    "result": ("A run's result.json", _VERSIONS, (StoredResult,)),
    "verdict": (
        "The output of splitbrain run --json and splitbrain check --json",
        "One object on stdout. For several runs or files, it contains one result for each.",
        (VerdictOutput, SeveralOutput),
    ),
    "drill": (
        "A drill's drill.json, and the output of splitbrain drill --json",
        "Omitted fields have their default values.",
        (DrillOutput,),
    ),
    "experiment": (
        "An experiment's experiment.json, and the output of splitbrain experiment --json",
        "Omitted fields have their default values. Several experiments form the list `experiments`.",
        (ExperimentRecord,),
    ),
    "hunt": (
        "The output of splitbrain hunt --json and splitbrain selftest --json",
        "Omitted fields have their default values.",
        (HuntOutput, SelftestOutput),
    ),
    "shrink": (
        "The output of splitbrain shrink --json and splitbrain replay --json",
        "One object on stdout.",
        (ShrinkOutput, ReplayOutput),
    ),
    "verify": (
        "The output of splitbrain verify --json",
        "One object on stdout.",
        (VerifyOutput,),
    ),
    "sweep": (
        "A sweep's sweep.json, and the output of splitbrain sweep --json",
        "Omitted fields have their default values.",
        (SweepOutput, SweepRecord),
    ),
    "trends": (
        "The output of splitbrain trends --json",
        "Omitted fields have their default values.",
        (TrendsOutput,),
    ),
    "compare": (
        "The output of splitbrain compare --json",
        "Omitted fields have their default values.",
        (Comparison,),
    ),
}


_PUBLISHED_NAMES = {"StoredResult": "RunResult", "Shard": "Region"}
"""Types that have a different name in the schemas. Generated code may depend on these names."""


def schema(name: str) -> dict[str, Any]:
    """Generate one of the schemas in ``SCHEMAS``."""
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
    """Return all structs among these types, including nested ones."""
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
