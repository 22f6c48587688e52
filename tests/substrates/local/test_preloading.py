"""Python programs that are forked from a zygote."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import venv
from pathlib import Path

import pytest

from splitbrain.contracts.testbed import Program
from splitbrain.substrates.heal import end_labelled
from splitbrain.substrates.real import process
from splitbrain.substrates.real.preloading import Preloader, python_command
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.keeper import WORKING_DIRECTORY

pytestmark = pytest.mark.processes

LIBRARIES = {
    "plain": "import random; generator = random.Random()",
    "threaded": "import threading as t; t.Thread(target=t.Event().wait, daemon=True).start()",
    "dependent": "import threaded",
    "with_socket": "import socket; kept = socket.socket()",
    "configured": "import os; mode = os.environ.get('MODE')",
    "identified": "import uuid; worker = uuid.uuid4()",
    "calls_back": "import own",
    "failing": "import sys; sys.is_configured",
    "project": "",
    "lazy": "",
    "gevent": "",
}
APP = """
import atexit, json, multiprocessing, os, random, signal, sys, time

preloaded = sorted(sys.modules.keys() & {*os.environ["LIBRARIES"].split(), "own"})
os.environ["MODE"], sys.is_configured = "test", True
import own, plain, threaded, dependent, with_socket, configured, identified, calls_back
import failing, project

def double(n):
    import lazy
    return 2 * n

if __name__ == "__main__":
    atexit.register(print, "exit handler")
    method = os.environ.get("START_METHOD", "fork")
    with multiprocessing.get_context(method).Pool(1) as pool:
        doubled = pool.map(double, [21])
    context = [
        sys.argv, sys.orig_argv[1:], sys.path, __file__, sorted(globals()), os.getcwd(), doubled,
        sorted(os.environ), configured.mode, sys.stdin.read(), sys.stdout.write_through,
        os.getsid(0) == os.getpid(), [str(signal.getsignal(it)) for it in range(1, 32)],
        len(os.listdir("/proc/self/fd")),
    ]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(3))
    if not os.fork():
        os.setsid()
        time.sleep(60)
    with open("report.new", "w") as file:
        json.dump([preloaded, context, [random.random(), plain.generator.random()]], file)
    os.rename("report.new", "report")
    time.sleep(60)
"""


@pytest.fixture
def app(tmp_path: Path, local_case) -> Path:
    """A directory with an application and a virtual environment that has no splitbrain."""
    local_case.nodes, local_case.options["proxies"] = ("n1",), False
    venv.create(tmp_path / "venv", symlinks=True)
    (site,) = tmp_path.glob("venv/lib/*/site-packages")
    for name, source in LIBRARIES.items():
        (site / f"{name}.py").write_text(source)
    (site / "project-1.dist-info").mkdir()
    (site / "project-1.dist-info/direct_url.json").write_text("{}")
    (site / "project-1.dist-info/RECORD").write_text("project.py,,\n")
    (tmp_path / "own.py").touch()
    (tmp_path / "app.py").write_text(f"#!{tmp_path}/venv/bin/python\n{APP}")
    (tmp_path / "app.py").chmod(0o755)
    return tmp_path


async def start(node, app: Path, command: str, **variables: str) -> list:
    """Start the application, and return its preloaded modules, context and random numbers."""
    (report := app / "report").unlink(missing_ok=True)
    argv = tuple(command.replace("python", f"{app}/venv/bin/python").split())
    variables |= {WORKING_DIRECTORY: str(app), "LIBRARIES": " ".join(LIBRARIES)}
    await node.start(Program(name="app", argv=argv, environment=variables))
    async with asyncio.timeout(30):
        while not report.exists():
            assert node.state().status == "running", await node.log_tail()
            await asyncio.sleep(0.02)
    return json.loads(report.read_text())


@pytest.mark.parametrize(
    ("command", "method"), [("python app.py a", "spawn"), ("python -u -m app a", "fork")]
)
def test_only_safe_libraries_are_preloaded_and_nothing_else_changes(
    local_case, app, command, method
) -> None:
    async def body(testbed) -> None:
        node, reports = testbed.node("n1"), []
        preloader = Preloader(node.host)
        for may_preload in (True, True, False, True):
            await preloader.begin(may_preload=may_preload)
            reports.append(await start(node, app, command, START_METHOD=method))
            await node.kill()
        await preloader.close()
        preloaded, contexts, numbers = zip(*reports, strict=True)
        safe = ["lazy", "plain"] if method == "fork" else ["plain"]
        assert preloaded == ([], safe, [], safe)
        assert contexts == (contexts[2],) * 4
        assert len({number for pair in numbers for number in pair}) == 8

    local_case.run(body, start=False)


@pytest.mark.parametrize("has_cgroups", [True, False])
def test_faults_and_cleanup_reach_a_forked_program(
    local_case, app, monkeypatch, has_cgroups
) -> None:
    if not has_cgroups:
        monkeypatch.setattr(process, "writable_cgroups", tuple)

    async def body(testbed) -> None:
        node = testbed.node("n1")
        preloader = Preloader(node.host)
        for _ in range(2):
            await node.kill()
            await preloader.begin(may_preload=True)
            await start(node, app, "./app.py")
        pids = node.host.pids()
        assert len(pids) == 2
        await node.pause()
        assert (await node.observe()).process == "stopped"
        await node.resume()
        os.kill(node.host.instance.pid, signal.SIGTERM)
        assert await node.host.instance.wait(10)
        assert [crash.reason for crash in testbed.crashes()] == ["exit code 3"]
        assert "exit handler" in await node.log_tail()

        assert "plain" in (await start(node, app, "./app.py"))[0]
        assert not any(map(procfs.read_process, pids))
        await node.pause()
        await asyncio.to_thread(end_labelled, local_case.label)
        labels = [procfs.environment_of(it.pid).get(procfs.LABEL) for it in procfs.processes()]
        assert local_case.label not in labels
        await node.kill()
        assert (await start(node, app, "./app.py"))[0] == [], "the zygote is gone"

    local_case.run(body, start=False)


@pytest.mark.parametrize(("file", "source"), [("own.py", "import gevent"), ("glob.py", "")])
def test_patching_or_shadowing_the_standard_library_disables_preloading(
    local_case, app, file, source
) -> None:
    (app / file).write_text(source)

    async def body(testbed) -> None:
        node = testbed.node("n1")
        preloader = Preloader(node.host)
        for _ in range(2):
            await preloader.begin(may_preload=True)
            assert (await start(node, app, "python app.py"))[0] == []
            await node.kill()

    local_case.run(body, start=False)


@pytest.mark.parametrize(
    "argv",
    [
        ["sh", "-c", "python3 app.py"],
        ["no-such-program"],
        [sys.executable],
        [sys.executable, "-c", "pass"],
        [sys.executable, "-m"],
        [sys.executable, "missing.py"],
    ],
)
def test_other_commands_start_in_the_ordinary_way(argv) -> None:
    assert python_command(argv, {}) is None
