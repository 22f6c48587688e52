"""Code depends on what a substrate declares, so a new one needs only its package and its traits."""

from __future__ import annotations

import ast
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

import splitbrain
import splitbrain.substrates
from splitbrain.campaigns.hunt.planning.chooser import ConfigurationChoice
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.contracts import discovery
from splitbrain.contracts.substrate_capabilities import FindsNodes, Settles, provides
from splitbrain.contracts.substrate_traits import TRAITS, Traits
from splitbrain.contracts.testbed import Inhabited
from splitbrain.runner.catalog import builtin
from splitbrain.runner.shared_cluster import _Proxy

SOURCE = Path(splitbrain.__file__).parent
ALLOWED = {
    # These create the local substrate themselves, so they reject every other name.
    "pytest_plugin/items.py",
    "systems/minitikv/up/cluster.py",
}
"""The files that may contain one comparison each."""

NAME_HOLDER = re.compile(r"substrate|\bon\b", re.IGNORECASE)
PROBED = re.compile(r"(substrate|testbed|node|\bnet|\bclock)$|\.node\(.*\)$|\.nodes\[.*\]$")
PRODUCT_TERMS = re.compile(r"pod|kube|docker|ssh|netns", re.IGNORECASE)
TRAIT_READ = re.compile(r"traits(?:_of\(.*?\))?\.(\w+)")
WORTH_PARSING = re.compile(
    rf"""["']({"|".join(TRAITS)})["']|[sS]ubstrate(\.name)? (==|!=|in |not in )|Substrate\.name"""
    r"|attr\(\s*[\w.]*(substrate|testbed|node|net|clock)"
)


def is_substrate_name(node: ast.AST) -> bool:
    if isinstance(node, ast.Attribute):
        return ast.unparse(node).endswith("Substrate.name")
    return isinstance(node, ast.Constant) and node.value in TRAITS


def compares_name(subject: ast.AST, other: ast.AST) -> bool:
    """Whether a substrate's name is compared with a literal or a constant."""
    text = ast.unparse(subject)
    has_name = any(map(is_substrate_name, ast.walk(other)))
    if has_name and (NAME_HOLDER.search(text) or text == "name"):
        return True
    is_constant = ast.unparse(other).rpartition(".")[2].isupper()
    return is_constant and text.endswith(("substrate", "substrate.name", "['on']"))


def comparisons(tree: ast.AST) -> Iterator[int]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Compare):
            left, right = node.left, node.comparators[-1]
            if compares_name(left, right) or compares_name(right, left):
                yield node.lineno
        elif isinstance(node, ast.Match):
            for case in node.cases:
                if compares_name(node.subject, case.pattern):
                    yield case.pattern.lineno


def probes(tree: ast.AST) -> Iterator[int]:
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Name("getattr" | "hasattr"), [subject, ast.Constant(), *_]):
                if PROBED.search(ast.unparse(subject)):
                    yield node.lineno


def test_no_code_compares_names_or_probes_attributes() -> None:
    own_packages = tuple(f"substrates/{name}" for name in TRAITS)
    problems = []
    for path in SOURCE.rglob("*.py"):
        file = path.relative_to(SOURCE).as_posix()
        text = path.read_text(encoding="utf-8")
        if file.startswith(own_packages) or not WORTH_PARSING.search(text):
            continue
        tree = ast.parse(text)
        lines = list(comparisons(tree))
        if file not in ALLOWED or len(lines) > 1:
            problems += [f"{file}:{line}: use spec.traits" for line in lines]
        problems += [f"{file}:{line}: use provides()" for line in probes(tree)]
    assert not problems


def test_no_trait_is_a_substrate_name_in_disguise() -> None:
    """A trait that one substrate has and many files read probably combines several facts."""
    readers: Counter[str] = Counter()
    for path in SOURCE.rglob("*.py"):
        readers.update(set(TRAIT_READ.findall(path.read_text(encoding="utf-8"))))
    assert readers["restarts_nodes"]
    for trait in Traits.__struct_fields__:
        assert not PRODUCT_TERMS.search(trait), f"{trait}: name the fact that callers need"
        owners = [name for name, traits in TRAITS.items() if getattr(traits, trait) is True]
        if len(owners) == 1 and trait != "is_simulated":
            assert readers[trait] <= 15, f"{trait} stands for {owners[0]}: split it"


def test_the_driver_leaves_substrates_to_its_observers() -> None:
    text = (SOURCE / "harness/driver.py").read_text(encoding="utf-8")
    assert not PRODUCT_TERMS.findall(text)
    assert not re.findall(r"(?i)failover|\.traits|provides\(", text)


@pytest.mark.parametrize(
    "code",
    [
        'spec.substrate != "sim"',
        '"ssh" == values["on"]',
        'substrate.name in ("local", "netns")',
        "spec.substrate not in _SUPPORTED",
        "on == LocalSubstrate.name",
        'match spec.substrate:\n case "docker" | "ssh": pass',
        'hasattr(run.testbed, "files")',
        'getattr(testbed.node(name), "panics", None)',
    ],
)
def test_comparisons_and_probes_are_recognized(code: str) -> None:
    tree = ast.parse(code)
    assert WORTH_PARSING.search(code)
    assert [*comparisons(tree), *probes(tree)]


def test_every_bundled_substrate_is_registered() -> None:
    substrates = builtin().substrates
    assert set(substrates) == set(TRAITS)
    for name, traits in TRAITS.items():
        assert provides(substrates[name](), FindsNodes) == bool(traits.node_settings)


def test_capabilities_are_visible_through_wrappers_and_without_inheritance() -> None:
    testbed = _Proxy(SimpleNamespace(key_prefix="run_"))
    assert provides(testbed, Inhabited)
    assert not provides(testbed, Settles)


@pytest.fixture
def add_cloud(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[[str], None]]:
    """Return a function that bundles the substrate ``cloud``, which works like an existing one."""

    def add(original: str) -> None:
        (tmp_path / "cloud.py").write_text(
            f"from splitbrain.substrates import {original}\n"
            f"class Cloud({original}.SUBSTRATES[{original!r}]):\n"
            "    name = 'cloud'\n"
            "SUBSTRATES = {'cloud': Cloud}\n"
        )
        package = splitbrain.substrates
        monkeypatch.setattr(package, "__path__", [*package.__path__, str(tmp_path)])
        monkeypatch.setitem(TRAITS, "cloud", TRAITS[original])
        discovery._children.cache_clear()

    yield add
    sys.modules.pop("splitbrain.substrates.cloud", None)
    vars(splitbrain.substrates).pop("cloud", None)
    discovery._children.cache_clear()


def test_a_run_does_not_depend_on_the_name_of_its_substrate(add_cloud) -> None:
    add_cloud("sim")
    settings = {"nodes": 3, "nemesis": "kill", "time_limit": 5, "rate": 20, "seed": 1}
    original = splitbrain.run("register", on="sim", results_dir=None, **settings)
    renamed = splitbrain.run("register", on="cloud", results_dir=None, **settings)
    assert renamed.verdict == original.verdict
    assert list(renamed.history) == list(original.history)


def test_a_hunt_accepts_a_new_substrate(add_cloud) -> None:
    add_cloud("local")
    original = Target(["register"], {"on": "local"}, builtin()).configuration(
        ConfigurationChoice(1)
    )
    renamed = Target(["register"], {"on": "cloud"}, builtin()).configuration(
        ConfigurationChoice(1)
    )
    assert renamed == msgspec.structs.replace(original, substrate="cloud")


@pytest.mark.deep
@pytest.mark.processes
def test_a_new_substrate_runs_real_nodes(add_cloud, tmp_path: Path) -> None:
    add_cloud("local")
    result = splitbrain.run(
        "register", on="cloud", nodes=1, time_limit=2, results_dir=tmp_path / "store"
    )
    assert result.verdict == "valid"
