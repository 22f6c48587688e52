"""A TiKV cluster that runs already, reached by the addresses of its placement driver."""

from splitbrain.systems.tikv.system import OPTIONS, Tikv

SYSTEMS = {"tikv": Tikv}
