"""The options that select a server's version by the directory of its binaries."""

from __future__ import annotations

from typing import Final

import msgspec

from splitbrain.contracts.option import Options, option

LAUNCH_ID: Final = "SPLITBRAIN_LAUNCH_ID"
"""The environment variable that identifies the processes of an upgraded node."""


class BinariesOptions(Options, owner="versions"):
    binaries: str = option(
        "",
        "Directory that contains the server's binaries. By default, the installed version is "
        "used. With --on docker or --on ssh, the directory is in the image or on the hosts.",
    )
    upgrade_binaries: str = option(
        "", "Directory that contains the binaries on which the upgrade fault restarts nodes."
    )


class Binaries(msgspec.Struct, frozen=True, kw_only=True):
    """The directories from which nodes run their server. Both paths are absolute.

    Attributes:
        directory: the directory of the first version, or empty for the installed version.
        upgrade_directory: the directory of the second version, or empty if there is none.
        programs: the file names of the programs in ``Server.requires``.
        successors: other names that the server may have in ``upgrade_directory``.
    """

    directory: str = ""
    upgrade_directory: str = ""
    programs: tuple[str, ...] = ()
    successors: tuple[str, ...] = ()
