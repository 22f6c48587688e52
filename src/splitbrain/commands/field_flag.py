"""The option ``--field``, which ``check`` and ``export`` share."""

from __future__ import annotations

import click

FIELD = click.option(
    "--field",
    "fields",
    multiple=True,
    metavar="NAME=FIELD",
    help="Read a standard field from another field of the file, as in value=v or "
    "key=request.key. NAME is process, type, f, key, value, input, output, time, call, return, "
    "index, node, error, outcome, failed, version or expected. Use ignore=FIELD for a harmless "
    "field, f:read=0 to translate a function or a type, and error:absent=TEXT, "
    "error:mismatch=TEXT, error:fail=TEXT or error:info=TEXT to state what an error means. Can be "
    "repeated.",
)
