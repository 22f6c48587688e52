"""The entry point of ``splitbrain`` and ``python -m splitbrain``.

Python exits with status 1 after an uncaught exception, but for splitbrain 1 means *invalid*. All
imports are therefore inside the ``try`` statement, so that a broken installation exits with 4.
"""

from __future__ import annotations

import atexit
import gc
import io
import os
import sys
from typing import NoReturn

_CANNOT = 4
_NEW_OBJECTS_PER_COLLECTION = 20_000
"""With Python's default, a tenth of the startup is spent on scanning the imported modules."""


def main() -> NoReturn:
    """Run the command line and exit the process."""
    gc.set_threshold(_NEW_OBJECTS_PER_COLLECTION)
    if sys.argv[1:2] == ["check"]:
        _tune_for_check()
    if sys.platform == "win32":
        _print_utf8()
    try:
        from splitbrain.cli import main as command

        command(prog_name="splitbrain")
    except SystemExit:  # a normal exit, with the command's exit code
        raise
    except BaseException as error:  # noqa: BLE001 - an error must never be mistaken for a verdict
        _print_error(error)
    sys.exit(_CANNOT)  # noqa: TID251 - the outermost frame


def _tune_for_check() -> None:
    """Avoid fixed costs, which are a large part of most checks."""
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # numpy's threads would only spin
    gc.set_threshold(2_000_000)
    atexit.register(gc.freeze)  # the last collection would visit every object
    bytes(30 << 20)  # after freeing this, glibc reuses smaller blocks instead of unmapping them


def _print_utf8() -> None:
    """Use UTF-8 for redirected output, because Windows' code pages cannot encode every value."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="backslashreplace")


def _print_error(error: BaseException) -> None:
    try:
        from splitbrain.errors import report_unexpected

        is_interrupt = isinstance(error, KeyboardInterrupt)
        message = "interrupted" if is_interrupt else report_unexpected(error)
        sys.stderr.write(f"splitbrain: {message}\n")
        sys.stderr.flush()
    except BaseException:  # noqa: BLE001, S110 - out of memory or stderr is closed; still exit with 4
        pass


if __name__ == "__main__":
    main()
