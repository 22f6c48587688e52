"""Matches the flags of a server's command with the system variables that the server reports."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from splitbrain import Setting

_FLAG: Final = re.compile(r"--(?:loose-)?([\w-]+)=(.*)")
_SWITCHES: Final = {"--log-bin=binlog": "--log-bin=ON", "--skip-log-bin": "--log-bin=OFF"}
_NOT_COMPARABLE: Final = ("plugin_load", "super_read_only", "wsrep_provider_options")
"""The first has no variable, a promotion changes the second, and the server extends the third."""
_ESSENTIAL: Final = re.compile(
    r"log_bin|innodb_(snapshot_isolation|flush_log_at_trx_commit)|wsrep_(on|sync_wait)"
    r"|rpl_semi_sync_.*|group_replication_(consistency|single_primary_mode)"
)


def settings_of(argv: Sequence[str], variables: Mapping[str, object]) -> list[Setting]:
    """Return a setting for each flag. If a flag is repeated, its last value applies."""
    wanted = {}
    for word in argv:
        if flag := _FLAG.fullmatch(_SWITCHES.get(word, word)):
            name, value = flag.groups()
            wanted[name.replace("-", "_")] = value
    return [
        Setting(name, value, variables.get(name), bool(_ESSENTIAL.fullmatch(name)))
        for name, value in wanted.items()
        if name not in _NOT_COMPARABLE
    ]
