"""minitikv on a testbed: how its stores start, its clients, and its fault model."""

from __future__ import annotations

from splitbrain.systems.minitikv.system import OPTIONS, Minitikv

SYSTEMS = {"minitikv": Minitikv}
