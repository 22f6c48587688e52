"""Validates the options ``binaries`` and ``upgrade-binaries`` before a test starts."""

from __future__ import annotations

import os

from splitbrain.contracts.binaries import Binaries, BinariesOptions
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_traits import substrates_with
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.errors import NotInstalled, RequestError, Unsupported
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.systems.installation import find_in


def binaries_of(spec: TestSpec, system: SystemUnderTest) -> Binaries | None:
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
        raise Unsupported(f"option {name} {reason}", option=name)
    binaries = Binaries(
        directory=_absolute(spec, "binaries", options.binaries),
        upgrade_directory=_absolute(spec, "upgrade-binaries", options.upgrade_binaries),
        programs=tuple(map(os.path.basename, system.server.requires)),
        successors=system.server.successors,
    )
    installed = next(filter(None, map(find_program, binaries.programs)), "")
    upgraded = find_in(binaries.upgrade_directory, binaries.programs)
    is_local = spec.uses_local_programs and not binaries.directory
    if is_local and installed and upgraded and os.path.samefile(installed, upgraded):
        raise RequestError(
            f"option upgrade-binaries: the nodes already run {installed}. Select an older "
            "one with --option binaries=DIRECTORY",
            option="upgrade-binaries",
        )
    if binaries.directory == binaries.upgrade_directory:
        raise RequestError(
            f"options binaries and upgrade-binaries are both {binaries.directory}. Choose the "
            "directories of two different versions",
            option="binaries",
        )
    return binaries


def why_no_binaries(spec: TestSpec, system: SystemUnderTest) -> str:
    """Return why the test cannot select binaries, worded to follow an option's name, or ""."""
    from splitbrain.substrates.docker.options import DockerOptions  # most tests need no Docker

    if spec.has_endpoints:
        return (
            "cannot be used with --endpoints, because splitbrain does not start those "
            "servers. Remove --endpoints to let splitbrain start its own"
        )
    if not capabilities_of(system).has_program or system.name == "maelstrom":
        return f"is not supported for {system.name}, which has no server binaries to select"
    if not spec.traits.selects_binaries:
        supported = substrates_with(lambda traits: traits.selects_binaries)
        return f"is not supported on {spec.substrate}. Use --on {supported}"
    if DockerOptions.of(spec).attached:
        return (
            "cannot be used with existing containers, which keep their own command. Remove "
            "--compose or --container to let splitbrain create the containers"
        )
    return ""


def _absolute(spec: TestSpec, name: str, directory: str) -> str:
    if directory and spec.uses_local_programs:
        directory = os.path.abspath(os.path.expanduser(directory))
    if ":" in directory:
        raise RequestError(
            f"invalid value {directory} for option {name}: expected one directory, without a "
            "colon in its path",
            option=name,
        )
    if directory and not os.path.isabs(directory):
        raise RequestError(
            f"invalid value {directory} for option {name}: expected an absolute path, because "
            f"with --on {spec.substrate} the directory is on the nodes",
            option=name,
        )
    return directory and os.path.normpath(directory)


def missing_binaries(spec: TestSpec, binaries: Binaries | None) -> NotInstalled | None:
    """Return the error for a directory on this machine that does not contain the server.

    Other directories are checked on each node when it starts.
    """
    if binaries is None or not spec.uses_local_programs:
        return None
    programs = binaries.programs
    for name, directory, names in (
        ("binaries", binaries.directory, programs),
        ("upgrade-binaries", binaries.upgrade_directory, (*programs, *binaries.successors)),
    ):
        if directory and not os.path.isdir(directory):
            problem = "does not exist"
        elif directory and names and not find_in(directory, names):
            problem = f"does not contain the program {names[0]}"
        else:
            continue
        return NotInstalled(
            f"option {name}: the directory {directory} {problem}. Install the server there, "
            "or choose another directory."
        )
    return None
