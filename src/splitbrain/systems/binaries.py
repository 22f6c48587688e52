"""Validates the options ``binaries`` and ``upgrade-binaries`` before a test starts."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from typing import Final

from splitbrain.contracts.binaries import Binaries, BinariesOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System
from splitbrain.errors import NotInstalled, RequestError, Unsupported
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.systems.endpoints import has_endpoints

_ON_THIS_MACHINE: Final = ("local", "netns")
_VERSION_TIMEOUT_S: Final = 20.0


def binaries_of(spec: TestSpec, system: System) -> Binaries | None:
    """Return the directories that the test selects, or None if it selects none.

    Raises:
        RequestError: a directory is malformed.
        Unsupported: splitbrain does not start the system's servers from a directory.
    """
    options = BinariesOptions.of(spec)
    if not (options.binaries or options.upgrade_binaries):
        return None
    name = "binaries" if options.binaries else "upgrade-binaries"
    if reason := why_no_binaries(spec, system):
        raise Unsupported(f"option {name} {reason}")
    binaries = Binaries(
        directory=_absolute(spec, "binaries", options.binaries),
        upgrade_directory=_absolute(spec, "upgrade-binaries", options.upgrade_binaries),
        programs=tuple(map(os.path.basename, system.needs)),
        successors=tuple(getattr(system, "_successor_programs", ())),
    )
    installed = next(filter(None, map(find_program, binaries.programs)), "")
    upgraded = _find(binaries.upgrade_directory, binaries.programs)
    is_local = spec.substrate in _ON_THIS_MACHINE and not binaries.directory
    if is_local and installed and upgraded and os.path.samefile(installed, upgraded):
        raise RequestError(
            f"option upgrade-binaries: the nodes already run {installed}. Select an older "
            "one with --option binaries=DIRECTORY"
        )
    if binaries.directory == binaries.upgrade_directory:
        raise RequestError(
            f"options binaries and upgrade-binaries are both {binaries.directory}. Choose the "
            "directories of two different versions"
        )
    return binaries


def why_no_binaries(spec: TestSpec, system: System) -> str:
    """Return why the test cannot select binaries, worded to follow an option's name, or ""."""
    from splitbrain.substrates.docker.options import DockerOptions  # most tests need no Docker

    if has_endpoints(spec):
        return (
            "cannot be used with --endpoints, because splitbrain does not start those "
            "servers. Remove --endpoints to let splitbrain start its own"
        )
    if not hasattr(system, "program") or system.name == "maelstrom":
        return f"is not supported for {system.name}, which has no server binaries to select"
    if spec.substrate not in (*_ON_THIS_MACHINE, "docker", "ssh"):
        return f"is not supported on {spec.substrate}. Use --on local, netns, docker or ssh"
    if DockerOptions.of(spec).attached:
        return (
            "cannot be used with existing containers, which keep their own command. Remove "
            "--compose or --container to let splitbrain create the containers"
        )
    return ""


def _absolute(spec: TestSpec, name: str, directory: str) -> str:
    if directory and spec.substrate in _ON_THIS_MACHINE:
        directory = os.path.abspath(os.path.expanduser(directory))
    if ":" in directory:
        raise RequestError(
            f"invalid value {directory} for option {name}: expected one directory, without a "
            "colon in its path"
        )
    if directory and not os.path.isabs(directory):
        raise RequestError(
            f"invalid value {directory} for option {name}: expected an absolute path, because "
            f"with --on {spec.substrate} the directory is on the nodes"
        )
    return directory and os.path.normpath(directory)


def missing_binaries(spec: TestSpec, binaries: Binaries | None) -> NotInstalled | None:
    """Return the error for a directory on this machine that does not contain the server.

    Other directories are checked on each node when it starts.
    """
    if binaries is None or spec.substrate not in _ON_THIS_MACHINE:
        return None
    programs = binaries.programs
    for name, directory, names in (
        ("binaries", binaries.directory, programs),
        ("upgrade-binaries", binaries.upgrade_directory, (*programs, *binaries.successors)),
    ):
        if directory and not os.path.isdir(directory):
            problem = "does not exist"
        elif directory and names and not _find(directory, names):
            problem = f"does not contain the program {names[0]}"
        else:
            continue
        return NotInstalled(
            f"option {name}: the directory {directory} {problem}. Install the server there, "
            "or choose another directory."
        )
    return None


def _find(directory: str, names: Sequence[str]) -> str | None:
    paths = (os.path.join(directory, os.path.basename(name)) for name in names)
    return next(filter(shutil.which, paths), None) if directory else None


def selected_program(spec: TestSpec, name: str) -> str | None:
    """Return the path of a program in the directory ``binaries`` on this machine, or None."""
    return _find(os.path.expanduser(BinariesOptions.of(spec).binaries), (name,))


def upgrade_programs(spec: TestSpec, name: str, *successors: str) -> tuple[str, str] | None:
    """Return the server's paths before and after an upgrade, if both are on this machine."""
    options = BinariesOptions.of(spec)
    if spec.substrate not in _ON_THIS_MACHINE or not options.upgrade_binaries:
        return None
    old = selected_program(spec, name) if options.binaries else find_program(name)
    new = _find(os.path.expanduser(options.upgrade_binaries), (name, *successors))
    return (old, new) if old and new else None


def dotted(version: Sequence[int]) -> str:
    """Format a version number, such as 3.4.23."""
    return ".".join(map(str, version))


def printed_version(program: str) -> tuple[str, tuple[int, ...]]:
    """Return the first word and the version number that ``program --version`` prints.

    Raises:
        Unsupported: the program cannot run, or prints no version.
    """
    try:
        result = subprocess.run(
            [program, "--version"],
            capture_output=True,
            text=True,
            errors="replace",
            timeout=_VERSION_TIMEOUT_S,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unsupported(f"cannot run {program} --version: {error}") from None
    number = re.search(r"\d+(\.\d+)+", result.stdout)
    if number is None:
        output = " ".join((result.stdout + result.stderr).split()) or "nothing"
        raise Unsupported(
            f"{program} --version printed {output} instead of a version. Check that the "
            "program works on this machine"
        )
    return result.stdout.split()[0], tuple(map(int, number[0].split(".")))
