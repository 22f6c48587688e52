"""Code that several bundled databases share. Like them, it imports only the public API."""

from splitbrain.systems.common.side_effects import SideEffectOptions

OPTIONS = SideEffectOptions.declarations()
