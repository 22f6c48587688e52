"""The nemesis: which faults there are, how they are injected, and when.

``base`` has ``FaultInjector``, from which every fault derives, and ``faults`` has the faults that work
on any system.  ``rotation`` plans the random faults, and ``packages`` passes each operation to its
injector.  ``ledger`` records the active faults and how to undo them.
"""
