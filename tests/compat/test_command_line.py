"""Parts of the command line can still be imported by their released names."""

from __future__ import annotations

import inspect
import pkgutil
from importlib import import_module
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

import splitbrain.commands
from splitbrain._compat import table
from splitbrain.cli import main

ALONE = "compare edge experiment export image kubernetes mark new serve trends up"
OLD_COMMANDS = {
    "cli": "run check report demo list_ doctor heal",
    "cli_drill": "drill prune",
    "cli_hunt": "hunt selftest",
    "cli_shrink": "shrink replay",
    **{f"cli_{name}": name for name in ALONE.split()},
}


def test_old_click_objects_are_the_current_commands() -> None:
    old = {
        name.rstrip("_"): getattr(import_module(f"splitbrain.{module}"), name)
        for module, names in OLD_COMMANDS.items()
        for name in names.split()
    }
    assert old.items() <= dict(main.commands).items()


@pytest.mark.parametrize("name", ["export", "replay"])
def test_a_command_does_not_shadow_the_function_with_the_same_name(name: str) -> None:
    assert inspect.isfunction(getattr(import_module(f"splitbrain.commands.{name}"), name))


def test_no_command_module_shadows_a_moved_name() -> None:
    for info in pkgutil.iter_modules(splitbrain.commands.__path__):
        module = f"commands.{info.name}"
        if home := table("modules").get(module):
            live, moved = (vars(import_module(f"splitbrain.{each}")) for each in (module, home))
            for name in live.keys() & table("exports").get(module, "").split():
                assert live[name] is moved[name], f"{module}:{name}"


def test_the_old_group_loads_a_command_by_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.printing import Group

    (tmp_path / "own_commands.py").write_text(
        "import click\n@click.command()\ndef greet():\n    click.echo('hello')\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    group = Group("tool", modules={"greet": "own_commands"})
    assert group.list_commands(click.Context(group)) == ["greet"]
    assert CliRunner().invoke(group, ["greet"]).stdout == "hello\n"
    assert "greet" in CliRunner().invoke(group, ["--help"]).stdout
