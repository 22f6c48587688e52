"""The links of all Markdown files resolve, and ``make docs`` builds a searchable site."""

import json
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PAGES = [*ROOT.glob("*.md"), *DOCS.rglob("*.md"), *(ROOT / "examples").rglob("*.md")]


def prose(page):
    return re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)


def links(page):
    """Yield the file and anchor of each relative link."""
    for target in re.findall(r"\]\(([^)\s]+)\)", prose(page)):
        if "://" not in target:
            path, _, anchor = target.partition("#")
            yield (page.parent / path).resolve() if path else page, anchor


def anchors(page):
    """Return the anchors that GitHub generates for the headings."""
    headings = re.findall(r"^#+ (.+)$", prose(page), flags=re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_each_page_has_one_title():
    assert [page for page in PAGES if len(re.findall(r"(?m)^# ", prose(page))) != 1] == []


def test_links_and_anchors_resolve():
    broken = [
        f"{page.relative_to(ROOT)}: {target}#{anchor}"
        for page in PAGES
        for target, anchor in links(page)
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]
    assert broken == []


def test_an_index_links_to_every_page():
    indexes = set(DOCS.rglob("README.md"))
    linked = {target for index in indexes for target, _ in links(index)}
    assert set(DOCS.rglob("*.md")) - linked == {DOCS / "README.md"}


def test_the_site_navigation_lists_every_page():
    listed = re.findall(r"[\w/-]+\.md$", (ROOT / "mkdocs.yml").read_text(), flags=re.MULTILINE)
    assert {DOCS / name for name in listed} == set(DOCS.rglob("*.md"))


def test_no_diagram_needs_a_script_from_the_network():
    assert [page for page in DOCS.rglob("*.md") if "```mermaid" in page.read_text()] == []


def test_source_code_refers_only_to_existing_pages():
    files = [
        path
        for directory in ("src/splitbrain", "examples", "drills", "experiments")
        for path in (ROOT / directory).rglob("*")
        if path.suffix in (".py", ".j2", ".toml", ".txt", ".go")
    ]
    names = {
        name for path in files for name in re.findall(r"\bdocs/[\w/-]+\.md", path.read_text())
    }
    assert names
    assert [name for name in names if not (ROOT / name).exists()] == []


def test_the_site_builds_without_warnings_and_is_searchable(tmp_path):
    command = [sys.executable, "-m", "scripts.site", tmp_path]
    build = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert build.returncode == 0, build.stdout + build.stderr
    entries = json.loads((tmp_path / "search.json").read_text())["items"]
    assert "concepts/histories/#ok-fail-and-info" in {entry["location"] for entry in entries}
    example = tmp_path / "source" / "examples" / "own_service" / "own_service.py" / "index.html"
    assert "OwnService" in example.read_text()
