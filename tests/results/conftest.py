"""Recorded runs for report tests. ``runs.zip`` holds ``splitbrain run register --on sim`` with:

valid        --nemesis partition,kill --seed 2 --time-limit 20
stale-read   --nemesis partition --seed 3 --bug local-leader-read -o op-timeout=0.5 -o
read-share=0.7
lost-write   --nemesis partition --seed 1 --bug ack-on-append
no-progress  --nemesis kill --seed 2 --time-limit 20 -o recovery-seconds=0
"""

from __future__ import annotations

import json
import zipfile
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.results.report import ReportData
from splitbrain.results.runs import read_run

from .browser import launch_browser

RUNS = ("valid", "stale-read", "lost-write", "no-progress")


@pytest.fixture(scope="session")
def recorded_runs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of the recorded runs. Tests must not modify it."""
    store = tmp_path_factory.mktemp("recorded")
    with zipfile.ZipFile(Path(__file__).with_name("runs.zip")) as archive:
        archive.extractall(store)
    return store


@pytest.fixture(scope="session")
def recorded(recorded_runs: Path) -> Callable[[str], ReportData]:
    """A function that returns the report data of a recorded run by name."""

    @cache
    def data_of(name: str) -> ReportData:
        run = read_run(recorded_runs / name)
        assert run.result is not None
        return ReportData(
            result=run.result, spec=run.spec, history=run.history, faults=run.faults,
            events=run.events, log_tails=run.log_tails, notes=run.notes,
            legend={"start-partition": "links cut"},
            facts={
                "command": f"splitbrain run register --seed {run.spec.seed}", "version": "0.1.0",
                "times": {"election_timeout": 1.0}, "run": f"store/{name}", "host": "Linux",
            },
        )  # fmt: skip

    return data_of


@pytest.fixture(scope="module")
def chromium() -> Iterator[Any]:
    """A headless browser for the tests of one module."""
    yield from launch_browser()


HOSTILE: tuple[Any, ...] = (
    "</script><script>window.splitbrainRan = 1; alert(1)</script>",
    "<img src='https://splitbrain.invalid/x' onerror='window.splitbrainRan = 2'>",
    "<svg onload=window.splitbrainRan=3></svg><!-- --> ]]> --!>",
    '\'"><iframe srcdoc="<script>parent.splitbrainRan=4</script>"></iframe>',
    "javascript:window.splitbrainRan=5",
    "</title></style></textarea></pre></svg><script>splitbrainRan=6</script>",
    "{{ 7 * 7 }} ${window.splitbrainRan=7} {% raw %}",
    "nul \x00 bell \x07 escape \x1b[31m surrogate \ud800 \udfff turned \u202e line \u2028",
    {"__proto__": {"splitbrainRan": 8}, "constructor": "</script>", "<b>": ["<i>", "\ud83d"]},
)


@pytest.fixture(scope="session")
def hostile() -> ReportData:
    """Report data with hostile text in every field of its operations, anomalies and result."""
    texts = [value if isinstance(value, str) else json.dumps(value) for value in HOSTILE]
    events = []
    for n, (text, value) in enumerate(zip(texts, HOSTILE, strict=True)):
        common_fields: dict[str, Any] = {"process": n, "f": text, "key": text, "node": text}
        end_fields = {"error": text, "ext": {text: value}, "value": [value], **common_fields}
        events.append(Op(time_ns=n * 10**6, type="invoke", value=value, **common_fields))
        events.append(Op(time_ns=(n + 9) * 10**6, type="ok", **end_fields))
    history = History(sorted(events, key=lambda op: op.time_ns))
    anomalies = tuple(
        Anomaly(
            kind=text, explanation=text, key=text, ops=tuple(range(len(history))),
            picture={"op": 3, "states": [text], "why": [text], "answers": {text: text}, text: text},
        )
        for text in texts
    )  # fmt: skip
    result = Result(
        verdict="invalid", summary=" ".join(texts), anomalies=anomalies, assumed=tuple(texts),
        undecided=tuple(texts), stats=dict.fromkeys(texts, texts[0]) | {"m": {"a": {"b": texts[0]}}},
    )  # fmt: skip
    return ReportData(
        result=result, history=history, log_tails={texts[0]: texts}, legend={texts[0]: texts[0]},
        facts={**dict.fromkeys(texts, texts[0]), "command": texts[0], "outside": [texts[0]]},
        events=[{"time_ns": 1, "node": text, "kind": "leader", "term": 1} for text in texts],
    )  # fmt: skip
