"""Builds the documentation site with Zensical: ``python -m scripts.site DIRECTORY``.

The pages link to examples and source files by relative paths, which work on GitHub. The site is
therefore built from a copy of docs/, in which each linked file is an additional page under source/.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
_PARENT_LINK = re.compile(r"(?<=\]\()\.\./[^)#\s]+")
_NOT_SEARCHABLE = "---\nsearch:\n  exclude: true\n---\n"


def copy_page(page: Path, copy: Path) -> None:
    """Write a page to the copy of docs/, along with the files outside docs/ that it links to."""
    destination = copy / page.relative_to(DOCS)

    def redirect(link: re.Match[str]) -> str:
        target = (page.parent / link[0]).resolve()
        if target.is_relative_to(DOCS):
            return link[0]
        name = target.relative_to(ROOT)
        source_page = copy / "source" / f"{name}.md"
        source_page.parent.mkdir(parents=True, exist_ok=True)
        code = f"````{name.suffix[1:]}\n{target.read_text(encoding='utf-8')}````\n"
        source_page.write_text(f"{_NOT_SEARCHABLE}# {name}\n\n{code}", encoding="utf-8")
        return os.path.relpath(source_page, destination.parent)

    text = _PARENT_LINK.sub(redirect, page.read_text(encoding="utf-8"))
    destination.write_text(text, encoding="utf-8")


def main(output: Path) -> None:
    """Build the site in the output directory. Any warning, such as a broken link, is an error."""
    with tempfile.TemporaryDirectory() as directory:
        project = Path(directory)
        shutil.copy(ROOT / "mkdocs.yml", project)
        shutil.copytree(DOCS, project / "docs")
        for page in DOCS.rglob("*.md"):
            copy_page(page, project / "docs")
        command = [sys.executable, "-m", "zensical", "build", "--strict"]
        subprocess.run(command, cwd=project, check=True)
        shutil.copytree(project / "site", output, dirs_exist_ok=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
