"""minitikv on a testbed: how its stores start, its clients, and its fault model."""

from splitbrain.systems.minitikv.system import OPTIONS, SYSTEMS
