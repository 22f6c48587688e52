"""Stacks: systems that consist of named services. See docs/guides/stacks.md.

A stack's nodes belong to several other systems. Each of those gets a spec and a testbed with only
its own nodes, and so runs unchanged. Other packages see the services through
``contracts.services``.
"""
