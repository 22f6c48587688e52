"""Power loss for programs in containers and on SSH hosts. See also local/test_power.py."""

from __future__ import annotations

import contextlib

import pytest

from splitbrain.contracts.testbed import Node, Program, Testbed
from splitbrain.substrates.lossy_disk.client import why_impossible
from tests.substrates.conftest import Case
from tests.substrates.local.test_power import lose_power

pytestmark = [
    pytest.mark.processes,
    pytest.mark.timeout(600),
    pytest.mark.skipif(why_impossible() is not None, reason=str(why_impossible())),
]

WRITER = """
cd "$1"
echo synced > safe
sync safe .
echo unsynced > "tail$2"
touch "ready$2"
exec sleep 600
"""


async def start(node: Node) -> None:
    """Start a program that syncs only one of its files."""
    number = str(node.state().incarnation + 1)
    argv = ("sh", "-c", WRITER, "sh", node.data_dir, number)
    await node.start(Program(name="writer", argv=argv))
    wait = f"until [ -e {node.data_dir}/ready{number} ]; do sleep 0.05; done"
    await node.exec(["sh", "-c", wait], timeout_s=30.0)


@pytest.fixture(
    params=[
        pytest.param("docker", marks=pytest.mark.docker),
        pytest.param("ssh", marks=pytest.mark.ssh),
    ]
)
def container_or_host(request: pytest.FixtureRequest) -> Case:
    """A container, or an SSH host where the node does not run as root."""
    case: Case = request.getfixturevalue(f"{request.param}_case")
    case.nodes = ("n2",)
    return case


def test_unsynced_data_is_lost_and_listed_in_the_proof(container_or_host: Case) -> None:
    container_or_host.power = True
    container_or_host.options["keep-data"] = True

    async def body(testbed: Testbed) -> None:
        node = testbed.node("n2")
        await start(node)
        await node.kill()
        assert await node.get(f"{node.data_dir}/tail1") == b"unsynced\n", (
            "a kill must not lose data"
        )
        await start(node)
        proof = await lose_power(testbed, container_or_host.run_info().spec, "n2")
        assert proof["effective"] is True
        assert "lost unsynced changes" in proof["observed"]
        assert "tail2" in proof["observed"]
        assert await node.get(f"{node.data_dir}/safe") == b"synced\n"
        with contextlib.suppress(FileNotFoundError):
            assert await node.get(f"{node.data_dir}/tail2") in (b"", b"unsynced\n")
        await start(node)

    container_or_host.run(body, start=False)
    assert container_or_host.directory is not None
    assert (container_or_host.directory / "data" / "n2" / "tail3").read_text() == "unsynced\n"
