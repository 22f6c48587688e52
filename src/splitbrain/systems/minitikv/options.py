"""Options for the resilience of clients: retries, timeouts, circuit breakers, load balancing."""

from __future__ import annotations

from typing import Any, get_args

import msgspec

from splitbrain.cluster.client.backoff import RETRIES, Policy
from splitbrain.cluster.client.balancer import BalancingStrategy
from splitbrain.cluster.client.breaker import Trip
from splitbrain.cluster.config import numbers_by_node
from splitbrain.contracts.option import MOST, Option
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError

_BREAKERS = ("in-a-row", "share", "none")

OPTIONS = {
    "retry": Option(
        words="how clients retry; by default each kind of error has its own delays",
        one_of=tuple(RETRIES),
    ),
    "retry-tries": Option(
        words="retry: attempts for one operation; 0: until its timeout",
        between=(0, 1000),
        whole=True,
    ),
    "retry-base-s": Option(words="retry: the first delay", between=(0.0, 60.0)),
    "retry-cap-s": Option(words="retry: the longest delay", between=(0.0, 600.0)),
    "call-timeout": Option(
        words="seconds that a client waits for one answer (a quarter of op-timeout)",
        between=(0.001, MOST),
    ),
    "breaker": Option(
        words="transactions: what opens a store's circuit breaker: 5 failures in a row, or a share of "
        "the latest 10 answers",
        default="in-a-row",
        one_of=_BREAKERS,
    ),
    "breaker-share": Option(
        words="breaker=share: so many of the latest 10", default=0.5, between=(0.1, 1.0)
    ),
    "breaker-open-s": Option(
        words="how long a breaker stays open before one request tries the store",
        default=0.3,
        between=(0.0, 3600.0),
    ),
    "health-s": Option(
        words="seconds between health checks of a store whose breaker is open; 0: none",
        default=0.0,
        between=(0.0, 3600.0),
    ),
    "balancer": Option(
        words="transactions, read-from: which of several replicas is asked first",
        default="turns",
        one_of=get_args(BalancingStrategy),
    ),
    "balancer-weights": "balancer=weighted: the stores' weights, such as n1=5,n2=1",
}


_TRANSACTION_OPTIONS = (
    "breaker", "breaker-share", "breaker-open-s", "health-s", "balancer", "balancer-weights",
)  # fmt: skip


def check_resilience(spec: TestSpec, op_timeout_s: float) -> None:
    """Refuse (RequestError) options that contradict each other, or have no effect."""
    for name, value in spec.options.items():
        if conflict := _option_conflict(name, spec, op_timeout_s):
            raise RequestError(f"option {name}={value}: {conflict}")


def _option_conflict(name: str, spec: TestSpec, op_timeout_s: float) -> str:
    """Why this option conflicts with another one or the workload; empty if it does not."""
    options = spec.options
    if name in _TRANSACTION_OPTIONS and spec.vocabulary != "txn":
        return f"{spec.workload} works on raw keys; {name.split('-')[0]} is for transactions"
    if name == "call-timeout" and float(options[name]) > op_timeout_s:
        return f"an operation ends after {op_timeout_s:g} s (op-timeout)"
    if name.startswith("retry-"):
        return _retry_conflict(name, retry_of(spec), str(options.get("retry", "")))
    breaker = options.get("breaker", "in-a-row")
    if name == "breaker-share" and breaker != "share":
        return f"that is for breaker=share, and it is {breaker}"
    if name in ("breaker-open-s", "health-s") and breaker == "none" and float(options[name]):
        return "with breaker=none no store is ever avoided"
    if name == "balancer" and options.get("read-from", "leader") == "leader":
        return "only the leader is read from; choose others by read-from, such as follower"
    if name == "balancer-weights":
        return _weights_conflict(spec)
    return ""


def _retry_conflict(name: str, policy: Policy, retry: str) -> str:
    if retry == "none" and not (name == "retry-tries" and policy.tries_max == 1):
        return "with retry=none nothing is retried"
    first_s, longest_s = policy.base_s, policy.cap_s
    if first_s is not None and longest_s is not None and first_s > longest_s:
        return f"the first delay ({first_s:g} s) is longer than the longest ({longest_s:g} s)"
    return ""


def _weights_conflict(spec: TestSpec) -> str:
    if spec.options.get("balancer") != "weighted":
        return "weights are for balancer=weighted"
    weights = numbers_by_node("balancer-weights", spec.options["balancer-weights"])
    if unknown_nodes := [node for node in weights if node not in spec.nodes]:
        return f"no node {unknown_nodes[0]}; known: {', '.join(spec.nodes)}"
    if not all(0 < weight <= MOST for weight in weights.values()):
        return "a weight is a number above 0"
    return ""


def retry_of(spec: TestSpec) -> Policy:
    """The retry policy that the test names, with the fields that its options change."""
    options = spec.options
    policy = RETRIES.get(str(options.get("retry", "")), Policy())
    changes: dict[str, Any] = {
        field: options[name]
        for name, field in (
            ("retry-tries", "tries_max"),
            ("retry-base-s", "base_s"),
            ("retry-cap-s", "cap_s"),
        )
        if name in options
    }
    return msgspec.structs.replace(policy, **changes)


def resilience_of(spec: TestSpec) -> dict[str, Any]:
    """The fields of ``ClientOptions`` that the options set."""
    options = spec.options
    breaker = options.get("breaker", "in-a-row")
    trip = Trip(
        in_a_row=5 if breaker == "in-a-row" else 0,
        share=float(options.get("breaker-share", 0.5)) if breaker == "share" else 0.0,
        cooldown_s=float(options.get("breaker-open-s", 0.3)),
    )
    timeout_s = options.get("call-timeout")
    return {
        "backoff": retry_of(spec),
        "rpc_timeout_s": None if timeout_s is None else float(timeout_s),
        "breaker": trip,
        "health_s": float(options.get("health-s", 0.0)),
        "balancer": options.get("balancer", "turns"),
        "weights": numbers_by_node("balancer-weights", options.get("balancer-weights", "")),
    }
