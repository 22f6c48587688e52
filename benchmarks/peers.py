"""Compare splitbrain with another linearizability checker: verdict, CPU time and peak memory.

    python benchmarks/peers.py [--peer 'COMMAND {}'] [--seconds 30] [--mb 4096] [--only kv]

Without --peer, only splitbrain is measured. The peer is a program that you provide. Its command is
split into words by shell rules, but is not run in a shell. Each {} is replaced by the path of the
history. The peer is killed if it exceeds --seconds of wall-clock time, and --mb limits its memory.

Input: a file with one JSON object per line, in real-time order.

    {"index": 0, "process": 3, "type": "invoke", "f": "cas", "key": "k0", "value": [1, 4]}
    {"index": 1, "process": 3, "type": "ok", "f": "cas", "key": "k0", "value": [1, 4]}

    type    invoke, followed later by one of these for the same process:
            ok, fail (the operation had no effect), or
            info (it may take effect at any time after its invocation, or never)
    key     the name of an independent register, whose initial value is null
    f       read, write or cas
    value   for read, the result (an integer or null), given in the ok event;
            for write, an integer; for cas, [old, new]

Output: the last line on standard output must be valid, invalid or unknown, either as a plain word
or in the form {"verdict": "valid"}. The exit code is ignored.

The clients in these histories never pause: each starts an operation as soon as its previous one
completes. Unless a case limits the number of values, every write has a unique value.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import resource
import select
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Any

import msgspec

VERDICTS = ("valid", "invalid", "unknown")
OUT_OF_MEMORY = ("out of memory", "outofmemory", "memoryerror", "cannot allocate", "bad_alloc")


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a generated history.

    Attributes:
        values: the number of distinct values (0: every write has a unique value).
        crash: the fraction of operations whose outcome is unknown.
        stale: whether a read near the end returns the first value that was written.
    """

    operations: int
    clients: int = 30
    keys: int = 1
    functions: Sequence[str] = ("read", "write")
    values: int = 0
    crash: float = 0.0
    stale: bool = False


CAS = ("read", "write", "cas")
CASES = {
    "kv, 10 keys, 30 clients, 10,000 operations": Case(operations=10_000, keys=10),
    "kv, 10 keys, 30 clients, 100,000 operations": Case(operations=100_000, keys=10),
    "register, 10 clients, 10,000 operations": Case(operations=10_000, clients=10),
    "register, 10 clients, 10,000 operations, one stale read": Case(
        operations=10_000, clients=10, stale=True
    ),
    "register, 30 clients, 100,000 operations, 5% indeterminate": Case(
        operations=100_000, crash=0.05
    ),
    "cas-register, 5 values, 10 clients, 10,000 operations": Case(
        operations=10_000, clients=10, functions=CAS, values=5
    ),
    "cas-register, 5 values, 5 clients, 100,000 operations": Case(
        operations=100_000, clients=5, functions=CAS, values=5
    ),
    "cas-register, 5 values, 30 clients, 1,000 operations": Case(
        operations=1_000, functions=CAS, values=5
    ),
    "cas-register, 5 values, 30 clients, 10,000 operations": Case(
        operations=10_000, functions=CAS, values=5
    ),
    "cas-register, 5 values, 30 clients, 10,000 operations, 1% indeterminate": Case(
        operations=10_000, functions=CAS, values=5, crash=0.01
    ),
}


class Client:
    """A sequential client. Each operation is invoked, takes effect, and then completes."""

    def __init__(self, process: int) -> None:
        self.process = process
        self.request: dict[str, Any] = {}
        self.completion: dict[str, Any] | None = None


def events(case: Case, random: Random) -> Iterator[dict[str, Any]]:
    states: dict[str, int] = {}
    clients = [Client(process) for process in range(case.clients)]
    begun = 0
    while clients:
        client = random.choice(clients)
        if client.request and client.completion is None:
            client.completion = completion(client.request, states, random.random() < case.crash)
            continue
        if client.completion is not None:
            yield {"process": client.process, **client.completion}
            if client.completion["type"] == "info":
                client.process += case.clients
            client.completion = None
        if begun == case.operations:
            clients.remove(client)
            continue
        begun += 1
        client.request = request(case, begun, random)
        yield {"process": client.process, "type": "invoke", **client.request}


def request(case: Case, number: int, random: Random) -> dict[str, Any]:
    f = random.choice(case.functions)
    new = random.randrange(case.values) if case.values else number
    value = {"read": None, "write": new, "cas": [random.randrange(case.values or 1), new]}[f]
    return {"f": f, "key": f"k{random.randrange(case.keys)}", "value": value}


def completion(
    request: dict[str, Any], states: dict[str, int], crashed: bool
) -> dict[str, Any]:
    """Apply the request to the registers, and return its completion event."""
    f, key, value = request["f"], request["key"], request["value"]
    if f == "read":
        value = states.get(key)
    elif f == "write":
        states[key] = value
    elif states.get(key) == value[0]:
        states[key] = value[1]
    elif not crashed:
        return {**request, "type": "fail"}
    return {**request, "type": "info" if crashed else "ok", "value": value}


def write(case: Case, path: Path) -> None:
    history = list(events(case, Random(1)))
    if case.stale:
        first = next(event for event in history if event["f"] == "write")
        late = history[len(history) * 9 // 10 :]
        read = next(event for event in late if (event["f"], event["type"]) == ("read", "ok"))
        read["value"] = first["value"]
    with path.open("w") as file:
        file.writelines(
            json.dumps({"index": index, **event}) + "\n" for index, event in enumerate(history)
        )


def measure(command: Sequence[str], seconds: float | None, megabytes: float) -> str:
    """Run a checker within these limits, and return its verdict, CPU time and peak memory."""
    size = int(megabytes) << 20
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        try:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
                process_group=0,
                preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_DATA, (size, size)),
            )
        except OSError as error:
            raise SystemExit(f"cannot run {command[0]}: {error.strerror}") from error
        exited = os.pidfd_open(process.pid)
        try:
            timed_out = not select.select([exited], [], [], seconds)[0]
        finally:
            os.close(exited)
            # Also kills the children of a wrapper script
            os.killpg(process.pid, signal.SIGKILL)
            _, process.returncode, used = os.wait4(process.pid, 0)
        output.seek(0)
        errors.seek(0)
        printed, problem = (file.read().decode(errors="replace") for file in (output, errors))
    verdict = "timeout" if timed_out else verdict_of(printed)
    if verdict is None and any(phrase in problem.lower() for phrase in OUT_OF_MEMORY):
        verdict = "out of memory"
    if verdict is None:
        raise SystemExit(
            f"{shlex.join(command)} did not print valid, invalid or unknown as its last line:\n"
            f"{printed[-2000:]}{problem[-2000:]}"
        )
    return f"{verdict}, {used.ru_utime + used.ru_stime:.2f} s, {used.ru_maxrss >> 10} MB"


def verdict_of(output: str) -> str | None:
    """Parse the verdict from the last line of a checker's output. Return None if there is none."""
    verdict = output.strip().rpartition("\n")[2].strip()
    with contextlib.suppress(ValueError, TypeError, KeyError):
        verdict = json.loads(verdict)["verdict"]
    return verdict if verdict in VERDICTS else None


def peer_command(text: str) -> list[str]:
    """Split the value of --peer into words."""
    try:
        words = shlex.split(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error
    if not any("{}" in word for word in words):
        raise argparse.ArgumentTypeError(
            "the command must contain {} as a placeholder for the path of the history"
        )
    return words


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--peer",
        type=peer_command,
        metavar="'COMMAND {}'",
        help="the command that runs the other checker",
    )
    parser.add_argument("--seconds", type=float, default=30.0, help="time limit for each check")
    parser.add_argument("--mb", type=float, default=4096.0, help="memory limit for each check")
    parser.add_argument(
        "--only", default="", help="run only the cases whose names contain this text"
    )
    arguments = parser.parse_args()
    columns = ["history", "splitbrain", *(["peer"] if arguments.peer else [])]
    print(f"| {' | '.join(columns)} |\n|{'---|' * len(columns)}")
    with tempfile.TemporaryDirectory() as scratch:
        path = Path(scratch, "history.jsonl")
        ours = [sys.executable, "-m", "splitbrain", "check", str(path), "--json"]
        ours += ["--model", "kv", f"--budget-seconds={arguments.seconds}"]
        ours += [f"--budget-mb={arguments.mb}"]
        for name, case in CASES.items():
            if arguments.only not in name:
                continue
            write(case, path)
            row = [name, measure(ours, None, arguments.mb)]
            if arguments.peer:
                peer = [word.replace("{}", str(path)) for word in arguments.peer]
                row.append(measure(peer, arguments.seconds, arguments.mb))
            print(f"| {' | '.join(row)} |", flush=True)


if __name__ == "__main__":
    main()
