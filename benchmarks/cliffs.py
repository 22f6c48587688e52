"""Look for histories that take much longer to check than similar ones, and print the worst ratio.

    python benchmarks/cliffs.py [--operations 10000] [--seconds 20] [--only TEXT] [--keep DIR]

For each model, the base case is a valid history in JSON Lines, with ten clients and no unknown
outcome. Each other column changes one thing, and shows its CPU time as a multiple of the base case.
All figures are for the whole `splitbrain check` command.

    EDN        The same history in Jepsen's format.
    clients    There are 50 clients.
    unknown    2% of the operations time out, and half of those take effect.
    outages    Three times, 30 consecutive operations time out.
    anomaly    One result after 70% of the history is wrong.

A `>` marks a check that ran out of time. Any other unexpected verdict is printed after the ratio.
"""

from __future__ import annotations

import argparse
import heapq
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from cliff_services import CHECKS, Elements, Keyword, Request, Response, Service, Watch

OUTAGE_OPERATIONS = 30
QUIET_MS = 60_000
"""The pause before the final requests, after which replicas must have converged."""


class Variant(NamedTuple):
    suffix: str = ".jsonl"
    clients: int = 10
    unknown: float = 0.0
    outages: int = 0
    has_anomaly: bool = False


VARIANTS = {
    "EDN": Variant(suffix=".edn"),
    "clients": Variant(clients=50),
    "unknown": Variant(unknown=0.02),
    "outages": Variant(outages=3),
    "anomaly": Variant(has_anomaly=True),
}


class Simulation:
    """Clients that never pause. Each operation is invoked, takes effect, and then completes."""

    def __init__(self, service_type: type[Service], variant: Variant, operations: int) -> None:
        self.random = Random(1)
        self.service = service_type(self.random)
        self.variant = variant
        self.operations = operations
        self.started = 0
        self.now_ms = 0.0
        self.needs_anomaly = variant.has_anomaly
        self.events: list[dict[str, Any]] = []

    def run(self) -> list[dict[str, Any]]:
        clients = [self.client(process) for process in range(self.variant.clients)]
        waiting = [(self.random.random(), number) for number in range(len(clients))]
        heapq.heapify(waiting)
        while waiting:
            self.now_ms, number = heapq.heappop(waiting)
            mean_ms = next(clients[number], None)
            if mean_ms is not None:
                wait_ms = self.random.expovariate(1 / mean_ms)
                heapq.heappush(waiting, (self.now_ms + wait_ms, number))
        self.now_ms += QUIET_MS
        is_watch = isinstance(self.service, Watch)
        process = 0 if is_watch else 1 + max(event["process"] for event in self.events)
        for request in self.service.final_requests():
            self.record(process, request, Response("invoke", request.value))
            self.now_ms += 1
            self.record(process, request, self.service.apply(request, process))
        return self.events

    def client(self, process: int) -> Iterator[float]:
        """Perform operations, and yield the mean duration of each pause."""
        while self.started < self.operations:
            self.started += 1
            request = self.service.request(process)
            times_out = self.times_out() and self.service.may_time_out(request)
            self.record(process, request, Response("invoke", request.value))
            yield 0.5
            if times_out:
                if self.random.random() < 0.5:
                    self.service.apply(request, process)
                response = Response("info", request.value, {"error": Keyword("timeout")})
            else:
                response = self.execute(request, process)
            yield 0.5
            self.record(process, request, response)
            if times_out:
                process += self.variant.clients
            yield 0.1

    def times_out(self) -> bool:
        period = self.operations // (self.variant.outages + 1)
        outage, position = divmod(self.started, period)
        if 1 <= outage <= self.variant.outages and position < OUTAGE_OPERATIONS:
            return True
        return self.random.random() < self.variant.unknown

    def execute(self, request: Request, process: int) -> Response:
        response = self.service.apply(request, process)
        if (
            self.needs_anomaly
            and response.type == "ok"
            and self.started > 0.7 * self.operations
        ):
            damaged = self.service.damage(request, response.value)
            if damaged is not None:
                self.needs_anomaly = False
                return damaged
        return response

    def record(self, process: int, request: Request, response: Response) -> None:
        event = {
            "index": len(self.events),
            "time": round(self.now_ms * 1e6),
            "process": process,
            "type": Keyword(response.type),
            "f": Keyword(request.f),
            "value": response.value,
        }
        if request.key is not None:
            event["key"] = request.key
        self.events.append(event | (response.fields or {}))


def edn(value: Any) -> str:
    if value is None:
        return "nil"
    if isinstance(value, Keyword):
        return f":{value}"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{edn(key)} {edn(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        items = " ".join(map(edn, value))
        return f"#{{{items}}}" if isinstance(value, Elements) else f"[{items}]"
    return json.dumps(value)


def write(events: list[dict[str, Any]], path: Path) -> None:
    with path.open("w") as file:
        for event in events:
            if path.suffix == ".edn":
                print(edn({Keyword(name): event[name] for name in event}), file=file)
            else:
                fields = {"time_ns" if name == "time" else name: event[name] for name in event}
                print(json.dumps(fields, separators=(",", ":")), file=file)


def measure(path: Path, check: str, seconds: float) -> tuple[str, float]:
    """Return the verdict, or `timeout`, and the CPU time."""
    command = [sys.executable, "-m", "splitbrain", "check", str(path), "--json"]
    command += [f"--budget-seconds={seconds}", "--model", *check.split()]
    with tempfile.TemporaryFile() as output:
        process = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT)
        _, status, used = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        output.seek(0)
        printed = output.read().decode()
    verdict = {0: "valid", 1: "invalid", 3: "unknown"}.get(process.returncode)
    if verdict is None:
        raise SystemExit(f"--model {check} could not check {path.name}:\n{printed[-2000:]}")
    if verdict == "unknown" and '"budget"' in printed:
        verdict = "timeout"
    return verdict, used.ru_utime + used.ru_stime


def cell(figure: str, verdict: str, variant: Variant) -> str:
    if verdict == "timeout":
        return f"> {figure}"
    expected = "invalid" if variant.has_anomaly else "valid"
    return figure if verdict == expected else f"{figure} ({verdict})"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--operations", type=int, default=10_000, help="size of each history")
    parser.add_argument("--seconds", type=float, default=20.0, help="time limit for each check")
    parser.add_argument("--only", default="", help="run only the rows that contain this text")
    parser.add_argument("--keep", type=Path, help="an existing directory for the histories")
    arguments = parser.parse_args()
    columns = ["model", "base case", *VARIANTS]
    print(f"| {' | '.join(columns)} |\n|{'---|' * len(columns)}")
    ratios = []
    with tempfile.TemporaryDirectory() as scratch:
        for check, service_type in CHECKS.items():
            if arguments.only not in check:
                continue
            stem = "-".join(word for word in check.split() if not word.startswith("--"))
            row = [check]
            for name, variant in {"base": Variant(), **VARIANTS}.items():
                path = Path(arguments.keep or scratch, f"{stem}.{name}{variant.suffix}")
                write(Simulation(service_type, variant, arguments.operations).run(), path)
                verdict, cpu_s = measure(path, check, arguments.seconds)
                if name == "base":
                    base_s = cpu_s
                    row.append(cell(f"{cpu_s:.2f} s", verdict, variant))
                else:
                    row.append(cell(f"{cpu_s / base_s:.1f}", verdict, variant))
                    ratios.append((cpu_s / base_s, f"{row[-1]}, for {check} with {name}"))
            print(f"| {' | '.join(row)} |", flush=True)
    if ratios:
        print(f"\nThe worst ratio is {max(ratios)[1]}.")


if __name__ == "__main__":
    main()
