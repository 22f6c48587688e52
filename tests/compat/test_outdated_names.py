"""Old names keep working, but only this directory uses them, and no message recommends them."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain._compat import table
from splitbrain.commands.listing import _OLD_KINDS
from splitbrain.contracts.option import STANDARD_NAMES
from splitbrain.systems.declaration_errors import _OLD_NAMES

ROOT = Path(__file__).parents[2]
SOURCE = Path(sb.__file__).parent
OLD_CLASS = r"\b(?:Program|Endpoint|Namespaced|Sql)System\b|\b(?:sb|splitbrain)\.System\b"


def old_base_classes(text: str) -> Iterator[str]:
    """Yield the uses of old classes of systems, including those in the text of a plugin."""
    if "System" in text:
        yield from re.findall(OLD_CLASS, text)
    yield from re.findall(r"""bundled\(\s*["']system["']""", text)
    for module, names in re.findall(
        r"from splitbrain\.?([\w.]*) import (\([^)]*|[\w, ]+)", text
    ):
        for name in re.findall(r"\w+", names):
            home = table("names").get(f"{module}:{name}") or table("modules").get(
                module, module
            )
            if name == "System" or home.startswith("_compat.systems"):
                yield name


@pytest.mark.parametrize(
    "text",
    [
        "class Store(sb.ProgramSystem):",
        "from splitbrain import Op, System",
        "from splitbrain.systems.etcd import Etcd",
        "sb.bundled('system', 'etcd')",
    ],
)
def test_each_way_to_reach_an_old_base_class_is_detected(text):
    assert list(old_base_classes(text))


def test_other_tests_benchmarks_and_examples_use_the_current_base_classes():
    list_of_exports = ROOT / "tests/test_public_api.py"
    uses = []
    for directory in ("tests", "benchmarks", "examples"):
        for path in (ROOT / directory).rglob("*.py"):
            if path.parent != Path(__file__).parent and path != list_of_exports:
                uses += [f"{path}: {name}" for name in old_base_classes(path.read_text())]
    assert uses == []


# --- messages -------------------------------------------------------------------------------------


@cache
def outdated_pattern() -> re.Pattern[str]:
    """Match an old name. One that is also an English word must be written as code or as an option."""
    commands = "".join(path.read_text() for path in (SOURCE / "commands").rglob("*.py"))
    flags = "|".join(re.findall(r'old_flag="(--[\w-]+)"', commands))
    options = "|".join(STANDARD_NAMES)
    old_members = {
        *_OLD_NAMES,
        "needs_mounts",
        "asked_who_leads",
        "takes_endpoints",
        "refuse_control",
    }
    # Some attributes of systems became fields with the same names.
    old_members -= {*sb.Server.__struct_fields__, *sb.Driver.__struct_fields__}
    members = "|".join(old_members)
    patterns = [
        OLD_CLASS,
        r"\bSystem\.[a-z]",
        rf"(?:{flags})(?![\w-])",
        rf"\blist (?:{'|'.join(_OLD_KINDS)})\b",
        rf"(?:option|-o) ['`]?(?:{options})\b",
        rf"\b(?:{options})=",
        rf"\b(?:{members})\(",
        rf"\b(?:method|attribute|[Dd]efine|[Oo]verride) `*(?:{members})\b",
        rf"\b(?:{members})`* (?:method|attribute)\b",
        r"\(self, (?:run|spec, address|spec, testbed)\b",
        r"\bsplitbrain_store\b",
    ]
    compounds = [name for name in (*old_members, *STANDARD_NAMES) if not name.isalpha()]
    return re.compile("|".join([*patterns, rf"\b(?:{'|'.join(compounds)})\b"]))


def messages(node: ast.AST) -> Iterator[str]:
    """Yield the strings of several words, except for docstrings that are not a command's help."""
    match node:
        case ast.Expr(ast.Constant()):
            return
        case ast.AnnAssign(ast.Name("_REPLACEMENTS")) | ast.Assign(
            [ast.Name("_FIRST_CHECKED")]
        ):
            return  # these are tables of old names
        case ast.Constant(str(text)) if " " in text:
            yield text
        case ast.FunctionDef(decorator_list=decorators):
            if any(re.search(r"(command|group)\(", ast.unparse(call)) for call in decorators):
                yield ast.get_docstring(node) or ""
    for child in ast.iter_child_nodes(node):
        yield from messages(child)


@pytest.mark.parametrize(
    "advice",
    [
        "Extend ProgramSystem",
        "Add it to fault_model",
        "Define the method leads",
        "Define members(self, run, node)",
        "Use --store DIR",
        "Increase the option tries",
        "Lower answered-share",
        "See splitbrain list nemeses",
    ],
)
def test_each_kind_of_outdated_name_is_detected(advice):
    (message,) = messages(ast.parse(f'raise RequestError(f"{{problem}}. {advice}")'))
    assert outdated_pattern().search(message)


@pytest.mark.deep
def test_no_message_help_text_or_template_has_an_outdated_name():
    uses = []
    for path in SOURCE.rglob("*"):
        if path.suffix == ".py" and "_compat" not in path.parts:
            texts = list(messages(ast.parse(path.read_text())))
        elif path.suffix in (".j2", ".html", ".toml"):
            texts = [re.sub(r"(?s)\{[{%#].*?[}%#]\}", "", path.read_text())]
        else:
            continue
        for text in texts:
            uses += [f"{path}: {name}" for name in outdated_pattern().findall(text)]
    assert uses == []
