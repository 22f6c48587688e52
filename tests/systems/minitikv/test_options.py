"""Tests of minitikv's options, and of the modules that its package imports."""

from __future__ import annotations

import subprocess
import sys

import pytest

from splitbrain.cluster.config import KNOBS
from splitbrain.cluster.pd.config import PD_KNOBS
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.system import MinitikvSystem


def test_declared_defaults_match_the_node_configuration() -> None:
    spec = TestSpec(workload="append", vocabulary="txn", options={"gc-life-s": 60})
    system, declared = MinitikvSystem(), builtin().options
    configs = (system.config(spec, "n1"), KNOBS), (system.pd_config(spec, "n1"), PD_KNOBS)
    for config, names in configs:
        for name in names:
            value = getattr(config, name.replace("-", "_"))
            if name != "replicas" and isinstance(value, int | float):
                assert (declared[name].default, declared[name].type) == (value, type(value))


def test_sizes_have_a_minimum_but_no_maximum() -> None:
    spec = TestSpec(workload="append", substrate="sim", options={"split-bytes": 1e9})
    assert MinitikvSystem().config(resolve(spec, builtin()).spec, "n1").split_bytes == 10**9
    with pytest.raises(RequestError, match="invalid value 0 for option id-block"):
        resolve(TestSpec(workload="append", options={"id-block": 0}), builtin())


def test_importing_a_subpackage_does_not_load_the_system() -> None:
    code = "import sys, splitbrain.systems.minitikv.reconcile; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert [name for name in modules if "minitikv" in name or ".cluster" in name] == [
        "splitbrain.systems.minitikv",
        "splitbrain.systems.minitikv.reconcile",
    ]
