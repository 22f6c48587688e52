"""A hunt whose faults tested nothing is unknown, even if its other runs were valid."""

import pytest

from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals, Tally
from splitbrain.campaigns.hunt.request import HuntResult
from splitbrain.results.hunt_text import BYPASSED, NODES_UNUSED


@pytest.mark.parametrize(
    ("reason", "failovers", "code"),
    [
        ("no-failover", 0, 3),
        ("no-failover", 1, 0),
        (BYPASSED, 1, 3),
        (NODES_UNUSED, 1, 3),
        ("no-effect", 0, 0),
    ],
)
def test_one_undecided_run_among_valid_ones(reason, failovers, code):
    totals = HuntTotals(runs=10, failovers=failovers, undecided={reason: Tally(runs=1)})
    result = HuntResult(own=totals, total=totals, seconds=1, interrupted=False, saved=True)
    assert result.exit_code == code
