"""The operating system that splitbrain runs on, and the error for features that need another.

A feature works only on the platforms that it declares. See docs/reference/platforms.md.
"""

from __future__ import annotations

import sys
from typing import Final

from splitbrain.errors import Unsupported

LINUX: Final = "Linux"
MACOS: Final = "macOS"
WINDOWS: Final = "Windows"

Platforms = tuple[str, ...]
ONLY_LINUX: Final[Platforms] = (LINUX,)
LINUX_AND_MACOS: Final[Platforms] = (LINUX, MACOS)
ALL_PLATFORMS: Final[Platforms] = (LINUX, MACOS, WINDOWS)

_NAMES: Final = {"linux": LINUX, "darwin": MACOS, "win32": WINDOWS}


def current_platform() -> str:
    """Return ``LINUX``, ``MACOS``, ``WINDOWS``, or Python's name for another operating system."""
    return _NAMES.get(sys.platform, sys.platform)


def is_linux() -> bool:
    return current_platform() == LINUX


def platform_problem(feature: str, platforms: Platforms = ONLY_LINUX) -> str | None:
    """Return a sentence with the remedy if this machine is none of the platforms, or else None."""
    here = current_platform()
    if here in platforms:
        return None
    linux = "WSL 2 or a Linux VM" if here == WINDOWS else "a Linux VM"
    return f"{feature} is not supported on {here}, so run splitbrain in {linux}"


def require_platform(feature: str, platforms: Platforms = ONLY_LINUX) -> None:
    """Raise Unsupported if this machine is none of the platforms on which the feature works."""
    if problem := platform_problem(feature, platforms):
        raise Unsupported(problem)
