"""Released names of minitikv that the current code does not need."""

from __future__ import annotations

from splitbrain.systems.minitikv.node_roles import RoleOptions

ROLE_OPTIONS = {name: option.words for name, option in RoleOptions.declarations().items()}
