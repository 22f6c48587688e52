"""Campaigns are tested mostly through their commands, so they share those fixtures."""

from tests.commands.conftest import (  # noqa: F401
    finished,
    invalid_run,
    invoke,
    one_line_fixture,
    tool,
    valid_run,
    wait_for_fixture,
)
