"""The guarantees of each partition shape, for any number of nodes and any seed."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.env.random import Random
from splitbrain.errors import HarnessError
from splitbrain.nemesis.faults.partition import (
    FOUR_NODE_SHAPES,
    ONE_WAY_SHAPES,
    SHAPES,
    explicit_cut,
)

Pairs = set[tuple[str, str]]

TESTBEDS = st.integers(4, 25).flatmap(
    lambda size: st.permutations([f"n{number + 1}" for number in range(size)])
)
"""At least four nodes, in any order."""
SEEDS = st.integers(0, 1 << 30)
NODES = ("n1", "n2", "n3", "n4", "n5")


def draw_cut(shape: str, nodes: list[str], seed: int, leader: str | None = None) -> Pairs:
    pairs = SHAPES[shape](nodes, Random(seed).stream("test"), leader)
    assert len(pairs) == len(set(pairs)), "no link appears twice"
    return set(pairs)


def reachable_nodes(cut: Pairs, nodes: list[str]) -> dict[str, frozenset[str]]:
    """Map each node to the nodes that it can reach in both directions, including itself."""
    return {
        node: frozenset(
            other
            for other in nodes
            if other == node or ((node, other) not in cut and (other, node) not in cut)
        )
        for node in nodes
    }


@pytest.mark.parametrize("shape", SHAPES)
@given(size=st.integers(2, 25), seed=SEEDS)
def test_cut_links_only_existing_nodes_and_is_never_empty(
    shape: str, size: int, seed: int
) -> None:
    nodes = [f"n{number + 1}" for number in range(size)]
    if size < 4 and shape in FOUR_NODE_SHAPES:
        return
    for leader in (None, nodes[-1]):
        cut = draw_cut(shape, nodes, seed, leader)
        assert cut
        assert all(i in nodes and j in nodes and i != j for i, j in cut)
        mirrored = {(j, i) for i, j in cut}
        assert not cut & mirrored if shape in ONE_WAY_SHAPES else cut == mirrored


@given(nodes=TESTBEDS, seed=SEEDS)
def test_halves_follow_the_order_of_the_nodes(nodes: list[str], seed: int) -> None:
    views = reachable_nodes(draw_cut("halves", nodes, seed), nodes)
    first, second = nodes[: len(nodes) // 2], nodes[len(nodes) // 2 :]
    assert all(views[node] == set(first) for node in first)
    assert all(views[node] == set(second) for node in second)


@given(nodes=TESTBEDS, seed=SEEDS)
def test_random_halves_splits_the_nodes_evenly(nodes: list[str], seed: int) -> None:
    views = set(reachable_nodes(draw_cut("random-halves", nodes, seed), nodes).values())
    size = len(nodes)
    assert sorted(len(side) for side in views) == [size // 2, size - size // 2]


@given(nodes=TESTBEDS, seed=SEEDS, data=st.data())
def test_isolating_shapes_isolate_exactly_one_node(
    nodes: list[str], seed: int, data: st.DataObject
) -> None:
    leader = data.draw(st.sampled_from(nodes))
    for shape, alone in (("isolate-leader", leader), ("isolate-one", None)):
        views = reachable_nodes(draw_cut(shape, nodes, seed, leader), nodes)
        (isolated,) = (node for node in nodes if len(views[node]) == 1)
        assert alone in (None, isolated)
        assert all(views[node] == set(nodes) - {isolated} for node in nodes if node != isolated)


@given(nodes=TESTBEDS, seed=SEEDS, data=st.data())
def test_leader_in_minority_puts_the_leader_in_the_largest_minority(
    nodes: list[str], seed: int, data: st.DataObject
) -> None:
    leader = data.draw(st.sampled_from(nodes))
    views = reachable_nodes(draw_cut("leader-in-minority", nodes, seed, leader), nodes)
    assert len(views[leader]) == (len(nodes) - 1) // 2
    assert set(views.values()) == {views[leader], frozenset(nodes) - views[leader]}


@given(nodes=TESTBEDS, seed=SEEDS)
def test_bridge_node_reaches_both_halves(nodes: list[str], seed: int) -> None:
    views = reachable_nodes(draw_cut("bridge", nodes, seed), nodes)
    (bridge,) = (node for node in nodes if views[node] == set(nodes))
    halves = {side for node, side in views.items() if node != bridge}
    smaller, larger = sorted(halves, key=len)
    assert smaller & larger == {bridge}
    assert len(larger) - len(smaller) <= 1


@given(nodes=TESTBEDS, seed=SEEDS)
def test_each_node_in_a_ring_reaches_a_different_majority(nodes: list[str], seed: int) -> None:
    majorities = set(reachable_nodes(draw_cut("majorities-ring", nodes, seed), nodes).values())
    majority_size = len(nodes) // 2 + 1
    assert len(majorities) == len(nodes)
    assert all(majority_size <= len(majority) <= majority_size + 1 for majority in majorities)


@given(nodes=TESTBEDS, seed=SEEDS)
def test_one_way_shapes_cut_one_direction_of_one_node(nodes: list[str], seed: int) -> None:
    no_input, no_output = (
        draw_cut("one-way-in", nodes, seed),
        draw_cut("one-way-out", nodes, seed),
    )
    ((target,), (source,)) = {j for _, j in no_input}, {i for i, _ in no_output}
    assert no_input == {(node, target) for node in nodes if node != target}
    assert no_output == {(source, node) for node in nodes if node != source}


LEADERS = ("isolate-leader", "next-leader", "isolate-pd-leader", "isolate-pds")


def test_shapes_depend_only_on_the_random_stream() -> None:
    for shape in SHAPES:
        cuts = [draw_cut(shape, list(NODES), seed, "n3") for seed in range(40)]
        assert cuts == [draw_cut(shape, list(NODES), seed, "n3") for seed in range(40)]
        is_fixed = shape == "halves" or shape in LEADERS
        assert any(a != b for a, b in pairwise(cuts)) != is_fixed


# --- explicit cuts ------------------------------------------------------------------------------

LINKS = st.permutations(NODES).map(lambda nodes: (nodes[0], nodes[1]))


@given(cut=st.lists(LINKS, max_size=8), grudge=st.lists(LINKS, max_size=8))
def test_grudge_lists_the_blocked_senders_of_each_receiver(
    cut: list[Any], grudge: list[Any]
) -> None:
    by_receiver: dict[str, list[str]] = {}
    for sender, receiver in grudge:
        by_receiver.setdefault(receiver, []).append(sender)
    assert set(explicit_cut({"grudge": by_receiver}, NODES) or ()) == set(grudge)
    assert explicit_cut({"cut": cut}, NODES) == tuple(dict.fromkeys(cut))
    combined_cut = explicit_cut({"cut": cut, "grudge": by_receiver}, NODES)
    assert combined_cut is not None
    assert set(combined_cut) == {*cut, *grudge}
    assert len(combined_cut) == len(set(combined_cut))


def test_shape_applies_only_without_an_explicit_cut() -> None:
    assert explicit_cut({"shape": "bridge"}, NODES) is None
    assert explicit_cut({"cut": []}, NODES) == ()


@pytest.mark.parametrize(
    ("parameters", "message"),
    [
        ({"cut": [["n1", "m2"]]}, "partition: unknown node in cut 'm2'; did you mean n2?"),
        (
            {"grudge": {"nn3": ["n1"]}},
            "partition: unknown node in grudge 'nn3'; did you mean n3",
        ),
        (
            {"grudge": {"n1": ["xyz"]}},
            "partition: unknown node in grudge 'xyz'; choose from client, n1, n2, n3, n4, n5",
        ),
        (
            {"grudge": {"n1": ["n1"]}},
            "grudge parameter of the partition fault contains a link from n1 to itself",
        ),
        ({"cut": [["n1", "n2", "n3"]]}, r'expected [["n1", "n2"], ...]'),
        (
            {"cut": 7},
            r'7 for the cut parameter of the partition fault: expected [["n1", "n2"], ...]',
        ),
        ({"grudge": {"n1": "n2"}}, r'expected {"n1": ["n2", ...], ...}'),
        ({"grudge": [["n1", "n2"]]}, r'expected {"n1": ["n2", ...], ...}'),
    ],
)
def test_malformed_cut_is_rejected_with_a_one_line_error(
    parameters: dict[str, Any], message: str
) -> None:
    with pytest.raises(HarnessError) as caught:
        explicit_cut(parameters, NODES)
    assert message in str(caught.value)
    assert len(str(caught.value).splitlines()) == 1


def test_cutting_unused_links_is_not_proof_of_effect(sim) -> None:
    cut = [["n1", "n2"], ["n2", "n1"], ["n1", "n3"]]

    async def undialled(links: Any) -> Any:
        return {link for link in links if "n2" in link}

    async def body(stand: Any) -> None:
        stand.testbed.net.undialled = undialled
        proofs = (await stand.start("partition", cut=cut))["proof"]
        assert [proof.get("effective") for proof in proofs] == [None, None, True]
        observations = {proof["observed"] for proof in proofs}
        assert observations == {
            "neither node ever connected to the other through its `links` address",
            "no probe arrived",
        }
        await stand.stop("partition")
        for node, effective in (("n2", None), ("n3", True)):
            (proof,) = (await stand.start("delay", node, delay_ms=200.0, jitter_ms=0.0))[
                "proof"
            ]
            assert proof.get("effective") is effective
            await stand.stop("delay")

    sim(body)
