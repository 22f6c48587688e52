"""A pytest plugin that makes the test runner of click 8.1 keep stdout and stderr apart, as 8.2 does.

``.ci/elsewhere`` loads it with ``-p tests.old_click``.
"""

from __future__ import annotations

import functools
import inspect

from click.testing import CliRunner, Result

if "mix_stderr" in inspect.signature(CliRunner).parameters:
    CliRunner.__init__ = functools.partialmethod(CliRunner.__init__, mix_stderr=False)
    Result.output = property(lambda result: result.stdout + result.stderr)
