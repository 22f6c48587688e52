"""A results directory with recorded runs and unrelated files, and a server for browser tests."""

import json
import os
import signal
import subprocess
import sys
import zipfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from splitbrain.cli import main

HOSTILE = "<img src=x onerror=alert(1)>"
RUNS = {"valid": "20260101T000001.000", "stale-read": "20260101T000002.000"}


@pytest.fixture(scope="session")
def store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Two runs (one with a report), a run with hostile text in its spec, and unrelated files."""
    store = tmp_path_factory.mktemp("stored") / "store"
    recorded = store.parent / "recorded"
    with zipfile.ZipFile(Path(__file__).parent.parent / "runs.zip") as archive:
        archive.extractall(recorded)
    (store / "register").mkdir(parents=True)
    for name, time in RUNS.items():
        (recorded / name).rename(store / "register" / time)
    run_with_report = store / "register" / RUNS["stale-read"]
    assert not CliRunner().invoke(main, ["report", str(run_with_report)]).exit_code
    (store / "latest").symlink_to(run_with_report.relative_to(store))
    foreign_run = store / "strange" / "20260101T000000.000"
    foreign_run.mkdir(parents=True)
    (foreign_run / "spec.json").write_text(json.dumps({"workload": HOSTILE, "system": HOSTILE}))
    (foreign_run / "page.html").write_text("<script>document.title = 'ran'</script>")
    broken = store / "broken" / "20260101T000000.000"
    broken.mkdir(parents=True)
    (broken / "spec.json").write_text('{"workload": ')
    (store.parent / "secret").write_text("secret")
    (store / "out").symlink_to(store.parent / "secret")
    (store / "up").symlink_to(store.parent)
    return store


Serve = Callable[..., contextmanager]


@pytest.fixture(scope="session")
def serving() -> Serve:
    """A context manager that runs ``splitbrain serve``, yields its link and sends Ctrl-C."""

    @contextmanager
    def serving(store: Path, *options: str) -> Iterator[str]:
        command = [sys.executable, "-m", "splitbrain", "serve", "--results-dir", str(store)]
        process = subprocess.Popen(
            [*command, "--port", "0", *options],
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, "XDG_CACHE_HOME": str(store.parent / "cache")},
        )
        assert process.stdout is not None
        with process.stdout:
            try:
                yield process.stdout.readline().strip()
            finally:
                process.send_signal(signal.SIGINT)
                assert process.wait(10) == 0

    return serving
