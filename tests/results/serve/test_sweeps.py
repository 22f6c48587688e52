"""A sweep is one entry, and its pages are generated on demand."""

import pytest

from splitbrain.results.runs import at_work
from tests.results.sweeps import attempt, write_failed_sweep

from .test_links import client_of, move_and_link

PATH = "sweep/20260101T000000.000"


def test_running_sweep_is_one_entry_whose_page_links_to_its_attempts(tmp_path):
    sweep = write_failed_sweep(tmp_path / "store" / PATH, verdict=None, failure=None)
    client = client_of(tmp_path / "store")
    with at_work(sweep):
        assert "1 entry" in client.get("/?q=sweep").text
        assert "1 entry" in client.get("/?q=verdict:running").text
        page = client.get(f"/runs/{PATH}")
    assert page.headers["Refresh"] == "10"
    assert f'href="/runs/{PATH}/runs/1"' in page.text
    assert "the reply was lost" in client.get(f"/runs/{PATH}/runs/2").text
    assert not list(sweep.rglob("*.html"))


@pytest.mark.parametrize(
    "name", ["sweep.json", "runs", "runs/2", "runs/2/events.jsonl", "runs/2/logs/worker-1.log"]
)
def test_links_out_of_the_results_directory_are_not_followed(tmp_path, name):
    sweep = write_failed_sweep(tmp_path / "store" / PATH)
    move_and_link(sweep / name, tmp_path)
    client = client_of(tmp_path / "store")
    for path in (PATH, f"{PATH}/runs/2"):
        response = client.get(f"/runs/{path}")
        assert response.status_code < 500
        assert "last words" not in response.text
        assert "Sequence diagram" not in response.text


def test_a_recording_outside_the_results_directory_is_not_compared(tmp_path):
    attempts = (attempt(1, "passed", purpose="recording"), attempt(2, "failed", ("kill", 0)))
    sweep = write_failed_sweep(tmp_path / "store" / PATH, attempts=attempts)
    client = client_of(tmp_path / "store")
    paths = (f"/runs/{PATH}", f"/runs/{PATH}/runs/2")
    assert all("compared with attempt 1" in client.get(path).text for path in paths)
    move_and_link(sweep / "runs/1/events.jsonl", tmp_path)
    assert not any("compared with" in client.get(path).text for path in paths)
