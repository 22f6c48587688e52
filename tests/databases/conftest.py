"""Databases are mostly tested through commands, so their tests reuse the command fixtures."""

from tests.commands.conftest import (  # noqa: F401
    invoke,
    network_namespaces,
    ordinary_user,
    one_line_fixture,
    tool,
    wait_for_fixture,
)
