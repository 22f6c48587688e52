"""Typed options: declaration, validation, listing, and the rule that all code uses them."""

from __future__ import annotations

import ast
import json
import math
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal

import pytest
from click.testing import CliRunner

import splitbrain
from splitbrain.cli import main
from splitbrain.commands.option_listing import COMMON
from splitbrain.contracts.declarations import Timeouts
from splitbrain.contracts.option import INTERNAL_NAMES, Option, Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import (
    SystemUnderTest,
    longest_op_timeout_s,
    op_timeout_of,
)
from splitbrain.errors import RequestError
from splitbrain.runner.catalog import builtin, builtin_options
from splitbrain.runner.specify import rerun_command

SOURCE = Path(splitbrain.__file__).parent


class CacheOptions(Options, owner="cache"):
    max_entries: int = option(100, "Entries.", between=(1, math.inf))
    ttl_s: float | None = option(None, "Lifetime.")
    warm: bool = option(False, "Warm up.")
    eviction: Literal["lru", "random"] = option("lru", "Eviction.")
    tiers: tuple[Literal["ram", "disk", "none"], ...] = option((), "Tiers.", alone="none")
    label: str = option("", "Label.")


class LargeCacheOptions(CacheOptions, owner="large"):
    max_entries = 5000
    shards: int = option(2, "Shards.")


@pytest.mark.parametrize(
    ("name", "given", "value"),
    [
        ("max-entries", 1e6, 1_000_000),
        ("ttl-s", 2, 2.0),
        ("warm", "yes", True),
        ("warm", "off", False),
        ("warm", 0, False),
        ("eviction", "random", "random"),
        ("tiers", "ram, disk", ("ram", "disk")),
        ("label", 7, "7"),
        ("label", True, "true"),
    ],
)
def test_a_valid_value_has_the_declared_type(name: str, given: Any, value: Any) -> None:
    CacheOptions.declarations()[name].check(name, given)
    options = CacheOptions.of(TestSpec(workload="", options={name: given}))
    assert repr(getattr(options, name.replace("-", "_"))) == repr(value)


@pytest.mark.parametrize(
    ("name", "given", "message"),
    [
        ("max-entries", 0, "an integer of at least 1"),
        ("max-entries", 2.5, "an integer"),
        ("max-entries", math.inf, "an integer"),
        ("max-entries", True, "an integer"),
        ("ttl-s", math.nan, "a number from 0 to 1000000"),
        ("ttl-s", "soon", "a number"),
        ("warm", "maybe", "expected true or false"),
        ("eviction", "fifo", "expected lru or random"),
        ("tiers", "ram,tape", "tape"),
        ("tiers", "ram,none", "none cannot be combined"),
    ],
)
def test_an_invalid_value_is_rejected(name: str, given: Any, message: str) -> None:
    with pytest.raises(
        RequestError, match=f"value {str(given).lower()} for option {name}: .*{message}"
    ):
        CacheOptions.declarations()[name].check(name, given)


def test_a_subclass_changes_a_default_and_inherits_the_rest() -> None:
    declared = LargeCacheOptions.declarations()
    assert declared["max-entries"] == CacheOptions.declarations()["max-entries"].by_default(
        5000
    )
    assert (declared["max-entries"].owner, declared["shards"].owner) == ("cache", "large")
    assert (CacheOptions().max_entries, LargeCacheOptions().max_entries) == (100, 5000)


def test_a_given_value_overrides_every_default() -> None:
    assert CacheOptions.of({}, max_entries=7).max_entries == 7
    assert CacheOptions.of({"max-entries": 8}, max_entries=7).max_entries == 8
    given = CacheOptions.given({"warm": False})
    assert (given.warm, given.max_entries) == (False, None)


def test_only_the_options_that_are_read_are_converted() -> None:
    options = CacheOptions.of({"ttl-s": "a plugin's value", "warm": True})
    assert options.warm
    with pytest.raises(RequestError, match="expected a number"):
        _ = options.ttl_s


def test_a_declaration_exposes_its_fields() -> None:
    declared = Option(words="Tiers.", default="ram", whole=True, alone="none")
    assert (declared.description, declared.is_integer, declared.exclusive) == (
        "Tiers.",
        True,
        "none",
    )
    assert declared.describe() == "Tiers. (ram)"


def test_programming_errors_raise_exceptions() -> None:
    class Untyped(Options):
        sizes: list[int] = option(None, "Sizes.")

    with pytest.raises(TypeError, match="unsupported option type"):
        Untyped.declarations()
    with pytest.raises(TypeError, match="has no option 'wram'"):
        CacheOptions.named(wram=True)
    with pytest.raises(AttributeError, match="immutable"):
        CacheOptions().warm = True


@pytest.mark.parametrize(
    ("default_s", "options", "client_s", "harness_s"),
    [(9.0, {}, 9.0, 9.0), (0.5, {}, 0.5, 2.0), (9.0, {"op-timeout": 0.3}, 0.3, 0.3)],
)
def test_the_harness_waits_at_least_as_long_as_the_client(
    default_s: float, options: dict[str, float], client_s: float, harness_s: float
) -> None:
    spec = TestSpec(workload="", options=options)

    class Store(SystemUnderTest):
        def timeouts(self, spec: TestSpec) -> Timeouts:
            return Timeouts(election_s=1.0, operation_s=default_s)

    assert op_timeout_of(Store(), spec) == client_s
    assert longest_op_timeout_s(Store(), spec) == harness_s


def list_options(*arguments: str) -> dict[str, dict[str, Any]]:
    result = CliRunner().invoke(main, ["list", "options", "--json", *arguments])
    return {row["name"]: row for row in json.loads(result.stdout)["options"]}


def test_the_listing_has_every_option_under_its_owner() -> None:
    rows = list_options()
    assert list(rows) == sorted(builtin().options.keys() - INTERNAL_NAMES)
    assert rows["min-response-fraction"].items() >= {
        "owner": "run", "type": "number", "minimum": 0, "maximum": 1, "default": 0.9
    }.items()  # fmt: skip
    assert rows["keys"]["default"] is None
    text = CliRunner().invoke(main, ["list", "options", "--all"]).stdout
    assert text.startswith("run:\n")
    assert "\n  min-response-fraction  (number from 0 to 1; default: 0.9)\n" in text
    assert "\n  keys  (integer from 1 to 1000000; default: depends on the workload)\n" in text


def test_the_overview_has_the_common_options_and_those_that_were_selected(
    tmp_path: Path,
) -> None:
    text = CliRunner().invoke(main, ["list", "options"]).stdout
    assert [line.split()[0] for line in text.splitlines() if line[:1] == " "] == [*COMMON]
    assert len(text.splitlines()) <= 24
    plugin = tmp_path / "mine.py"
    plugin.write_text("OPTIONS = {'flavour': 'Of my fork.'}")
    arguments = ["list", "options", "--system", "postgres", "--load", str(plugin)]
    text = CliRunner().invoke(main, arguments).stdout
    assert text.index("  keys  ") < text.index("  fsync  ") < text.index("  flavour  ")
    assert "log-bin" not in text


def test_the_listing_for_a_system_omits_the_options_of_others(tmp_path: Path) -> None:
    general = {"op-timeout", "keys", "shapes", "image", "client-program"}
    specific = {"fsync", "replication", "log-bin", "split-keys", "lock-ttl-ms", "flavour"}
    plugin = tmp_path / "mine.py"
    plugin.write_text(
        "import splitbrain as sb\n"
        "class Mine(sb.bundled('database', 'postgres')): name = 'mine'\n"
        "SYSTEMS, OPTIONS = {'mine': Mine}, {'flavour': 'Of my fork.'}\n"
    )
    for arguments, expected in (
        (["--system", "postgres"], {"fsync", "replication"}),
        (["--system", "mariadb"], {"log-bin", "replication"}),
        (["--system", "minitikv"], {"split-keys", "lock-ttl-ms"}),
        (["--system", "mine", "--load", str(plugin)], {"fsync", "replication", "flavour"}),
    ):
        assert list_options(*arguments).keys() & (general | specific) == general | expected


@pytest.mark.parametrize(
    ("kind", "system", "message"),
    [
        ("options", "postgress", "postgres"),
        ("bugs", "postgres", "--system applies only to 'list options'"),
    ],
)
def test_a_wrong_system_flag_is_rejected(kind: str, system: str, message: str) -> None:
    result = CliRunner().invoke(main, ["list", kind, "--system", system])
    assert result.exit_code == 2
    assert message in result.stderr


def test_each_bundled_option_has_one_complete_declaration() -> None:
    variants = defaultdict(set)
    for options in builtin_options().by_module().values():
        for name, declared in options.items():
            assert declared.owner, name
            assert declared.description.endswith("."), name
            if declared.default not in (None, (), ""):
                declared.check(
                    name, declared.default_text() if declared.some_of else declared.default
                )
            variants[name].add(declared.by_default(None))
    assert [name for name, each in variants.items() if len(each) > 1] == []


def reads_by_string(source: str, names: set[str]) -> Iterator[str]:
    """Yield the expressions that look up an option by its string name."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case (
                ast.Subscript(value=table, slice=key, ctx=ast.Load())
                | ast.Call(func=ast.Attribute(value=table, attr="get"), args=[key, *_])
                | ast.Compare(left=key, ops=[ast.In() | ast.NotIn()], comparators=[table])
            ):
                text = ast.unparse(table)
                is_named = isinstance(key, ast.Constant) and key.value in names
                if text.endswith("spec.options") or (text.endswith("options") and is_named):
                    yield ast.unparse(node)


def test_no_option_is_read_by_string() -> None:
    names = set(builtin().options)
    sample = (
        'spec.options.get(name); options["keys"]; "keys" in run.options; options["keys"] = 1'
    )
    assert len(list(reads_by_string(sample, names))) == 3
    # These compare, copy, remove or detect whole groups of options, and interpret none.
    generic = (
        "shrink/candidates.py",
        "shrink/promises.py",
        "verify/stored.py",
        "runner/rerun.py",
        "runner/specify.py",
        "hunt/tracking/rechecks.py",
        "nemesis/routine.py",
        "client_program/client_adapter.py",
        "patroni/system.py",
    )
    found = [
        f"{path.relative_to(SOURCE)}: {expression}"
        for path in sorted(SOURCE.rglob("*.py"))
        if "options" in path.read_text()
        if path != SOURCE / "contracts/spec.py"  # the classes of options depend on this module
        for expression in reads_by_string(path.read_text(), names)
        if not (path.as_posix().endswith(generic) and re.search(r"\bname\b", expression))
    ]
    assert not found, "read an attribute of an Options class instead:\n" + "\n".join(found)


def test_internal_options_are_not_listed_and_are_printed_only_if_needed() -> None:
    listed = CliRunner().invoke(main, ["list", "options", "--json"]).stdout
    assert [name for name in INTERNAL_NAMES if name in listed] == []
    options = {"check-client-replies": True, "sequence-variant": 3, "tried-crash-points": ""}
    spec = TestSpec(workload="register", options=options)
    command = rerun_command(spec, builtin().systems["minitikv"](), Path("run"))
    assert re.findall(r"--option (\S+)", command) == ["sequence-variant=3"]
