"""The layout of ``--help``: groups of commands, groups of options, exit codes and examples.

The CLI reference in the documentation is generated from the same objects.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import click

from splitbrain.env.platforms import ONLY_LINUX, Platforms, require_platform

COMMAND_GROUPS: Final[Mapping[str, tuple[str, ...]]] = {
    "Find bugs": ("sweep", "hunt", "run", "check"),
    "More ways to test": ("pytest", "demo", "drill", "experiment", "mark"),
    "Analyze": (
        "report",
        "serve",
        "replay",
        "shrink",
        "verify",
        "known",
        "compare",
        "trends",
        "export",
    ),
    "Set up": ("list", "doctor", "new", "check-client", "image", "completion", "heal", "prune"),
    "minitikv": ("up", "edge", "operator", "selftest"),
}
"""All commands by heading, in the order in which ``splitbrain --help`` lists them."""

VERDICT_EXIT_CODES: Final[Mapping[int, str]] = {
    0: "Valid: no anomaly was found.",
    1: "Invalid: the history contains an anomaly.",
    2: "The command line or an input file is malformed.",
    3: "Unknown: the result is inconclusive.",
    4: "The command could not run, so there is no verdict.",
}
"""The exit codes of the commands that produce a verdict."""


_NO_BREAK_HYPHEN: Final = "\u2011"


class _Formatter(click.HelpFormatter):
    """Wraps text only at spaces, so that flags, names and paths with hyphens stay in one piece."""

    def write_text(self, text: str) -> None:
        super().write_text(text.replace("-", _NO_BREAK_HYPHEN))

    def write_dl(
        self, rows: Iterable[tuple[str, str]], col_max: int = 24, col_spacing: int = 2
    ) -> None:
        protected = [(term, text.replace("-", _NO_BREAK_HYPHEN)) for term, text in rows]
        super().write_dl(protected, col_max, col_spacing)

    def write(self, string: str) -> None:
        super().write(string.replace(_NO_BREAK_HYPHEN, "-"))


class _Context(click.Context):
    formatter_class = _Formatter


class Command(click.Command):
    """A command whose help groups its options, and ends with exit codes and examples.

    Attributes:
        groups: the flags under each heading. Without groups, all options share one heading.
        exit_codes: the meaning of each exit code that the help lists.
        examples: complete command lines.
        platforms: the operating systems on which the command works. On others, only its help does.
    """

    context_class = _Context

    def __init__(
        self,
        *arguments: Any,
        examples: Sequence[str],
        groups: Mapping[str, Sequence[str]] = {},
        exit_codes: Mapping[int, str] = {},
        platforms: Platforms = ONLY_LINUX,
        **keywords: Any,
    ) -> None:
        super().__init__(*arguments, **keywords)
        self.groups = groups
        self.exit_codes = exit_codes
        self.examples = examples
        self.platforms = platforms

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command if it works on this platform. A group leaves that to its subcommands."""
        if not isinstance(self, click.Group):
            require_platform(f"'{ctx.command_path}'", self.platforms)
        return super().invoke(ctx)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options under their headings, with ``--help`` in the last group."""
        groups = option_groups(self) or [("Options", [])]
        groups[-1][1].extend(filter(None, [self.get_help_option(ctx)]))
        for heading, options in groups:
            with formatter.section(heading):
                formatter.write_dl(
                    [record for option in options if (record := option.get_help_record(ctx))],
                )

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the exit codes and the examples. Examples are not wrapped, so they can be copied."""
        if self.exit_codes:
            with formatter.section("Exit codes"):
                formatter.write_dl(
                    [(str(code), text) for code, text in self.exit_codes.items()]
                )
        with formatter.section("Examples" if len(self.examples) > 1 else "Example"):
            for example in self.examples:
                formatter.write(f"  {example}\n")


class CommandGroup(Command, click.Group):
    """A command with subcommands, such as ``splitbrain image``."""

    command_class = Command

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the subcommands, and then the options."""
        self.format_commands(ctx, formatter)
        super().format_options(ctx, formatter)


def option_groups(command: click.Command) -> list[tuple[str, list[click.Option]]]:
    """Return a command's visible options, except ``--help``, grouped under their headings."""
    remaining = {
        parameter.opts[0]: parameter
        for parameter in command.params
        if isinstance(parameter, click.Option) and not parameter.hidden
    }
    groups = [
        (heading, [remaining.pop(flag) for flag in flags])
        for heading, flags in getattr(command, "groups", {}).items()
    ]
    if remaining:
        groups.append(("Other options" if groups else "Options", list(remaining.values())))
    return groups
