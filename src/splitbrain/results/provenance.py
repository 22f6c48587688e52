"""The version and commit of splitbrain, which stored results have under the key ``recorded_by``."""

from __future__ import annotations

import msgspec

import splitbrain
from splitbrain.version import current_commit, format_version


class Build(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A version of splitbrain.

    Attributes:
        version: the version number, such as ``0.2.0``.
        commit: the hash of splitbrain's commit, followed by ``-dirty`` if the code had uncommitted
            changes. It is absent if the commit is unknown.
    """

    version: str
    commit: str = ""

    def __str__(self) -> str:
        return format_version(self.version, self.commit)


def current_build() -> Build:
    return Build(version=splitbrain.__version__, commit=current_commit() or "")
