"""Campaigns are mostly tested through their commands, so they reuse the command fixtures."""

from tests.commands.conftest import (  # noqa: F401
    finished,
    invalid_run,
    invoke,
    one_line_fixture,
    tool,
    valid_run,
    wait_for_fixture,
)
