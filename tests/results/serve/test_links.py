"""No page reads a file through a link that points outside the results directory."""

import contextlib
import os
import shutil
import sys

import pytest
from starlette.testclient import TestClient

from splitbrain.results.runs import at_work
from splitbrain.results.serve.application import StoreViews, application
from splitbrain.results.serve.guards import Access
from splitbrain.results.store_index import StoreIndex

from .conftest import RUNS

RUN, OTHER = (f"register/{time}" for time in RUNS.values())
PAGES = (
    "/", "/?q=register", f"/runs/{RUN}", f"/runs/{RUN}?part=live", f"/files/{RUN}",
    "/trends?kind=run&name=register", f"/compare?run={RUN}&run={OTHER}",
    f"/compare?run={RUN}/other.txt&run={OTHER}", "/runs/group", "/runs/group/runs/a",
)  # fmt: skip

_recordings = []


def _record_access(event, arguments):
    is_access = _recordings and event in ("open", "os.listdir", "os.scandir")
    if is_access and isinstance(arguments[0], str | os.PathLike):
        _recordings[-1].append(os.path.realpath(arguments[0]))


@pytest.fixture(scope="module")
def _audit_hook():
    sys.addaudithook(_record_access)


@pytest.fixture
def opened(_audit_hook):
    """The real paths of all files and directories that this process opens."""
    _recordings.append([])
    yield _recordings[-1]
    _recordings.pop()


@pytest.fixture
def results(store, tmp_path):
    results = tmp_path / "results"
    shutil.copytree(store / "register", results / "register")
    for name in ("ci.json", "other.txt", "report.html"):
        (results / RUN / name).write_text("{}")
    (tmp_path / "results-outside").mkdir()
    return results


def client_of(results):
    views = StoreViews(results, StoreIndex(results, cache=results.parent / "cache"))
    return TestClient(application(views, Access()), base_url="http://127.0.0.1")


def move_and_link(path, directory):
    path.rename(directory / path.name)
    path.symlink_to(directory / path.name)


def assert_stays_inside(results, opened, *more_pages):
    opened.clear()
    client = client_of(results)
    assert all(client.get(page).status_code < 500 for page in (*PAGES, *more_pages))
    assert [path for path in opened if path.startswith(f"{results}/")]
    assert not [path for path in opened if path.startswith(f"{results}-outside")]


@pytest.mark.parametrize("running", [False, True])
@pytest.mark.parametrize(
    "name",
    [
        "result.json", "spec.json", "ci.json", "history.jsonl", "events.jsonl", "faults.jsonl",
        "logs", "logs/n1.log", "report.html",
    ],
)  # fmt: skip
def test_linked_run_files_are_not_read(results, opened, name, running):
    move_and_link(results / RUN / name, results.with_name("results-outside"))
    if running and name != "result.json":
        (results / RUN / "result.json").unlink()
    with at_work(results / RUN) if running else contextlib.nullcontext():
        assert_stays_inside(results, opened, f"/files/{RUN}/{name}")


@pytest.mark.parametrize("name", ["drill.json", "experiment.json", "hunt.json"])
def test_linked_records_and_runs_of_campaigns_are_not_read(results, opened, name):
    shutil.copytree(results / RUN, results / "group" / "runs" / "a")
    (results / "group" / name).write_text("{}")
    for linked in (name, "runs"):
        move_and_link(results / "group" / linked, results.with_name("results-outside"))
    assert_stays_inside(results, opened)
    assert f"{name} was not read, because it is a link" in client_of(results).get("/").text


def test_symlink_loop_does_not_bypass_the_check(results, opened):
    move_and_link(results / RUN / "other.txt", results.with_name("results-outside"))
    (results / "loop").symlink_to("loop")
    assert_stays_inside(results, opened, f"/files/loop/%2e%2e/{RUN}/other.txt")


def test_links_within_the_results_directory_are_followed(results):
    for name in ("result.json", "spec.json", "history.jsonl", "logs"):
        move_and_link(results / RUN / name, results / OTHER / "logs")
    alias = results.with_name("alias")
    alias.symlink_to(results)
    assert StoreIndex(alias, cache=results.parent / "cache").entry(RUN).verdict == "valid"
    assert client_of(alias).get(f"/compare?run={RUN}&run={OTHER}").status_code == 200
