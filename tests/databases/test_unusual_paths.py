"""Servers start although their paths contain the syntax of their configuration files."""

from __future__ import annotations

from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.errors import NotInstalled


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize(
    ("system", "workload"),
    [("nats", "queue"), ("zookeeper", "register"), ("redis", "register")],
)
def test_a_server_keeps_its_files_in_its_directory(system: str, workload: str, tmp_path: Path):
    directory = tmp_path / 'é "a" #b'
    try:
        result = sb.run(
            workload, system=system, on="local", nodes=1, time_limit=2, results_dir=directory
        )
    except NotInstalled as error:
        pytest.skip(str(error))
    assert result.valid, str(result)
    assert [*tmp_path.iterdir()] == [directory]
