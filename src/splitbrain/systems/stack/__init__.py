"""Stacks: systems that consist of named services. See docs/guides/stacks.md."""
