"""What makes two failures the same finding, and when a finding counts as gone.

``hunt``, ``shrink``, ``verify`` and the generated pytest files all use these rules.
"""
