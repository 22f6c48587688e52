"""Asks the user to confirm the Kubernetes context of a test, unless the command names it."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

import click

from splitbrain.errors import RequestError


def confirmed_context(settings: Mapping[str, Any], *, is_dry_run: bool = False) -> str | None:
    """Return the value for ``--context``. A dry run changes nothing, and needs no confirmation."""
    context: str | None = settings["context"]
    if context is not None or not settings["namespace"]:
        return context
    from splitbrain.runner.specify import options_of
    from splitbrain.substrates.kubernetes.kubectl import current_context
    from splitbrain.substrates.kubernetes.options import KubernetesOptions

    if KubernetesOptions.of(options_of(settings["options"])).context:
        return None
    if not (is_dry_run or sys.stdin.isatty()) or not (context := current_context()):
        return None
    question = (
        f"Test the pods in the namespace {settings['namespace']} of the context {context}?"
    )
    if not (is_dry_run or click.confirm(question, err=True)):
        raise RequestError("the context was not confirmed. Name another with --context NAME")
    return context
