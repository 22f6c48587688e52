"""Makes runs in simulation in a separate process, and prints a line of JSON for each.

    python campaign.py '{"store": "/tmp/x", "megabytes": 17, "workload": "register", "seeds": [1, 2]}'

Each run is made like ``splitbrain run`` does: spec, run directory, verdict by its files, report.  The
line has its results and the SHA-256 of the three files that must be the same in each repetition.

As a module it starts such processes, and compares the results of two of them.
"""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

FILES = ("history.jsonl", "faults.jsonl", "events.jsonl")
ELECTING = ("pre_candidate", "candidate", "leader")


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The runs of one process.

    Attributes:
        megabytes: of small objects, which are made before splitbrain is imported, and half of which are
            freed again: so no two processes have the same heap.
        nemesis: package names; ``("all",)`` as in ``--nemesis all``.
    """

    store: str
    workload: str
    seeds: tuple[int, ...]
    megabytes: int = 1
    nemesis: tuple[str, ...] = ("all",)
    time_limit_s: float = 60.0
    options: dict[str, str | int | float | bool] = {}
    nodes: tuple[str, ...] = ("n1", "n2", "n3", "n4", "n5")
    load: tuple[str, ...] = ()
    bugs: tuple[str, ...] = ()


class RunSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The results of one run.

    Attributes:
        healed: how many operations succeeded that were invoked after the last fault.
        hashes: file name -> SHA-256.
        elected: the times in ns of won elections.
        disturbed: (node, kind, time_ns) of each step towards a further election after the first.
    """

    workload: str
    seed: int
    verdict: str
    summary: str
    succeeded: int
    healed: int
    faults: int
    hashes: dict[str, str]
    elected: tuple[int, ...]
    disturbed: tuple[tuple[str, str, int], ...]


def start(request: Request, hash_seed: str) -> subprocess.Popen[str]:
    """Start a new process with this PYTHONHASHSEED."""
    return subprocess.Popen(
        [sys.executable, __file__, msgspec.json.encode(request).decode()],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def wait_for(process: subprocess.Popen[str], timeout_s: float = 3000) -> dict[int, RunSummary]:
    """Wait for the end of a process; returns its results by seed."""
    try:
        out, err = process.communicate(timeout=timeout_s)
    finally:
        process.kill()
    assert process.returncode == 0, f"exit {process.returncode}: {err[-2000:]}"
    lines = [msgspec.json.decode(line, type=RunSummary) for line in out.splitlines()]
    return {line.seed: line for line in lines}


def run_twice(request: Request) -> tuple[dict[int, RunSummary], dict[int, RunSummary]]:
    """Make the same runs in two processes that differ as much as possible.

    The second process has another hash seed and heap, and uses the seeds in the opposite order: a run
    must not depend on what earlier runs have left in the process.
    """
    first = wait_for(start(request, "1"))
    second_request = msgspec.structs.replace(
        request,
        store=f"{request.store}-again",
        megabytes=65 - request.megabytes,
        seeds=request.seeds[::-1],
    )
    return first, wait_for(start(second_request, "4242"))


def differences(first: dict[int, RunSummary], second: dict[int, RunSummary]) -> list[str]:
    """The files that differ, by seed."""
    assert sorted(first) == sorted(second)
    return [
        f"seed {seed}: {name} differs"
        for seed in sorted(first)
        for name in FILES
        if first[seed].hashes[name] != second[seed].hashes[name]
    ]


def check(request: Request) -> None:
    """Check that no run is invalid; a few may be unknown, as faults may leave too much unanswered.

    Slow stores (50 ms to apply) commit only some 250 pessimistic transactions a minute.
    """
    runs = wait_for(start(request, "7"))
    assert sorted(runs) == sorted(request.seeds)
    invalid_runs = [
        (run.seed, run.summary) for run in runs.values() if run.verdict == "invalid"
    ]
    assert invalid_runs == []
    unknown_summaries = [run.summary for run in runs.values() if run.verdict == "unknown"]
    assert all(text.startswith(("refused:", "no effect:")) for text in unknown_summaries), (
        unknown_summaries
    )
    assert len(unknown_summaries) * 5 <= len(runs)
    assert all(run.succeeded > 200 and run.healed > 0 for run in runs.values())


def _ballast(megabytes: int) -> list[Any]:
    """Small objects, every second of which is freed again."""
    objects: list[Any] = [[str(number)] for number in range(megabytes * 8_000)]
    for number in range(0, len(objects), 2):
        objects[number] = None
    return objects


def _main(request: Request) -> None:
    from splitbrain.contracts.spec import TestSpec
    from splitbrain.runner import catalog as catalogs
    from splitbrain.runner.resolve import inside_model

    catalog = catalogs.load(request.load, catalogs.builtin())
    for seed in request.seeds:
        spec = TestSpec(
            workload=request.workload,
            substrate="sim",
            nodes=request.nodes,
            seed=seed,
            time_limit_s=request.time_limit_s,
            options=request.options,
            load=request.load,
            bugs=request.bugs,
            nemesis=request.nemesis,
        )
        if request.nemesis == ("all",):
            inside = inside_model(spec, catalog)
            options = {**spec.options, "required-faults": "none"}
            spec = msgspec.structs.replace(spec, nemesis=inside, options=options)
        summary = _run(spec, catalog, Path(request.store))
        sys.stdout.write(msgspec.json.encode(summary).decode() + "\n")
        sys.stdout.flush()


def _run(spec: Any, catalog: Any, store: Path) -> RunSummary:
    from splitbrain.results.runs import read_run
    from splitbrain.runner.run import run as run_test

    finished = run_test(spec, catalog, store=store)
    run = read_run(finished.directory)
    elected = [e["time_ns"] for e in run.events if e["kind"] == "leader"]
    return RunSummary(
        workload=spec.workload,
        seed=spec.seed,
        verdict=finished.verdict,
        summary=finished.sentence,
        succeeded=sum(1 for op in run.history if op.type == "ok"),
        healed=_successes_after_faults(run.history, run.faults),
        faults=sum(1 for fault in run.faults if fault.f.startswith("start-")),
        hashes={name: _sha256(finished.directory / name) for name in FILES},
        elected=tuple(elected),
        disturbed=tuple(_further_elections(run.events, elected)),
    )


def _successes_after_faults(history: Sequence[Any], faults: Sequence[Any]) -> int:
    """How many operations succeeded that were invoked after the end of the last fault."""
    last_fault_ns = max((fault.time_ns for fault in faults), default=0)
    invoked_ns: dict[Any, int] = {}
    succeeded = 0
    for op in history:
        if op.type == "invoke":
            invoked_ns[op.process] = op.time_ns
        elif op.type == "ok":
            succeeded += invoked_ns[op.process] > last_fault_ns
    return succeeded


def _further_elections(
    events: Sequence[Any], elected: Sequence[int]
) -> Sequence[tuple[str, str, int]]:
    """Steps towards an election after the first won one."""
    if not elected:
        return ()
    return [
        (event["node"], event["kind"], event["time_ns"])
        for event in events
        if event["kind"] in ELECTING and event["time_ns"] > elected[0]
    ]


def _sha256(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


if __name__ == "__main__":
    request = msgspec.json.decode(sys.argv[1], type=Request)
    ballast = _ballast(request.megabytes)
    _main(request)
