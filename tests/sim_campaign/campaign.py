"""Run simulated tests in a separate process, and print one line of JSON per run.

    python campaign.py '{"store": "/tmp/x", "megabytes": 17, "workload": "register", "seeds": [1,
        2]}'

Each run follows the same steps as ``splitbrain run``: it builds a spec, writes a run directory,
checks the files and writes a report. The output line contains the results, and the SHA-256 hashes
of the three files that must be identical whenever the run is repeated.

When imported, this module provides functions that start such processes and compare their results.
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
    """The runs that one process performs.

    Attributes:
        megabytes: the total size of the small objects to allocate before importing splitbrain. Half
            of them are then freed, which gives each process a different heap layout.
        nemesis: the names of fault packages. ``("all",)`` means ``--nemesis all``.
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
        healed: the number of successful operations invoked after the last fault.
        hashes: the SHA-256 hash of each file, by name.
        elected: the times at which elections were won, in ns.
        disturbed: the (node, kind, time_ns) of each election event after the first election.
    """

    workload: str
    seed: int
    verdict: str
    reason: str | None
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
    """Wait for a process to exit, and return its results by seed."""
    try:
        out, err = process.communicate(timeout=timeout_s)
    finally:
        process.kill()
    assert process.returncode == 0, f"exit {process.returncode}: {err[-2000:]}"
    lines = [msgspec.json.decode(line, type=RunSummary) for line in out.splitlines()]
    return {line.seed: line for line in lines}


def run_twice(request: Request) -> tuple[dict[int, RunSummary], dict[int, RunSummary]]:
    """Perform the same runs in two processes that differ as much as possible.

    The second process has a different hash seed and heap layout. It also runs the seeds in reverse
    order, because a run must not depend on state left by earlier runs.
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
    """List the files that differ, for each seed."""
    assert sorted(first) == sorted(second)
    return [
        f"seed {seed}: {name} differs"
        for seed in sorted(first)
        for name in FILES
        if first[seed].hashes[name] != second[seed].hashes[name]
    ]


def check(request: Request) -> None:
    """Assert that every run is valid.

    The minimum number of successes is low because slow stores (50 ms to apply an entry) commit only
    about 250 pessimistic transactions per minute.
    """
    runs = wait_for(start(request, "7"))
    assert sorted(runs) == sorted(request.seeds)
    for run in runs.values():
        assert run.verdict == "valid", run.summary
    assert all(run.succeeded > 200 and run.healed > 0 for run in runs.values())


def _ballast(megabytes: int) -> list[Any]:
    """Allocate small objects, and free every other one."""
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
        reason=finished.reason,
        summary=finished.sentence,
        succeeded=sum(1 for op in run.history if op.type == "ok"),
        healed=_successes_after_faults(run.history, run.faults),
        faults=sum(1 for fault in run.faults if fault.f.startswith("start-")),
        hashes={name: _sha256(finished.directory / name) for name in FILES},
        elected=tuple(elected),
        disturbed=tuple(_further_elections(run.events, elected)),
    )


def _successes_after_faults(history: Sequence[Any], faults: Sequence[Any]) -> int:
    """Count the successful operations that were invoked after the last fault ended."""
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
    """Return the election events that follow the first successful election."""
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
