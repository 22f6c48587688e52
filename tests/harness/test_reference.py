"""docs/generators.md agrees with the current docstrings, and has all combinators."""

import ast
import contextlib
import io
import itertools
import re
from pathlib import Path

import pytest

from splitbrain import generators
from splitbrain.runner.plugins import load_module

SCRIPTS = Path(__file__).parents[2] / "scripts"


@pytest.fixture(scope="module")
def maker():
    return load_module(SCRIPTS / "make_generators.py")


def test_the_page_is_the_one_that_the_docstrings_make(maker):
    assert maker.PAGE.read_text() == maker.page(), "run: python scripts/make_generators.py"


def test_every_public_name_is_on_the_page_with_an_example(maker):
    rows = dict(re.findall(r"^\| `(\w+)\(.*?\| (.*) \|$", maker.page(), re.MULTILINE))
    types = {"Context", "Emit", "Generator", "PENDING", "Random"}
    assert set(generators.__all__) - types <= set(rows)
    assert [name for name, row in rows.items() if "→" not in row] == []


def test_every_name_that_jepsen_has_leads_to_one_of_ours(maker):
    our_names = {name for names in maker.JEPSEN.values() for name in names.split(", ")}
    assert our_names - {"always on"} <= set(generators.__all__)


def plain(code):
    """The code of a cell's line, without its fence."""
    return re.fullmatch(r"(`+)( ?)(.*)\2\1", code)[3]


def test_every_example_works_as_the_page_has_it(maker):
    """Runs them as a reader of the page would: its imports, then an example's lines."""
    text = maker.PAGE.read_text()
    (imports,) = re.findall(r"^```python\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    examples = re.findall(r"^\| `.*` \| .* \| (`.*→.*) \|$", text, re.MULTILINE)
    assert len(examples) > 50
    for example in examples:
        names = {}
        exec(imports, names)
        lines, output = example.replace("\\|", "|").split("<br>"), ""
        for answers, group in itertools.groupby(lines, lambda line: line.startswith("→ ")):
            if answers:
                assert [plain(line[2:]) for line in group] == output.splitlines(), example
            else:
                output = typed("\n".join(map(plain, group)), names)


def typed(code, names):
    """The output of Python's prompt for this code."""
    body = ast.parse(code).body
    last = [body.pop()] if isinstance(body[-1], ast.Expr) else []
    with contextlib.redirect_stdout(io.StringIO()) as output:
        exec(compile(ast.Module(body, []), "page", "exec"), names)
        exec(compile(ast.Interactive(last), "page", "single"), names)
    return output.getvalue()
