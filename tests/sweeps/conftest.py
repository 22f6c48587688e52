"""Sweeps are mostly tested through their commands, so they reuse a command fixture."""

from tests.commands.conftest import tool  # noqa: F401
