"""The tables of moved modules and names, in their released format."""

from __future__ import annotations

from splitbrain._compat import table

MOVED = {f"splitbrain.{old}": f"splitbrain.{new}" for old, new in table("modules").items()}

MOVED_NAMES: dict[str, dict[str, str]] = {}
for _old, _new in table("names").items():
    _module, _, _name = _old.partition(":")
    MOVED_NAMES.setdefault(_module, {})[_name] = _new
