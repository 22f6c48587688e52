"""Measure the CPU time and memory use of writing and reading EDN histories.

    python benchmarks/edn.py [OPERATIONS]        default 1,000,000 events

There are three histories: keyed registers (simple lines), list-append transactions, and a Jepsen
history with keywords in its values. Each line of the third needs a marker to preserve the keywords.
"""

from __future__ import annotations

import resource
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from splitbrain.history.edn import gather_edn, read_edn, write_edn
from splitbrain.history.op import Op


def registers(events: int) -> Iterator[Op]:
    for call in range(events // 2):
        process, key = call % 10, f"k{call // 200}"
        f, invoked, completed = ("write", call, call) if call % 2 else ("read", None, call - 1)
        for kind, value in (("invoke", invoked), ("ok", completed)):
            yield Op(time_ns=call * 1000, process=process, type=kind, f=f, key=key, value=value,
                     node="n1")  # fmt: skip


def transactions(events: int) -> Iterator[Op]:
    for call in range(events // 2):
        invoked = [["append", call % 50, call], ["r", call % 7, None]]
        completed = [
            ["append", call % 50, call],
            ["r", call % 7, [call - 3, call - 2, call - 1]],
        ]
        for kind, value in (("invoke", invoked), ("ok", completed)):
            yield Op(time_ns=call * 1000, process=call % 10, type=kind, f="txn", value=value)


def keyworded(events: int) -> Iterator[str]:
    for call in range(events // 2):
        for number, kind in enumerate(("invoke", "ok")):
            yield (
                f"{{:index {2 * call + number}, :time {call * 1000}, :type :{kind}, "
                f":process {call % 10}, :f :txn, :value [[:append :x {call}] [:r :y nil]]}}\n"
            )


def timed(label: str, events: int, began: float) -> None:
    seconds = time.process_time() - began
    memory_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    print(
        f"  {label:24} {seconds:6.1f} s  {events / seconds:9,.0f} ops/s  peak {memory_mb:,.0f} MB"
    )


def both_ways(name: str, ops: Iterable[Op], path: Path) -> None:
    print(name)
    made = [msgspec.structs.replace(op, index=index) for index, op in enumerate(ops)]
    began = time.process_time()
    write_edn(path, made)
    timed(f"write ({path.stat().st_size / 1e6:.0f} MB)", len(made), began)
    began = time.process_time()
    history = read_edn(path)
    timed("read", len(history), began)
    assert [*history] == made
    began = time.process_time()
    gather_edn(path, keep_text=False)
    timed("read for a check", len(made), began)


def marked(events: int, path: Path) -> None:
    print("keywords in values (every line needs a marker)")
    path.write_text("".join(keyworded(events)))
    began = time.process_time()
    history = read_edn(path)
    timed("read", events, began)
    began = time.process_time()
    again = path.with_suffix(".again")
    write_edn(again, history)
    timed("write", events, began)
    assert again.read_bytes() == path.read_bytes()


def main() -> None:
    events = int(sys.argv[1]) if len(sys.argv) > 1 else 1_000_000
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "history.edn")
        both_ways(f"keyed registers, {events:,} events", registers(events), path)
        both_ways(f"list-append, {events:,} events", transactions(events), path)
        marked(events // 10, path)


if __name__ == "__main__":
    main()
