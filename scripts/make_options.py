"""Writes docs/options.md from the declarations of the options: ``python scripts/make_options.py``."""

from __future__ import annotations

from pathlib import Path

from splitbrain.commands.option_listing import by_owner, entries
from splitbrain.runner.catalog import builtin

PAGE = Path(__file__).parents[1] / "docs" / "options.md"

INTRODUCTION = """\
# Options

<!-- Made by `python scripts/make_options.py`; change the declarations, not this page. -->

Set an option with `--option NAME=VALUE` (or `-o`), with `options = { NAME = VALUE }` in a drill or an
experiment, or with `options={"NAME": VALUE}` in Python. An unknown name or an invalid value is rejected
before the run starts, with exit code 2. Lists are separated by commas.

`splitbrain list options` prints this reference, and `--system postgres` omits the options of other
systems. With `--load FILE.py` it includes [a plugin's options](extending.md#an-option). With `--json`,
each option has the keys `name`, `description`, `owner`, `type`, `values`, `minimum`, `maximum`,
`default` and `systems`; those that do not apply are null.

The options are grouped by the component that declares them.
"""


def page() -> str:
    """The whole page."""
    lines = [INTRODUCTION]
    for owner, group in by_owner(entries(builtin())).items():
        lines += [
            f"## {owner}\n",
            "| option | values | default | description |",
            "|---|---|---|---|",
        ]
        for entry in group:
            option = entry.option
            cells = (f"`{entry.name}`", option.values_text(), entry.default_text, option.words)
            lines.append("| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |")
        lines.append("")
    return "\n".join(lines)


if __name__ == "__main__":
    PAGE.write_text(page())
