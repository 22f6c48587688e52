"""Markers for the cases that call a library from the test."""

import pytest

import splitbrain as sb

# Nothing works in the background of these stacks, so a check that has failed would not pass later.
RECOVERY_S = 0.25


def on_redis(**settings: object) -> pytest.MarkDecorator:
    stack = sb.Stack({"redis": sb.Service("redis")})
    return pytest.mark.sweep(stack, recovery_s=RECOVERY_S, **settings)


def on_postgres(setup: str | None = None) -> pytest.MarkDecorator:
    """The script ``setup`` runs once, and gets the URL of the database as its argument."""
    command = f"{{python}} {setup} {{db}}" if setup else ()
    stack = sb.Stack({"db": sb.Service("postgres", setup=command)})
    return pytest.mark.sweep(stack, recovery_s=RECOVERY_S)
