"""The transactional ``lock`` workload also checks the final reads of its locks."""

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.contracts.spec import TestSpec
from splitbrain.workloads.lock import lock
from tests.checkers.scripts import scripted


@pytest.mark.parametrize(
    ("script", "verdict"),
    [
        ("acquire 5, release 5, acquire? 6, read 6", "valid"),
        ("acquire 5, release! 5, read 5", "valid"),
        ("acquire 5, read nil", "invalid"),
        ("acquire 5, release 5, read 5", "invalid"),
    ],
)
def test_a_read_of_a_lock_must_return_the_token_of_its_holder(script, verdict):
    checker = lock(TestSpec(workload="lock")).checkers["model"]
    assert checker.check(scripted(script, key=3), {}, Budget(5)).verdict == verdict
