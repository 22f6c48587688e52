"""Runs several server processes on one node."""

from __future__ import annotations

import shlex
from typing import Final

from splitbrain.contracts.testbed import Program

# Every substrate gives the script its own process group, which is what ``kill 0`` signals.
# Docker sends SIGTERM only to the script, so the script forwards it.
_SUPERVISOR: Final = """\
supervise() {
    name=$1
    shift
    trap : TERM
    { trap : TERM; "$@"; echo "exited with status $?"; kill -USR1 $$; } 2>&1 |
        { trap '' TERM; grep -aH --line-buffered --label="$name" '' 2>/dev/null || cat; }
}
finish() {
    trap '' TERM USR1
    kill 0
    wait
    exit "$1"
}
trap 'finish 0' TERM
trap 'finish 1' USR1"""


def together(name: str, *programs: Program) -> Program:
    """Combine several programs into one, for a node that runs more than one process.

    Return the result from the ``program`` method of your system. Kills, pauses, power loss and
    clock faults then affect all of the node's processes. If one process exits, the others receive
    SIGTERM, and the node's exit is reported as a crash. Each line of the node's log starts with the
    name of the program that wrote it. The node needs a POSIX shell.

    >>> store = Program(name="store", argv=("my-store",), files={"store.conf": b""})
    >>> list(together("both", store, Program(name="proxy", argv=("my-proxy",))).files)
    ['store.conf']

    Args:
        name: the name of the combined program.
        programs: the programs, each with its own ``argv``, ``environment`` and ``files``.

    Raises:
        ValueError: a program has no ``argv``, or the programs disagree on a file or the image.
    """
    if not programs or not all(program.argv for program in programs):
        raise ValueError(f"together({name!r}) needs at least one program, each with an argv")
    files = {path: text for program in programs for path, text in program.files.items()}
    images = {program.image for program in programs} - {""}
    if len(images) > 1 or any(program.files.items() - files.items() for program in programs):
        raise ValueError(
            f"the programs of together({name!r}) share one node, so they must use the same "
            "image, and must not give one file different contents"
        )
    lines = [_SUPERVISOR]
    for program in programs:
        variables = [f"{key}={value}" for key, value in program.environment.items()]
        # env would take a path with "=" for a variable, and execute the program's first argument.
        start = ("sh", "-c", 'exec "$@"', "sh") if "=" in program.argv[0] else ()
        lines.append(
            f"supervise {shlex.join((program.name, 'env', *variables, *start, *program.argv))} &"
        )
    argv = ("sh", "-c", "\n".join((*lines, "wait")))
    return Program(name=name, argv=argv, files=files, image=next(iter(images), ""))
