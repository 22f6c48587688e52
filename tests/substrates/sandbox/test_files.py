"""What a sandbox can do to the user's files and processes, and what is left of it."""

import os
import signal
import subprocess
import time

import pytest

from splitbrain.substrates.tools import procfs
from tests.substrates.sandbox.machines import (
    MACHINES,
    WITH_LAYERS,
    launcher,
    requires_namespaces,
    run,
)

pytestmark = pytest.mark.processes

CHANGES = """
import shutil, tempfile
os.symlink(os.path.abspath("notes"), link := tempfile.mkdtemp() + "/link")
readable = os.open("notes", os.O_RDONLY)
changes = {
    "overwrite": lambda: Path("notes").write_text("x"),
    "through a link": lambda: Path(link).write_text("x"),
    "through a descriptor": lambda: Path(f"/dev/fd/{readable}").write_text("x"),
    "truncate": lambda: os.truncate("notes", 0),
    "chmod": lambda: os.chmod("notes", 0o600),
    "fchmod": lambda: os.fchmod(os.open("tree/a", os.O_RDONLY), 0o600),
    "touch": lambda: os.utime("notes", (0, 0)),
    "create": lambda: Path("new").touch(exist_ok=False),
    "mkdir": lambda: os.makedirs("made/below"),
    "bind": lambda: socket.create_server("socket", family=socket.AF_UNIX),
    "symlink": lambda: os.symlink("notes", "symlink"),
    "rename": lambda: os.rename("notes", "moved"),
    "remove": lambda: shutil.rmtree("tree"),
    "home": lambda: (Path.home() / "index").write_text("x"),
}
result = {name: outcome(change) for name, change in changes.items()}
"""


def contents(directory):
    return {
        path: (
            path.lstat().st_mode,
            path.is_file() and (path.read_bytes(), path.stat().st_mtime),
        )
        for path in directory.rglob("*")
        if "own" not in path.relative_to(directory).parts
    }


@pytest.fixture
def project(tmp_path):
    for name in ("tree/below", "home"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("notes", "tree/a", "tree/below/b", "home/index"):
        (tmp_path / name).write_text(name)
    return tmp_path


@pytest.mark.essential
@requires_namespaces
@pytest.mark.parametrize("machine", WITH_LAYERS)
def test_in_a_layer_every_change_succeeds_and_none_is_real(machine, project):
    before = contents(project)
    result, events = run(CHANGES, project, machine)
    assert (set(result.values()), events) == ({"ok"}, [])
    assert contents(project) == before


@pytest.mark.essential
def test_without_namespaces_each_change_fails_and_is_named_except_in_the_home(project):
    before = contents(project)
    result, events = run(CHANGES, project, "no-namespaces")
    assert result.pop("home") == "ok"
    assert set(result.values()) == {"EACCES"}
    names = {os.path.relpath(path, project) for kind, _, path in events if kind == "unwritable"}
    assert {"notes", "new", "made", "socket", "symlink", "tree/a"} <= names
    assert contents(project) == before


@requires_namespaces
def test_a_project_that_no_layer_can_cover_is_treated_as_without_namespaces(project):
    code = "result = [outcome(Path(name).touch) for name in ('notes', 'report', Path.home() / 'a')]"
    result, events = run(code, project, "mount-below", writable=[str(project / "report")])
    assert result == ["EACCES", "ok", "ok"]
    assert events == [("unwritable", "client", str(project / "notes"))]


@requires_namespaces
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to another group")
def test_a_change_that_an_ordinary_users_layer_cannot_take_is_a_refusal(project):
    os.chown(project / "tree/below/b", -1, 12345)
    for name in ("old", "replaced"):
        (project / "home" / name).mkdir()
    code = """
os.rmdir("home/replaced")
os.mkdir("home/replaced")
os.rename("home/replaced", "home/new")
assert not sandbox.events()
result = [
    outcome(lambda: open("tree/below/b", "a")),
    outcome(lambda: os.rename("home/old", "home/renamed")),
]
"""
    result, events = run(code, project, "ordinary-user")
    assert result == ["EOVERFLOW", "EXDEV"]
    assert events == [
        ("unwritable", "client", str(project / name)) for name in ("tree/below", "home")
    ]


def test_without_namespaces_a_change_that_fails_anyway_is_no_refusal(project):
    code = """
import tempfile
result = [
    outcome(lambda: os.mkdir("tree")),
    outcome(lambda: os.unlink("missing")),
    outcome(lambda: open("missing/file", "w")),
    outcome(lambda: os.link("notes", tempfile.mktemp())),
    outcome(lambda: os.mkdir("__pycache__")),
    outcome(lambda: open("/dev/null", "w")),
    outcome(lambda: open("/dev/stderr", "w")),
    outcome(lambda: __import__("multiprocessing").Lock()),
]
"""
    expected = ["EEXIST", "ENOENT", "ENOENT", "EXDEV", "EACCES", "ok", "ok", "ok"]
    assert run(code, project, "no-namespaces") == (expected, [])


@pytest.mark.parametrize("machine", MACHINES)
def test_only_the_writable_paths_arrive(machine, project):
    code = """
os.makedirs("out/reports")
for name in ("tree/a", "notes", "out/reports/junit.xml", "data.1", "database"):
    outcome(lambda: Path(name).write_text("changed"))
with sandbox.writing(Path("store")):
    os.mkdir("store/new")
sandbox.make_writable(Path("store/new"))
Path("store/new/result").write_text("changed")
outcome(lambda: Path("store/old").write_text("changed"))
"""
    writable = ["tree", "notes", "out/reports/junit.xml", "data.*"]
    run(code, project, machine, writable=[str(project / name) for name in writable])
    changed = [
        path for path in contents(project) if path.is_file() and path.read_text() == "changed"
    ]
    expected = {"tree/a", "notes", "out/reports/junit.xml", "data.1", "store/new/result"}
    assert {str(path.relative_to(project)) for path in changed} == expected


RESETS = """
import random, shutil
def state():
    return {
        str(path): (path.lstat().st_mode, path.is_file() and not path.is_symlink() and path.read_text())
        for path in Path().rglob("*") if path.parts[0] != "own"
    }
def scramble():
    for _ in range(12):
        names = ["tree", "below", "a", "b", "notes"]
        path, other = (Path(*random.choices(names, k=random.randint(1, 3))) for _ in "12")
        outcome(random.choice([
            lambda: path.write_text(str(random.random())), path.unlink, path.mkdir,
            lambda: shutil.rmtree(path), lambda: other.exists() or shutil.move(path, other),
            lambda: path.symlink_to("nowhere"), lambda: path.chmod(0o750),
        ]))
random.seed({seed})
result = []
for _ in range(10):
    with sandbox.layers.keeping():
        scramble()
    baseline = state()
    for _ in range(3):
        scramble()
        sandbox.layers.reset()
        result += sorted(state().items() ^ baseline.items())
"""


@requires_namespaces
@pytest.mark.parametrize("machine", WITH_LAYERS)
@pytest.mark.parametrize(
    "seed", [10, *(pytest.param(n, marks=pytest.mark.deep) for n in range(11, 40))]
)
def test_a_reset_restores_the_baseline_after_any_changes(machine, project, seed):
    assert run(RESETS.replace("{seed}", str(seed)), project, machine)[0] == []


@pytest.mark.parametrize("machine", MACHINES)
def test_a_reset_spares_what_outlives_an_attempt(machine, project):
    code = """
import tempfile
os.chdir(Path.home())
sandbox.layers.keep()
private = Path(tempfile.mkdtemp())
paths = [Path("open"), private, Path("server/data"), Path("closed"), private / "closed"]
with sandbox.layers.keeping():
    database = open("database", "wb", buffering=0)
database.write(b"row")
os.mkdir("server")
for path in paths:
    path.touch()
server = subprocess.Popen(["sleep", "600"], cwd="server", stdin=open("open"))
sandbox.layers.reset()
result = [*(path.exists() for path in paths), Path("database").read_text()]
"""
    assert run(code, project, machine)[0] == [True, True, True, False, False, "row"]


@requires_namespaces
def test_a_reset_removes_directories_from_shared_memory_but_no_segments(project):
    code = """
os.makedirs("/dev/shm/cache/below")
Path("/dev/shm/segment").touch()
sandbox.layers.reset()
result = os.listdir("/dev/shm")
"""
    assert run(code, project)[0] == ["segment"]


@pytest.mark.parametrize("machine", MACHINES)
def test_a_reset_includes_the_files_that_the_test_has_left_open(machine, project):
    code = """
os.chdir(Path.home())
log = open("log", "ab", buffering=0)
log.write(b"start ")
sandbox.layers.keep()
forgotten = open("forgotten", "w")
log.write(b"first ")
sandbox.layers.reset()
log.write(b"second")
result = [Path("forgotten").exists(), Path("log").read_text()]
"""
    assert run(code, project, machine)[0] == [False, "start second"]


@pytest.mark.skipif(
    tuple(map(int, os.uname().release.split(".")[:2])) < (6, 12), reason="requires Linux 6.12"
)
def test_a_signal_does_not_reach_the_users_processes(project):
    with subprocess.Popen(["sleep", "600"]) as process:
        result, _ = run(f"result = outcome(lambda: os.kill({process.pid}, 9))", project)
        process.kill()
    assert result == "EPERM"


@pytest.mark.parametrize("machine", MACHINES)
def test_nothing_outlives_a_launcher_that_is_killed(machine, project):
    code = """
orphan = subprocess.check_output("setsid sleep 600 >/dev/null & echo $!", shell=True, text=True)
print(os.getpid(), orphan.strip(), os.environ["SPLITBRAIN_PRIVATE_DIRECTORY"], flush=True)
__import__("time").sleep(600)
"""
    argv = launcher(code, machine)
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, process_group=0) as process:
        *pids, directory = process.stdout.readline().split()
        os.killpg(process.pid, signal.SIGKILL)
    while os.path.exists(directory):
        time.sleep(0.01)
    assert not {str(process.pid) for process in procfs.processes()} & set(pids)
