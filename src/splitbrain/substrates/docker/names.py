"""Names and labels of a run's objects in Docker: pure functions."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping

RUN = "splitbrain.run"
"""The label of all objects that a run creates; its value is the run's own label."""
NODE = "splitbrain.node"


def object_name(label: str, *parts: str) -> str:
    """A name that the engine accepts, unique for each run.

    >>> object_name("run:7", "n1")
    'splitbrain-run-7-d778a3-n1'
    """
    safe_label = re.sub(r"[^A-Za-z0-9_.-]+", "-", label)[-40:]
    digest = hashlib.sha256(label.encode()).hexdigest()[:6]
    return "-".join(("splitbrain", safe_label, digest, *parts))


def labels(label: str, node: str = "") -> Mapping[str, str]:
    """The labels of an object of this run.

    >>> labels("r7", "n1")
    {'splitbrain.run': 'r7', 'splitbrain.node': 'n1'}
    """
    return {RUN: label, **({NODE: node} if node else {})}


def returncode(exit_code: int) -> int:
    """Convert an engine's exit code to Python's: negative after a signal.

    >>> returncode(137), returncode(3)
    (-9, 3)
    """
    return 128 - exit_code if 128 < exit_code < 128 + 65 else exit_code
