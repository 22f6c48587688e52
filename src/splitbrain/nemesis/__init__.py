"""The nemesis, which decides when to inject faults, injects them and heals them.

``base`` defines ``FaultInjector``, the base class of all faults, and ``faults`` contains the faults
that work on any system. ``rotation`` schedules random faults, and ``packages`` routes each
operation to its injector. ``ledger`` records the active faults and how to undo them.
"""
