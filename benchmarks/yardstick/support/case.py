"""What every case needs. It imports little, because commands start several times per attempt."""

import os
import sys
from collections.abc import Callable
from pathlib import Path

IS_FIXED = os.environ["YARDSTICK_VARIANT"] == "fixed"

Step = Callable[[Path], None]


def run_step(prepare: Step, act: Step, check: Step) -> None:
    """Run the step that the command line names, on the data directory that follows it."""
    step, data = sys.argv[1:]
    {"prepare": prepare, "act": act, "check": check}[step](Path(data))


def is_acknowledged() -> bool:
    return os.environ["SPLITBRAIN_ACT"] == "ok"
