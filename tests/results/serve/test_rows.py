"""The rows of the start page."""

import re
import shutil

from .test_links import client_of


def test_rows_show_the_size_of_a_run_and_name_a_hunt_once(store, tmp_path):
    results = tmp_path / "results"
    shutil.copytree(store / "register", results / "register")
    (results / "hunt").mkdir()
    (results / "hunt/hunt.json").write_text('{"format": 1, "runs": 2}')
    client = client_of(results)
    text = re.sub("<[^>]+>", "", client.get("/").text + client.get("/runs/hunt").text)
    assert re.search(r"seed \d+ · [\d.]+ s · [\d,]+ operations", text)
    assert "0 findings in 2 runs" in text
    assert "hunt hunt" not in text
