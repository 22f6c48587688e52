"""What the testbeds with real nodes keep of a failed run: log times, configuration and data."""

from __future__ import annotations

import asyncio
import json
import os
import random
import subprocess
import sys
import tarfile
from pathlib import Path

import msgspec
import pytest

from splitbrain.contracts.postmortem import Postmortem
from splitbrain.contracts.testbed import Program
from splitbrain.errors import RequestError
from splitbrain.results.logs import UntimedLine, real_lines, started_wall_ns
from splitbrain.substrates.tools import data_archive

SERVER = """
cd "$1"
echo "start $SPLITBRAIN_NODE"
mkdir -p empty log
echo unsynced > small
echo "password $DB_PASSWORD" > login
truncate -s 64M sparse
head -c 300000 /dev/urandom > large
ln -sf /etc link
echo "own log" >> log/server.log
touch ready
until [ -e go ]; do sleep 0.02; done
printf 'last words'
touch done
exec sleep 600
"""


@pytest.fixture(
    params=[
        "local",
        pytest.param("docker", marks=pytest.mark.docker),
        pytest.param("ssh", marks=pytest.mark.ssh),
    ]
)
def real_case(request):
    case = request.getfixturevalue(f"{request.param}_case")
    case.nodes = ("n1",)
    case.options["failed-data-mb"] = 0.2
    return case


def run_server(case, *, fails: bool, end: str = "kill") -> int:
    """Run SERVER and finish the postmortem. Return the time just before its last line."""
    postmortem = Postmortem(may_fail=lambda: fails)
    info = msgspec.structs.replace(case.run_info(), postmortem=postmortem)

    async def main() -> int:
        testbed = await case.substrate.open(info)
        try:
            node = testbed.node("n1")
            program = Program(
                name="server",
                argv=("sh", "-c", SERVER, "sh", node.data_dir, "--password=swordfish"),
                environment={"DB_PASSWORD": "swordfish", "MODE": "private mode"},
                files={"server.conf": b"password swordfish\n", "binary": bytes(2_000_000)},
            )
            await node.start(program)
            wait = f"until [ -e {node.data_dir}/$0 ]; do sleep 0.02; done"
            await node.exec(["sh", "-c", wait, "ready"], timeout_s=30.0)
            times = case.directory / "logs" / "n1.times"
            async with asyncio.timeout(30):
                while not times.exists():  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            await asyncio.sleep(0.05)
            between_ns = testbed.time_ns()
            await asyncio.sleep(0.05)  # exceeds the resolution of the file system's clock
            await node.put(f"{node.data_dir}/go", b"")
            await node.exec(["sh", "-c", wait, "done"], timeout_s=30.0)
            await getattr(node, end)()
            return between_ns
        finally:
            await testbed.close()

    between_ns = case.substrate.run(main)
    postmortem.finish(case.directory if fails else None)
    assert not (case.directory / "data").exists()
    return between_ns


def contents(archive: Path) -> dict[str, int | None]:
    with tarfile.open(archive) as file:
        return {info.name: info.size if info.isreg() else None for info in file}


@pytest.mark.parametrize("has_lossy_disk", [False, pytest.param(True, marks=pytest.mark.deep)])
def test_a_failed_run_keeps_log_times_configuration_and_data(real_case, has_lossy_disk) -> None:
    if has_lossy_disk and (
        problem := real_case.substrate.why_no_mounts(real_case.run_info().spec)
    ):
        pytest.skip(problem)
    real_case.power = has_lossy_disk
    between_ns = run_server(real_case, fails=True)

    log = real_case.directory / "logs" / "n1.log"
    assert log.read_bytes() == b"start n1\nlast words"
    first, last = real_lines(log, started_wall_ns(real_case.events))
    assert first.time_ns < between_ns < last.time_ns
    assert not isinstance(last, UntimedLine)

    kept = real_case.directory / "postmortem"
    text = (kept / "nodes.json").read_text()
    record = json.loads(text)["n1"]
    assert record["commands"][0]["argv"][-1] == "--password=***"
    assert record["commands"][0]["variables"] == ["DB_PASSWORD", "MODE"]
    assert "private mode" not in text
    assert (kept / "nodes/n1/config/server.conf").read_text() == "password *********\n"
    assert record["large_config"] == ["binary"]
    assert record["omitted"] == {
        "large": "over the size limit",
        "link": "a link or a special file",
        "login": "it contains a secret",
    }
    archive = kept / "nodes/n1/data.tar.gz"
    assert archive.stat().st_size <= 200_000
    expected = {"empty": None, "small": 9, "sparse": 64 << 20, "log/server.log": 8}
    assert contents(archive).items() >= expected.items()


@pytest.mark.usefixtures("data_file_system")
def test_data_reaches_the_archive_from_any_file_system(local_case) -> None:
    local_case.nodes = ("n1",)
    run_server(local_case, fails=True)
    assert contents(local_case.directory / "postmortem/nodes/n1/data.tar.gz")["small"] == 9


@pytest.mark.usefixtures("data_file_system")
def test_a_valid_run_keeps_no_data(local_case) -> None:
    local_case.nodes = ("n1",)
    run_server(local_case, fails=False)
    assert not (local_case.directory / "postmortem").exists()


@pytest.mark.parametrize("end", ["kill", "power"])
def test_log_files_in_the_data_directory_are_copied_once(local_case, end) -> None:
    local_case.nodes, local_case.power = ("n1",), end == "power"
    if local_case.power and (problem := local_case.substrate.why_no_mounts(None)):
        pytest.skip(problem)
    local_case.options["log-files"] = "log/*.log,link/passwd"
    run_server(local_case, fails=False, end=end)
    (copy,) = (local_case.directory / "logs").glob("n1.*.log")
    assert (copy.name, copy.read_text()) == ("n1.log-server.log", "own log\n")
    (line,) = real_lines(copy, started_wall_ns(local_case.events))
    assert not isinstance(line, UntimedLine)


@pytest.mark.parametrize("pattern", ["/var/log/*.log", "../n2/*.log", "."])
def test_log_files_outside_the_data_directory_are_rejected(local_case, pattern) -> None:
    local_case.options["log-files"] = pattern
    with pytest.raises(RequestError, match="relative to the data directory"):
        local_case.substrate.impossible(local_case.run_info().spec)


def pack(root: Path, limit_bytes: int = 10**7) -> dict[str, str]:
    return data_archive.pack_directory(
        str(root / "data"), str(root), str(root / "data.tar.gz"), limit_bytes
    )


def test_tar_restores_packed_files_exactly(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    files = {
        "holes": bytes(3 << 20) + b"middle" + bytes(2 << 20),
        "random": random.Random(1).randbytes((1 << 20) + 1),
        os.fsdecode(b"odd \xff" + b"x" * 200): b"",
    }
    for name, content in files.items():
        with (tmp_path / "data" / name).open("wb") as file:
            file.truncate(len(content))
            file.seek(len(content) - len(content.lstrip(b"\0")))
            file.write(content.strip(b"\0"))
    assert pack(tmp_path) == {}
    (tmp_path / "out").mkdir()
    subprocess.run(["tar", "-xzf", "../data.tar.gz"], cwd=tmp_path / "out", check=True)
    assert {path.name: path.read_bytes() for path in (tmp_path / "out").iterdir()} == files


def test_a_data_directory_that_is_a_link_is_not_packed(tmp_path: Path) -> None:
    (tmp_path / "private").mkdir()
    (tmp_path / "private" / "file").write_text("private")
    (tmp_path / "data").symlink_to("private")
    assert pack(tmp_path) == {".": "behind a link or a mount point"}
    assert contents(tmp_path / "data.tar.gz") == {}


def test_a_mount_in_the_data_is_not_packed(tmp_path: Path) -> None:
    for name in ("private", "data/mount"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "private" / "file").write_text("private")
    if subprocess.run(["unshare", "-rm", "true"], capture_output=True, check=False).returncode:
        pytest.skip("cannot create a mount namespace")
    code = (
        f"from {data_archive.__name__} import pack_directory\n"
        "print(pack_directory('data', '.', 'data.tar.gz', 10**6))"
    )
    script = 'mount --bind private data/mount && exec "$0" -c "$1"'
    argv = ["unshare", "-rm", "sh", "-c", script, sys.executable, code]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout == "{'mount': 'behind a link or a mount point'}\n"
    assert contents(tmp_path / "data.tar.gz") == {}


def test_packing_ends_at_its_time_limit(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "file").write_text("late")
    monkeypatch.setattr(data_archive, "TIME_LIMIT_S", -1.0)
    assert "not reached" in pack(tmp_path)["."]
    assert contents(tmp_path / "data.tar.gz") == {}
