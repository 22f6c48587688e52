"""The outputs of a run: its directory, the text of its verdict, and a self-contained report.

This package never decides a verdict. Verdicts come from the checkers and are reported unchanged. If
one part of the report cannot be rendered, a note replaces it and the rest of the report is
unaffected.
"""
