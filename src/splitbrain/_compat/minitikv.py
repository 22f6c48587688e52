"""Released minitikv names that the current code no longer uses."""

from __future__ import annotations

from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.systems.minitikv import system
from splitbrain.systems.minitikv.node_roles import RoleOptions

OPTIONS = {**system.OPTIONS, "slow-disks": TestbedOptions.declarations()["slow-disks"]}
ROLE_OPTIONS = {name: option.words for name, option in RoleOptions.declarations().items()}
