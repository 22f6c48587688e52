"""Observers record what happens in a run besides its operations, and wait for nodes to recover.

To add one, extend ``base.RunObserver``, and list it in ``selection``.
"""
