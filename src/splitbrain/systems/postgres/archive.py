"""Packs the code for a node into one executable archive, because nodes may not have splitbrain."""

from __future__ import annotations

import io
from functools import cache
from pathlib import Path
from typing import Final
from zipfile import ZipFile, ZipInfo

_PACKAGE: Final = Path(__file__).parents[2]
_LAUNCH: Final = ("env/launchers.py", "env/removal.py", "systems/postgres/launch.py")


@cache
def pack(main: str, *patterns: str) -> bytes:
    """Return an archive that runs the code ``main``, with ``launch`` and the matching modules."""
    files = {"__main__.py": main.encode()}
    for pattern in (*_LAUNCH, *patterns):
        for source in sorted(_PACKAGE.glob(pattern)):
            path = source.relative_to(_PACKAGE.parent)
            files[path.as_posix()] = source.read_bytes()
            for package in path.parents[:-1]:
                files[f"{package.as_posix()}/__init__.py"] = b""
    buffer = io.BytesIO()
    with ZipFile(buffer, "w") as archive:
        for name, content in files.items():
            archive.writestr(ZipInfo(name), content)
    return buffer.getvalue()
