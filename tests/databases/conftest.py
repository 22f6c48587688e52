"""Databases are mostly tested through commands, so their tests reuse the command fixtures."""

from tests.commands.conftest import (  # noqa: F401
    invoke,
    network_namespaces,
    one_line_fixture,
    ordinary_user,
    tool,
    wait_for_fixture,
)
