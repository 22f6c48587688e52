"""The options of minitikv's stores, placement driver and clients.

The store and placement driver options are declared by the configuration classes in ``cluster``,
because a node must be able to run without the tester. The options that decide what each node runs
are in ``node_roles``.
"""

from __future__ import annotations

import math
from typing import Any, Literal, get_type_hints

import msgspec

from splitbrain.cluster.client.backoff import RETRIES, Policy
from splitbrain.cluster.client.balancer import BalancingStrategy, Trip
from splitbrain.cluster.client.options import SAFE_WINDOW_MS, ClientOptions, TxnOptions
from splitbrain.cluster.config import StoreConfig, knobs_of, numbers_by_node
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.contracts.option import NUMBER_MAX, Options, option
from splitbrain.contracts.shared_options import (
    ConsistencyOptions,
    OutsideOptions,
    RequestOptions,
    TestbedOptions,
)
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.workloads.txn_client import Guarantee


def _options_class(config_class: type[msgspec.Struct], owner: str, **defaults: Any) -> Any:
    """Build an ``Options`` class from a configuration's knobs. Lists and mappings become strings."""
    types = get_type_hints(config_class)
    defaults = {f.name: f.default for f in msgspec.structs.fields(config_class)} | defaults
    annotations, declarations = {}, {}
    for name, knob in knobs_of(config_class).items():
        if hasattr(TestbedOptions, name):  # already declared for all systems
            continue
        is_scalar = types[name] in (bool, int, float)
        annotations[name] = types[name] if is_scalar else str
        declarations[name] = option(
            defaults[name] if is_scalar else None,
            str(knob.description),
            between=(knob.ge or 0, math.inf) if types[name] in (int, float) else None,
        )
    namespace = {"__annotations__": annotations, **declarations}
    return type(f"{config_class.__name__}Options", (Options,), namespace, owner=owner)


StoreOptions = _options_class(StoreConfig, "minitikv stores")
PdOptions = _options_class(PdConfig, "minitikv placement driver", replicas=None)


class InvariantOptions(Options, owner="minitikv"):
    thorough_invariants: bool = option(
        False,
        "In a simulation, check the costly invariants at every step instead of occasionally. They "
        "compare the data of replicas, and each node's memory with its disk.",
    )


class TxnClientOptions(Options, owner="minitikv and tikv clients"):
    lock_ttl_ms: float | None = option(
        None,
        "Milliseconds after which the locks of an unresponsive client expire. The default "
        "is half of op-timeout on minitikv, and 3000 on tikv.",
        between=(1, math.inf),
    )
    txn_limit_s: float | None = option(
        None,
        "Maximum duration of a transaction, in seconds. It must be less than gc-life-s, the "
        "age at which old versions are garbage-collected. The default is 30 seconds or two "
        "thirds of gc-life-s, whichever is smaller.",
        between=(0, math.inf),
    )


class SessionOptions(TxnClientOptions, RequestOptions, owner="minitikv clients"):
    route: Literal["bound", "always", "leader-cache"] = option(
        "bound",
        "Each non-transactional client is assigned to one store, but normally sends requests "
        "to the last known leader. This option sets how often the client tries its assigned "
        "store instead: once per election timeout ('bound'), for every operation ('always'), "
        "or only after an error ('leader-cache').",
    )
    share_client: bool = option(
        False,
        "Let all workers that are assigned to the same node share one client object, as "
        "the threads of an application would.",
    )
    conflict_retries: int = option(
        0, "Number of times that a transaction is retried after a conflict.", between=(0, 1000)
    )
    safe_window_ms: int = option(
        SAFE_WINDOW_MS,
        "Maximum number of milliseconds by which the commit timestamp of an async or "
        "one-phase commit may be ahead of the placement driver's clock. If a store would "
        "have to choose a later timestamp, the client falls back to two-phase commit.",
        between=(0, 3_600_000),
    )
    prewrite_bytes: int = option(
        TxnOptions().batch_bytes,
        "Maximum size of one prewrite request, in bytes of keys and values. A request always "
        "contains at least one key.",
        between=(1, NUMBER_MAX),
    )
    commit_keys: int = option(
        ClientOptions().commit_keys_max,
        "Maximum number of keys in one commit request. A transaction with more keys does not use "
        "async commit.",
        between=(1, NUMBER_MAX),
    )
    lock_wait_ms: int = option(
        0,
        "Milliseconds for which a pessimistic lock request may wait at a store (0: the default "
        "of one second; -1: do not wait).",
        between=(-1, 3_600_000),
    )
    commit_group_size: int = option(
        ClientOptions().group_members_max,
        "Maximum number of transactions that commit together with commit-path=group.",
        between=(1, 10_000),
    )
    follow_topology: bool = option(
        False,
        "Let transactional clients subscribe to region changes from the placement driver, "
        "instead of learning of a change only when a store rejects a request.",
    )
    gc_life_s: float | None = option(
        None,
        "Seconds after which old versions are garbage-collected (0: never).",
        between=(0, math.inf),
    )
    gc_hold_s: int = option(
        0,
        "Seconds for which old versions are protected from garbage collection when a client "
        "reads at an old timestamp.",
    )


class ResilienceOptions(Options, owner="minitikv clients"):
    retry: str | None = option(
        None,
        "Backoff policy that clients use to retry failed requests. By default, the delay "
        "before a retry depends on the kind of error.",
        one_of=tuple(RETRIES),
    )
    retry_attempts: int | None = option(
        None,
        "Maximum number of attempts per operation (0: retry until the operation times out).",
        between=(0, 1000),
    )
    retry_base_s: float | None = option(
        None, "Seconds before the first retry.", between=(0.0, 60.0)
    )
    retry_cap_s: float | None = option(
        None, "Maximum delay between retries, in seconds.", between=(0.0, 600.0)
    )
    call_timeout: float | None = option(
        None,
        "Seconds that a client waits for one response. The default is a quarter of op-timeout.",
        between=(0.001, NUMBER_MAX),
    )
    breaker: Literal["in-a-row", "share", "none"] = option(
        "in-a-row",
        "Condition that opens a transactional client's circuit breaker, which stops requests "
        "to a failing store. With 'in-a-row', it opens after 5 consecutive failures. With "
        "'share', it opens when the store's failure rate reaches the value of the "
        "breaker-share option. With 'none', it never opens.",
    )
    breaker_share: float = option(
        0.5,
        "Failure rate at which a client opens its circuit breaker for a store, as a fraction "
        "of the store's last 10 responses. Applies only with breaker=share.",
        between=(0.1, 1.0),
    )
    breaker_open_s: float = option(
        0.3,
        "Seconds that a circuit breaker stays open before it lets one trial request through.",
        between=(0.0, 3600.0),
    )
    health_s: float = option(
        0.0,
        "Seconds between health checks of a store whose circuit breaker is open (0: no checks).",
        between=(0.0, 3600.0),
    )
    balancer: BalancingStrategy = option(
        "turns",
        "How a transaction chooses which replica to read from. Applies only if the "
        "'read-from' option allows reads from replicas other than the leader.",
    )
    balancer_weights: str = option(
        "", "Weights of the stores for balancer=weighted, such as n1=5,n2=1."
    )

    @property
    def retry_policy(self) -> Policy:
        """The policy selected by ``retry``, with the overrides from the other retry options."""
        changes = {
            "tries_max": self.retry_attempts,
            "base_s": self.retry_base_s,
            "cap_s": self.retry_cap_s,
        }
        return msgspec.structs.replace(
            RETRIES.get(self.retry or "", Policy()),
            **{field: value for field, value in changes.items() if value is not None},
        )

    @property
    def weights(self) -> dict[str, float]:
        return numbers_by_node("balancer-weights", self.balancer_weights)

    def client_fields(self) -> dict[str, Any]:
        """Return the fields of ``ClientOptions`` that these options set."""
        trip = Trip(
            in_a_row=5 if self.breaker == "in-a-row" else 0,
            share=self.breaker_share if self.breaker == "share" else 0.0,
            cooldown_s=self.breaker_open_s,
        )
        return {
            "backoff": self.retry_policy,
            "rpc_timeout_s": self.call_timeout,
            "breaker": trip,
            "health_s": self.health_s,
            "balancer": self.balancer,
            "weights": self.weights,
        }


_TXN_CLIENT_OPTIONS = (
    "prewrite-bytes", "commit-keys", "lock-wait-ms", "commit-group-size", "follow-topology",
)  # fmt: skip
_GC_OPTIONS = ("gc-life-s", "gc-hold-s")
_TRANSACTION_OPTIONS = (
    "breaker", "breaker-share", "breaker-open-s", "health-s", "balancer", "balancer-weights",
)  # fmt: skip


def check_client_options(spec: TestSpec, op_timeout_s: float) -> None:
    """Raise RequestError for options that contradict each other or have no effect."""
    for name, value in spec.options.items():
        if name in _GC_OPTIONS and spec.vocabulary != "txn":
            raise RequestError(
                f"--option {name} does not apply to the workload {spec.workload}. This "
                "workload does not use transactions, so it leaves no old versions to "
                "garbage-collect",
                option=name,
            )
        if conflict := _conflict(name, spec, op_timeout_s):
            raise RequestError(f"cannot use option {name}={value}: {conflict}")


def check_outside(spec: TestSpec) -> None:
    """Raise RequestError if a test from outside has settings that need timestamps."""
    if not OutsideOptions.of(spec).outside:
        return
    if ConsistencyOptions.of(spec).read_from == "stale":
        raise RequestError(
            "option read-from=stale needs transaction timestamps, which outside=true hides. "
            "Remove one of the options",
            option="read-from",
        )
    if spec.workload == "append" and Guarantee.of(spec).allows_lost_updates:
        raise RequestError(
            f"the append workload cannot be checked at the level {Guarantee.of(spec).level} with "
            "outside=true, because minitikv's clients append by rewriting a list, and this level "
            "allows lost updates. Use the wr workload, or a stronger isolation level"
        )


def _conflict(name: str, spec: TestSpec, op_timeout_s: float) -> str:
    """Describe how an option conflicts with another option or with the workload, or return ""."""
    options = ResilienceOptions.of(spec)
    if name in _TRANSACTION_OPTIONS and spec.vocabulary != "txn":
        return (
            f"the {name.split('-')[0]} options apply only to transactions, but the workload "
            f"{spec.workload} uses raw keys"
        )
    if name in _TXN_CLIENT_OPTIONS and spec.vocabulary != "txn":
        return (
            f"it applies only to transactions, but the workload {spec.workload} uses raw keys"
        )
    if name == "call-timeout" and (options.call_timeout or 0) > op_timeout_s:
        return f"it exceeds op-timeout, which is {op_timeout_s:g} s"
    if name.startswith("retry-"):
        return _retry_conflict(name, options)
    if name == "breaker-share" and options.breaker != "share":
        return f"it requires breaker=share, but breaker is {options.breaker}"
    breaker_times = {"breaker-open-s": options.breaker_open_s, "health-s": options.health_s}
    if options.breaker == "none" and breaker_times.get(name):
        return "it has no effect with breaker=none"
    if name == "balancer" and ConsistencyOptions.of(spec).read_from == "leader":
        return (
            "it has no effect when all reads go to the leader. Set read-from to another "
            "value, such as follower."
        )
    if name == "balancer-weights":
        return _weights_conflict(options, spec.nodes)
    return ""


def _retry_conflict(name: str, options: ResilienceOptions) -> str:
    policy = options.retry_policy
    if options.retry == "none" and not (name == "retry-attempts" and policy.tries_max == 1):
        return "it has no effect with retry=none"
    first_s, longest_s = policy.base_s, policy.cap_s
    if first_s is not None and longest_s is not None and first_s > longest_s:
        return f"the first delay ({first_s:g} s) exceeds the maximum delay ({longest_s:g} s)"
    return ""


def _weights_conflict(options: ResilienceOptions, nodes: tuple[str, ...]) -> str:
    if options.balancer != "weighted":
        return "it requires balancer=weighted"
    if unknown_nodes := [node for node in options.weights if node not in nodes]:
        return f"unknown node {unknown_nodes[0]}; the nodes are {', '.join(nodes)}"
    if not all(0 < weight <= NUMBER_MAX for weight in options.weights.values()):
        return "each weight must be a positive number"
    return ""
