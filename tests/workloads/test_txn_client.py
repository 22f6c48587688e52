"""How the options of a test determine the options of each transaction."""

from collections import Counter

import pytest

from splitbrain.history.op import Op
from splitbrain.workloads.txn_client import TxnWorkloadOptions, txn_options

MIXED = TxnWorkloadOptions(txn_mode="both", commit_path="mixed")


@pytest.mark.parametrize("first_index", [0, 1])
def test_a_steady_load_combines_every_mode_with_every_commit_path(first_index):
    """If invocations and completions alternate, all invocation indexes have the same parity."""
    ops = [
        Op(index=index, process=0, type="invoke", f="transfer")
        for index in range(first_index, 400, 2)
    ]
    options = [txn_options(MIXED, op) for op in ops]
    counts = Counter((each.mode, each.path) for each in options)
    assert len(counts) == 10
    assert min(counts.values()) >= 10
