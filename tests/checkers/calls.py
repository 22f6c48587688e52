"""Helpers that build calls directly and run every engine on them."""

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable import jit
from splitbrain.checkers.linearizable.prepare import OPEN, Call
from splitbrain.checkers.linearizable.wgl import check_wgl
from splitbrain.checkers.linearizable.zones import check_zones, zones_apply
from splitbrain.history.op import Op

UNLIMITED = Budget(1e9, memory=lambda: 0)
"""A budget that does not read the process's memory, which takes longer than a small search."""
WIDTHS = ((1, 1), (jit.WIDTH, jit.WIDTH_COMPLETE))
"""Beam widths to test.  A width of 1 forces frequent backtracking, which must not change verdicts."""


def make_calls(*spans):
    """Build calls from (begin, end, action), sorted by begin.  A crashed call ends at None or OPEN."""
    return tuple(
        Call(
            number=number, begin=begin, end=OPEN if end is None else end, action=action,
            invoke=Op(index=begin, time_ns=begin, process=number, type="invoke", f=action[0]),
        )
        for number, (begin, end, action) in enumerate(spans)
    )  # fmt: skip


def outcomes_of(calls, model):
    """Return the outcome of every engine that applies, running ``jit`` with each beam width."""
    outcomes = [check_wgl(calls, model, UNLIMITED)]
    for width, complete in WIDTHS:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(jit, "WIDTH", width)
            patch.setattr(jit, "WIDTH_COMPLETE", complete)
            outcomes.append(jit.check_jit(calls, model, UNLIMITED))
    return outcomes + ([check_zones(calls, model)] if zones_apply(calls, model) else [])
