"""``splitbrain image build``: its output and exit codes."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

import splitbrain
from splitbrain.errors import HostError
from splitbrain.substrates.docker.image import connect, ensure_image

Invoke = Callable[..., Result]


@pytest.fixture
def no_engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none.sock")


@pytest.fixture
def built() -> str:
    """The ID of the image that all tests share."""
    try:
        client = connect()
    except HostError as error:
        pytest.skip(str(error))
    try:
        return ensure_image(client).id
    except HostError as error:
        if "debootstrap" in str(error) and "or use --base" in str(error):
            pytest.skip(str(error))
        raise
    finally:
        client.close()


@pytest.mark.usefixtures("no_engine")
def test_missing_engine_is_reported_in_one_line_with_exit_4(invoke: Invoke) -> None:
    result = invoke("image", "build")
    assert result.exit_code == 4
    assert result.stdout == ""
    assert len(result.stderr.splitlines()) == 1
    assert result.stderr.startswith(
        "splitbrain: cannot connect to the Docker engine at unix:///"
    )
    json_result = invoke("image", "build", "--json")
    assert json_result.exit_code == 4
    assert json.loads(json_result.stdout)["summary"] == result.stderr.strip().removeprefix(
        "splitbrain: "
    )


def test_unknown_subcommand_or_flag_exits_with_2(invoke: Invoke) -> None:
    for args in (("image", "bild"), ("image", "build", "--bas", "x")):
        result = invoke(*args)
        assert result.exit_code == 2
        assert len(result.stderr.splitlines()) == 1


@pytest.mark.docker
@pytest.mark.timeout(1200)
def test_a_second_build_is_up_to_date(invoke: Invoke, built: str) -> None:
    result = invoke("image", "build")
    assert result.exit_code == 0, result.stderr
    (line,) = result.stdout.splitlines()
    assert line.startswith(f"splitbrain-node:{splitbrain.__version__}: ")
    assert line.endswith(", up to date")
    row = json.loads(invoke("image", "build", "--json").stdout)
    assert row["id"] == built
    assert row["current"] is True
    assert row["built"] is False
    assert row["steps"] == []
    assert row["tag"] == f"splitbrain-node:{splitbrain.__version__}"
    assert row["size_bytes"] > 10_000_000
