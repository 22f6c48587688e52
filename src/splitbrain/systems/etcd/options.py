"""Options of etcd, and how the test's clients read."""

from __future__ import annotations

from splitbrain.contracts.option import Option
from splitbrain.contracts.spec import TestSpec

OPTIONS = {
    "lease-s": Option(
        words="etcd, locks=service: time to live of a lock's lease, in seconds",
        default=5,
        between=(2, 3600),  # etcd grants no shorter lease
        whole=True,
    ),
    "unsafe-no-fsync": Option(
        words="etcd, started by the test: true syncs nothing, so that a loss of power takes "
        "acknowledged writes",
        default="false",
        one_of=("true", "false"),
    ),
}


def serializable_reads(spec: TestSpec) -> bool:
    """Whether clients ask for serializable reads, which a member answers from its own state."""
    return spec.options.get("read-from") == "eventual"
