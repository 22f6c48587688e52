"""Nothing is deleted or corrupted through a link or a mount point. The mounts are real."""

import ast
import os
import random
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import splitbrain
from splitbrain.env import removal
from splitbrain.env.removal import OutsideError, own_files, remove_directory
from tests.results.test_prune import make_run

SOURCE = Path(splitbrain.__file__).parent


def contents(top):
    """Return the mode of everything in a tree, and the bytes of its files."""
    return {
        path.relative_to(top): (path.lstat().st_mode, path.is_file() and path.read_bytes())
        for path in (top, *top.rglob("*"))
    }


@pytest.fixture
def mine(tmp_path):
    """The user's directory, which must be the same after the test."""
    top = tmp_path / "mine"
    (top / "n1").mkdir(parents=True)
    (top / "precious").write_text("a")
    (top / "n1/precious").write_text("b")
    (top / "n1").chmod(0o555)
    before = contents(top)
    yield top
    assert contents(top) == before


def in_own_namespace(script, directory):
    """Run a shell script whose mounts vanish when it ends. ``removal`` runs the module."""
    command = ["unshare", "--mount", *(["--map-root-user"] if os.getuid() else [])]
    probe = [*command, "mount", "--bind", directory, directory]
    if not shutil.which("unshare") or subprocess.run(probe, capture_output=True).returncode:
        pytest.skip("requires root or user namespaces")
    prelude = 'python=$0; module=$1; removal() { "$python" -IS "$module" "$@"; }; '
    return subprocess.run(
        [*command, "sh", "-ec", prelude + script, sys.executable, removal.__file__],
        cwd=directory,
        capture_output=True,
        text=True,
    )


def test_removal_works_after_pythons_library_has_become_unreadable(tmp_path):
    (tmp_path / "data/n1").mkdir(parents=True)
    for number in range(100):
        (tmp_path / f"data/n1/{number}").touch()
    script = "import removal, sys; sys.meta_path.clear(); removal.remove_directory(sys.argv[1])"
    shutil.copy(removal.__file__, tmp_path)
    subprocess.run([sys.executable, "-S", "-c", script, "data"], cwd=tmp_path, check=True)
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("seed", range(5))
def test_a_tree_is_removed_without_the_targets_of_its_links(tmp_path, mine, seed):
    draw = random.Random(seed)
    top = tmp_path / "data"
    top.mkdir()
    directories, regular = [top], []
    for number in range(150):
        path = draw.choice([top, draw.choice(directories)]) / f"-{number} x"
        kind = draw.choice(["directory", "file", "file", "link", "hard link", "fifo"])
        if kind == "directory":
            path.mkdir()
            directories.append(path)
        elif kind == "file":
            path.write_text("data")
            regular.append(str(path.relative_to(top)))
        elif kind == "link":
            path.symlink_to(draw.choice([mine, mine / "precious", "missing", ".."]))
        elif kind == "hard link":
            path.hardlink_to(mine / "precious")
        else:
            os.mkfifo(path)
    assert own_files(top) == sorted(regular)
    for directory in reversed(directories):
        directory.chmod(draw.choice([0o700, 0o500, 0o000]))
    remove_directory(top, keep=True)
    assert os.listdir(top) == []
    remove_directory(top)
    remove_directory(top)
    assert os.listdir(tmp_path) == ["mine"]


def test_a_link_on_the_way_is_not_followed(tmp_path, mine):
    data = tmp_path / "data"
    data.symlink_to(mine)
    for path, keep in ((data, True), (data / "n1", True), (data / "n1", False)):
        with pytest.raises(OutsideError, match="data is a link to"):
            remove_directory(path, inside=tmp_path, keep=keep)
    with pytest.raises(OutsideError, match="is not inside"):
        remove_directory(tmp_path / "run/../mine", inside=tmp_path / "run")
    remove_directory(f"{data}/")
    assert not data.is_symlink()


@pytest.mark.parametrize(
    ("source", "target", "left"),
    [
        ("mine", "data/n1/uploads", {"uploads"}),
        ("mine/precious", "data/n1/log", {"log"}),
        ("mine", "data/n1", {"uploads", "log"}),
        ("mine", "data", {"uploads", "log"}),
    ],
)
def test_a_bind_mount_on_the_same_device_is_left_alone(tmp_path, mine, source, target, left):
    (tmp_path / "data/n1/uploads").mkdir(parents=True)
    (tmp_path / "data/n1/log").write_text("data")
    script = f"""
        mount --bind {source} {target}
        [ {target} = data ] || removal list data/n1 || true
        removal empty data/n1 . || removal remove data/n1 .
    """
    result = in_own_namespace(script, tmp_path)
    assert result.returncode == 1
    assert result.stderr.endswith(f"{tmp_path / target} is a mount point\n")
    assert result.stdout == ("log\n" if left == {"uploads"} else "")
    assert set(os.listdir(tmp_path / "data/n1")) == left


def test_prune_enters_no_mount(tmp_path, mine):
    old = make_run(tmp_path / "store", 9)
    (old / "data").mkdir()
    other = make_run(tmp_path / "other", 9, workload="bank")
    make_run(tmp_path / "store", 1)
    make_run(tmp_path / "other", 1, workload="bank")
    (tmp_path / "store/bank").mkdir()
    script = f"""
        mount --bind mine {old}/data
        mount --bind other/bank store/bank
        "$python" -m splitbrain prune --results-dir store --keep-runs 1
    """
    result = in_own_namespace(script, tmp_path)
    assert "data is a mount point" in result.stdout + result.stderr
    assert "store/bank is a mount point" in result.stdout + result.stderr
    assert (other / "result.json").exists()


@pytest.mark.processes
def test_a_sweep_does_not_reset_through_a_link(tmp_path, mine):
    (tmp_path / "start.sh").write_text(
        'rmdir "$1" && ln -s "$PWD/mine" "$1"\nexec "$2" -m http.server --bind 127.0.0.1 "$3"\n'
    )
    (tmp_path / "stack.py").write_text(
        "import splitbrain as sb\n"
        "web = sb.Service(command='sh start.sh {data} {python} {port}')\n"
        f"SYSTEMS = {{'linked': sb.Stack({{'web': web}}, directory={str(tmp_path)!r})}}\n"
    )
    get = "import sys, urllib.request; urllib.request.urlopen(sys.argv[1])"
    command = [sys.executable, "-m", "splitbrain", "sweep", "--load=stack.py", "--dry-run"]
    command += [
        "--system=linked",
        "--quiet-s=0.1",
        f"--act={sys.executable} -c '{get}' {{web}}",
    ]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 4
    assert f"is a link to {mine}" in result.stderr


# --- no other code removes directories ------------------------------------------------------------

FUNCTIONS = {"rmtree", "TemporaryDirectory", "removedirs", "remove_tree", "fwalk"}
COMMANDS = re.compile(
    r"""\brm\s+(-\w+\s+)*(-[a-zA-Z]*[rR]|--recursive)|^rm$|\s-delete\b|--delete\b|-exec\s+rm\b|xargs.*\brm\b"""
)
CONFINED = {
    "substrates/docker/image/__init__.py": "removes package lists while an image is built",
    "nemesis/data_commands.py": "empties a container's own volume, where Python may be missing",
}
"""The files with a recursive command that can reach nothing outside a container of splitbrain."""


def recursive_removals(text):
    tree = ast.parse(text)
    docstrings = {id(node.value) for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        name = getattr(node, "attr", None) or getattr(node, "name", None)
        if name in FUNCTIONS:
            yield name
        elif isinstance(node, ast.Constant) and id(node) not in docstrings:
            code = str(node.value)
            if COMMANDS.search(code) or any(f".{name}(" in code for name in FUNCTIONS):
                yield code


def test_no_other_code_removes_directories():
    for example in (
        "from shutil import rmtree as remove",
        "tempfile.TemporaryDirectory()",
        "run(f'rm -f -r {path}')",
        "run(('rm', '-rf', path))",
        "run('find . -mindepth 1 -delete')",
    ):
        assert list(recursive_removals(example)), example
    suspicious = re.compile("|".join([*FUNCTIONS, r"\brm\b", "-delete"]))
    found = set()
    for path in SOURCE.rglob("*.py"):
        text = path.read_text()
        if suspicious.search(text) and any(recursive_removals(text)):
            found.add(path.relative_to(SOURCE).as_posix())
    assert found == {"env/removal.py", *CONFINED}
