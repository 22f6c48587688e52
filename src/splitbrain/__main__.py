"""The program: ``splitbrain``, and ``python -m splitbrain`` where its script is not on the path.

Python exits with 1 after an uncaught exception, and 1 means *invalid* here.  So all imports are inside
the ``try`` statement, which also catches the errors of a broken installation.
"""

from __future__ import annotations

import sys
from typing import NoReturn

_CANNOT = 4


def main() -> NoReturn:
    """Run the command line and end the process."""
    try:
        from splitbrain.cli import main as command

        command(prog_name="splitbrain")
    except SystemExit:  # the command line's own, with its exit code
        raise
    except BaseException as error:  # noqa: BLE001 - no error may look like a verdict
        _print_error(error)
    sys.exit(_CANNOT)  # noqa: TID251 - the last frame


def _print_error(error: BaseException) -> None:
    try:
        from splitbrain.errors import report_unexpected

        is_interrupt = isinstance(error, KeyboardInterrupt)
        message = "interrupted" if is_interrupt else report_unexpected(error)
        sys.stderr.write(f"splitbrain: {message}\n")
        sys.stderr.flush()
    except BaseException:  # noqa: BLE001, S110 - out of memory or stderr closed: the exit code remains
        pass


if __name__ == "__main__":
    main()
