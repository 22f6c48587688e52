"""Released workload helpers that take their options as a dictionary."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import TxnOptions
from splitbrain.history.op import Op
from splitbrain.workloads.keys import DrawOp, KeyWindow, SlidingKeys, sliding_keys
from splitbrain.workloads.txn_client import Guarantee, TxnWorkloadOptions, txn_options


def sliding(draw: DrawOp, option: Mapping[str, Any]) -> SlidingKeys:
    return sliding_keys(draw, KeyWindow.of(option))


def options_of(option: Mapping[str, Any], op: Op) -> TxnOptions:
    return txn_options(TxnWorkloadOptions.of(option), op)


def lawful_losses(option: Mapping[str, Any]) -> bool:
    return _guarantee(option).allows_lost_updates


def promised(name: str, option: Mapping[str, Any]) -> None:
    _guarantee(option).reject_lost_updates(name)


def _guarantee(option: Mapping[str, Any]) -> Guarantee:
    return Guarantee.of(TestSpec(workload="", options=option, level=option.get("level") or ""))
