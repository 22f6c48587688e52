"""Runs a node's program with the server from a selected directory.

The directory is on the node's host, so a shell script checks it there and puts it first on the
PATH. The script also exports the server's path as ``SPLITBRAIN_SERVER_PROGRAM``, for launch scripts
that do not search the PATH.
"""

from __future__ import annotations

import os
import re
import shlex

import msgspec

from splitbrain.contracts.binaries import LAUNCH_ID, Binaries
from splitbrain.contracts.testbed import IDLE_ARGV, Program
from splitbrain.errors import Unsupported

_LOCATE = """\
locate() {
    option=$1 directory=$2
    shift 2
    for name; do
        SPLITBRAIN_SERVER_PROGRAM=$directory/$name
        [ -f "$directory/$name" ] && [ -x "$directory/$name" ] && return
    done
    echo "option $option: the directory $directory does not contain the program $1" >&2
    exit 127
}"""
_REJECT_INSTALLED = """\
installed=$(command -v "$server") && [ "${installed%/*}" -ef "$directory" ] && {
    echo "option upgrade-binaries: the nodes already run $installed." \\
        "Select an older one with --option binaries=DIRECTORY" >&2
    exit 1
}"""


def with_binaries(program: Program, binaries: Binaries, upgrade_id: str = "") -> Program:
    """Return a program that runs the server of the first version, or else exits with an error.

    The second directory is also checked, so that a wrong one is reported before the test begins.

    Args:
        upgrade_id: if set, run the second version, and mark its processes with this value.

    Raises:
        Unsupported: the directory cannot affect which server the program runs.
    """
    if program.argv == IDLE_ARGV:
        return program
    if not program.argv:
        raise Unsupported(
            f"cannot select the binaries of {program.name}, because it runs its image's "
            "default command. Set argv in its Program, or remove the options binaries and "
            "upgrade-binaries"
        )
    command = os.path.basename(program.argv[0])
    is_server = command in binaries.programs or not binaries.programs
    server = command if is_server else binaries.programs[0]
    _reject_fixed_path(program, server)
    lines = [_LOCATE]
    if binaries.upgrade_directory:
        arguments = (binaries.upgrade_directory, server, *binaries.successors)
        lines.append(f"locate upgrade-binaries {shlex.join(arguments)}")
    if upgrade_id:
        lines.append(f"export {LAUNCH_ID}={shlex.quote(upgrade_id)}")
    elif binaries.directory:
        lines.append(f"locate binaries {shlex.join((binaries.directory, server))}")
    else:
        lines += [f"server={shlex.quote(server)}", _REJECT_INSTALLED]
    if upgrade_id or binaries.directory:
        lines.append('export SPLITBRAIN_SERVER_PROGRAM PATH="$directory:$PATH"')
        if is_server:
            lines.append('shift; set -- "$SPLITBRAIN_SERVER_PROGRAM" "$@"')
    script = "\n".join((*lines, 'exec "$@"'))
    return msgspec.structs.replace(program, argv=("sh", "-c", script, "sh", *program.argv))


def _reject_fixed_path(program: Program, server: str) -> None:
    """Raise Unsupported if a launch script runs an installed server by its absolute path."""
    pattern = re.compile(rf"(?<![\w}}./-])/[\w./+-]*/{re.escape(server)}(?![\w./-])")
    scripts = (
        text.decode(errors="replace") for text in program.files.values() if text[:2] == b"#!"
    )
    for text in (*program.argv[1:], *scripts):
        for path in pattern.findall(text):
            if os.path.isfile(path) and os.access(path, os.X_OK):
                raise Unsupported(
                    f"cannot select the binaries of {program.name}, because its launch script "
                    f"always runs {path}. Write {server} without a directory in the script"
                )
