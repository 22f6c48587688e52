"""``--system tikv --endpoints``: the client for an existing TiKV cluster.

A minitikv cluster from ``splitbrain up`` replaces a real TiKV. The client discovers it from its PD
addresses alone, and uses TiKV's protocol.
"""

from __future__ import annotations

import contextlib
import json
import signal
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from splitbrain.cluster.mvcc.codec import encode_key
from tests.cluster.rpc.stand_in import StandIn
from tests.cluster.rpc.stand_in import standing as stood_in

processes = pytest.mark.processes


@contextlib.contextmanager
def serving_cluster(tool: Any, mode: str) -> Iterator[str]:
    """Start a cluster, and yield the addresses of its PD."""
    child = tool.start("up", "--json", "--mode", mode)
    try:
        served = json.loads(child.stdout.readline())
        yield ",".join(served["pd"][:2])
    finally:
        child.send_signal(signal.SIGINT)
        assert child.wait(20) == 0


def run_valid_test(
    invoke: Any, workload: str, pd_addresses: str, *args: object
) -> dict[str, Any]:
    result = invoke(
        "run", workload, "--system", "tikv", "--endpoints", pd_addresses, "--json", "--time-limit", 2,
        "--option", "op-timeout=3", *args,
    )  # fmt: skip
    row: dict[str, Any] = json.loads(result.stdout)
    assert (result.exit_code, row["verdict"]) == (0, "valid"), row["summary"]
    return row


@pytest.mark.deep
@processes
@pytest.mark.timeout(300)
def test_transactions_are_valid_and_unchecked_invariants_are_listed(
    tool: Any, invoke: Any
) -> None:
    with serving_cluster(tool, "txn") as pd_addresses:
        row = run_valid_test(invoke, "bank", pd_addresses, "--option", "txn-mode=both")
        assert row["ops"] > 50
        invariants = row["checkers"]["invariants"]["stats"]
        assert "I5" in invariants["not_seen"]
        assert invariants["I8"]["looked_at"] > 0
        # The first run must not have left any keys behind.
        run_valid_test(invoke, "append", pd_addresses)


@processes
@pytest.mark.timeout(300)
@pytest.mark.deep
def test_raw_registers_are_linearizable(tool: Any, invoke: Any) -> None:
    with serving_cluster(tool, "raw") as pd_addresses:
        assert run_valid_test(invoke, "register", pd_addresses)["ops"] > 50


RUN = ("run", "register", "--system", "tikv", "--time-limit", "2")


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        (RUN, 2, "placement driver (PD), but none were given. Add --endpoints"),
        ((*RUN, "--endpoints", "here"), 2, "'here' in --endpoints: expected HOST:PORT"),
        ((*RUN, "--endpoints", "h:1", "--on", "sim"), 2, "cannot be combined with --on sim"),
        (
            ("run", "register", "--endpoints", "h:1"),
            2,
            "--endpoints is not supported for minitikv (the default system)",
        ),
        ((*RUN, "--endpoints", "h:1", "--nemesis", "kill"), 4, "does not control servers"),
        ((*RUN, "--endpoints", "h:1", "--nemesis", "restart"), 4, "does not control servers"),
        (
            (*RUN, "--endpoints", "h:1", "--topology", "3dc"),
            2,
            "--topology cannot be used with --endpoints",
        ),
        (
            (*RUN, "--endpoints", "h:1", "--check", "replicas"),
            4,
            "tikv does not support --check replicas",
        ),
    ],
)
def test_invalid_settings_are_reported_in_one_line(
    args: tuple[str, ...], code: int, message: str, invoke: Any, one_line: Callable[[Any], str]
) -> None:
    result = invoke(*args)
    assert result.exit_code == code
    assert message in one_line(result)


@processes
def test_unreachable_cluster_error_lists_its_addresses(invoke: Any) -> None:
    result = invoke(*RUN, "--endpoints", "127.0.0.1:2,127.0.0.1:3")
    assert result.exit_code == 4
    line = result.stderr.splitlines()[0]
    assert "cannot connect to a placement driver at 127.0.0.1:2, 127.0.0.1:3" in line
    assert "Traceback" not in result.output


def with_committed_key() -> StandIn:
    stand_in = StandIn()
    stand_in.committed = {b"k": b"v"}
    return stand_in


def with_raw_key() -> StandIn:
    stand_in = StandIn()
    stand_in.raw = {b"k": b"v"}
    return stand_in


@pytest.mark.parametrize(
    ("workload", "stand_in", "message"),
    [
        (
            "register",
            StandIn([encode_key(b"t1"), encode_key(b"t2")]),
            "holds transactional keys",
        ),
        ("register", StandIn(safe_point=9), "holds transactional keys"),
        ("register", with_committed_key(), "holds transactional keys"),
        ("bank", StandIn([b"user1"]), "holds raw keys"),
        ("bank", with_raw_key(), "holds raw keys"),
    ],
)
def test_cluster_with_the_other_kind_of_keys_is_rejected(
    workload: str, stand_in: StandIn, message: str, invoke: Any
) -> None:
    with stood_in(stand_in) as address:
        old_keys = dict(stand_in.raw), dict(stand_in.committed)
        result = invoke("run", workload, "--system", "tikv", "--endpoints", address)
        assert result.exit_code == 4
        assert message in result.stderr
        assert "--option mixed-keys=true" in result.stderr
        assert (stand_in.raw, stand_in.committed) == old_keys


def test_mixed_keys_option_or_an_empty_cluster_allows_either_kind_of_keys(invoke: Any) -> None:
    for stand_in, args in (
        (StandIn(safe_point=9), ("--option", "mixed-keys=true")),
        (StandIn(), ()),
    ):
        with stood_in(stand_in) as address:
            result = invoke(
                "run", "register", "--system", "tikv", "--endpoints", address,
                "--time-limit", "1", *args,
            )  # fmt: skip
            assert result.exit_code == 0, result.output
            assert stand_in.raw
