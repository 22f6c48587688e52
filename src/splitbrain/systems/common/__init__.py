"""Code that several bundled databases share. Like them, it imports only the public API.

PostgreSQL's standbys and Oracle MySQL's replicas do not fail over automatically, so
``failover_controller`` promotes one of them. The pure functions in ``failover`` decide when.
"""

from splitbrain.systems.common.side_effects import SideEffectOptions

OPTIONS = SideEffectOptions.declarations()
