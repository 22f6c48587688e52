"""Repository conventions: docstrings, exports and file sizes."""

from __future__ import annotations

import ast
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import splitbrain

ROOT = Path(__file__).resolve().parent.parent
SOURCE = ROOT / "src" / "splitbrain"
BLOB_BYTES_MAX = 400_000


def tracked_files() -> list[Path]:
    if shutil.which("git") is None:
        pytest.skip("apt install git")
    listing = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    if listing.returncode:
        pytest.skip("not a git checkout: run this from a clone")
    return [ROOT / line for line in listing.stdout.splitlines() if (ROOT / line).is_file()]


def modules() -> list[Path]:
    return [path for path in sorted(SOURCE.rglob("*.py")) if not is_generated(path)]


def is_generated(path: Path) -> bool:
    return path.stem.endswith(("_pb2", "_pb2_grpc"))


def exported_names(path: Path) -> list[str] | None:
    text = path.read_text()
    for node in ast.parse(text).body if "__all__" in text else ():
        if isinstance(node, ast.Assign) and getattr(node.targets[0], "id", "") == "__all__":
            return [element.value for element in node.value.elts]  # type: ignore[attr-defined]
    return None


def test_exported_names_exist() -> None:
    problems = []
    for path in modules():
        names = exported_names(path)
        if names is None:
            continue
        relative_path = path.relative_to(ROOT)
        text = path.read_text()
        problems.extend(
            f"{relative_path}: __all__ names {name!r}, which is not defined"
            for name in names
            if not re.search(rf"\b{re.escape(name)}\b", text.replace(f'"{name}"', ""))
            and path.name != "__init__.py"
        )
    assert not problems, "\n".join(problems)


def test_changelog_has_a_section_for_this_version() -> None:
    text = (ROOT / "CHANGELOG.md").read_text()
    assert f"\n## {splitbrain.__version__}\n" in text
    entries = [line for line in text.splitlines() if line.startswith("- ")]
    assert entries, "the changelog has no entries"


def test_no_large_blobs() -> None:
    large = [
        f"{path.relative_to(ROOT)}: {path.stat().st_size} bytes"
        for path in tracked_files()
        if path.stat().st_size > BLOB_BYTES_MAX
    ]
    assert not large, "keep these out of the repository:\n" + "\n".join(large)


def test_constraints_contain_no_urls() -> None:
    text = (ROOT / "constraints.txt").read_text()
    assert "://" not in text
    assert "@" not in text
