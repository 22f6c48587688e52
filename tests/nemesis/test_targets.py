"""Roles are resolved to nodes when a fault starts, based on its id and the seed."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain import Injection
from splitbrain.contracts.known_leaders import KnownLeaders
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import NodeState
from splitbrain.env.random import Random
from splitbrain.errors import HarnessError
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.packages import injection_of
from splitbrain.nemesis.targets import LEAST_NODES, resolve_roles


def fake_context(size: int = 5, seed: int = 1, stores: int | None = None) -> Any:
    nodes = tuple(f"n{number + 1}" for number in range(size))
    spec = TestSpec(workload="register", nodes=nodes)
    node = SimpleNamespace(state=lambda: NodeState(status="running"))
    testbed = SimpleNamespace(node=lambda name: node)
    return SimpleNamespace(
        spec=spec,
        random=Random(seed),
        client_nodes=nodes[:stores],
        testbed=testbed,
        running=RunningSystem(),
        known_leaders=KnownLeaders(),
    )


def resolve(
    *targets: str,
    id_: str = "a",
    primaries: tuple[str, ...] = ("n3",),
    size: int = 5,
    seed: int = 1,
    stores: int | None = None,
) -> tuple[str, ...]:
    return resolve_roles(
        fake_context(size, seed, stores), Injection("kill", targets, id=id_), primaries
    )


def test_node_names_are_kept_and_deduplicated() -> None:
    assert resolve("n2", "n1", "n2") == ("n2", "n1")
    assert resolve("leader", "n3", "n1") == ("n3", "n1")


def test_leader_resolves_to_the_newest_primary() -> None:
    assert resolve("leader", primaries=("n4", "n1")) == ("n4",)
    unknown = {resolve("leader", primaries=(), id_=str(i)) for i in range(60)}
    assert len(unknown) == 5, "any node, if no leader is known"


def test_one_and_no_target_resolve_to_a_single_random_node() -> None:
    assert {resolve("one", id_=str(i)) for i in range(60)} == {(f"n{i}",) for i in range(1, 6)}
    assert {len(resolve(id_=str(i))) for i in range(20)} == {1}


def test_store_roles_resolve_to_nodes_that_serve_clients() -> None:
    for role in ("store", "leader"):
        targets = {resolve(role, primaries=(), id_=str(i), stores=3) for i in range(60)}
        assert targets == {("n1",), ("n2",), ("n3",)}
    assert {resolve("follower", id_=str(i), stores=3) for i in range(60)} == {("n1",), ("n2",)}


@pytest.mark.parametrize(
    ("size", "minorities", "majority"),
    [(1, {1}, 1), (2, {1}, 2), (3, {1}, 2), (4, {1}, 3), (5, {1, 2}, 3), (7, {1, 2, 3}, 4)],
)
def test_minority_and_majority_have_the_right_sizes(
    size: int, minorities: set[int], majority: int
) -> None:
    """With three or more nodes, a minority fault leaves a quorum. A majority fault never does."""
    targets = [resolve("minority", id_=str(i), size=size) for i in range(60)]
    assert {len(names) for names in targets} == minorities
    assert all(len(resolve("majority", id_=str(i), size=size)) == majority for i in range(20))
    assert all(list(names) == sorted(names) for names in targets)


@given(size=st.integers(1, 25), id_=st.text("ab", max_size=3))
def test_a_minority_third_is_smaller_than_a_third_and_never_empty(size: int, id_: str) -> None:
    if size < LEAST_NODES["minority-third"]:
        with pytest.raises(HarnessError, match="kill: no node has the role minority-third"):
            resolve("minority-third", id_=id_, size=size)
        return
    assert 0 < len(resolve("minority-third", id_=id_, size=size)) < size / 3


def test_a_follower_is_any_node_but_the_leader() -> None:
    targets = {resolve("follower", id_=str(i), primaries=("n3", "n1")) for i in range(60)}
    assert targets == {("n1",), ("n2",), ("n4",), ("n5",)}
    unknown = {resolve("follower", primaries=(), id_=str(i)) for i in range(60)}
    assert len(unknown) == 5, "any node, if no leader is known"
    with pytest.raises(HarnessError, match="kill: no node has the role follower"):
        resolve("follower", size=1, primaries=("n1",))


def test_same_id_and_seed_resolve_to_the_same_nodes() -> None:
    for target in ("one", "minority", "majority"):
        ids = [str(i) for i in range(30)]
        once = [resolve(target, id_=id_) for id_ in ids]
        assert once == [resolve(target, id_=id_) for id_ in ids]
        assert once != [resolve(target, id_=id_, seed=2) for id_ in ids]


def test_unknown_target_is_reported_with_the_valid_ones() -> None:
    with pytest.raises(
        HarnessError, match=r"kill: unknown target 'n9'\. Valid targets: n1, .*leader"
    ):
        resolve("n9")


def test_operation_that_is_not_a_start_or_stop_is_rejected() -> None:
    with pytest.raises(HarnessError, match=r"'dance': .* form start-<fault> or stop-<fault>"):
        injection_of(Op(process=NEMESIS, type="invoke", f="dance", value={}))
