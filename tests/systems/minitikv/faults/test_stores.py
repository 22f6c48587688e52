"""Adding, removing and replacing stores, with the placement driver on separate nodes."""

from __future__ import annotations

import msgspec
import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError, Unsupported
from splitbrain.runner import catalog
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.node_roles import MEMBERS
from tests.nemesis.conftest import Inert, Stand, effects, nemesis_of, on

NODES = ("n1", "n2", "n3", "n4", "n5", *MEMBERS)
APART = {
    "vocabulary": "txn",
    "nodes": NODES,
    "pd": "apart",
    "spares": 1,
    "replicas": 3,
    "store_down_s": 9,
}


async def states(stand: Stand) -> dict[str, str]:
    members = await cluster_view.members(stand.run)
    stores = members[cluster_view.pd_leader(members) or ""]["cluster"]["stores"]
    return {store["node"]: store["state"] for store in stores.values()}


async def nodes_with_peers(stand: Stand) -> set[str]:
    return {
        n for region in (await cluster_view.regions(stand.run)).values() for n in region.peers
    }


async def add_remove_and_replace(stand: Stand) -> None:
    assert "n5" not in await states(stand)
    paused = await stand.start("pause", "stores", id="p")
    assert paused["targets"] == list(NODES[:4]), "a spare that has not started is not a target"
    await stand.stop("pause", id="p")
    assert effects(await stand.start("add-store", id="a")) == [True]
    second_proofs = (await stand.start("add-store", id="b"))["proof"]
    assert [proof.get("masked") for proof in second_proofs] == ["add-store"]

    removal = await stand.start("remove-store", "n2", id="c")
    assert (removal["targets"], effects(removal)) == (["n2"], [True])
    assert (await states(stand))["n2"] == "tombstone"
    assert "n2" not in await nodes_with_peers(stand)

    replacement = await stand.start("replace-store", "n1", id="d")
    assert (replacement["targets"], effects(replacement)) == (["n1"], [True])
    assert await nodes_with_peers(stand) == {"n3", "n4", "n5"}
    observed = replacement["proof"][0]["observed"]
    assert observed.startswith("process absent, its ")

    refused_proofs = (await stand.start("remove-store", "n3", id="e"))["proof"]
    assert "2 stores would be left for 3 replicas" in refused_proofs[0]["observed"]
    await stand.heal()  # restarts the dead store, which remains a tombstone
    assert stand.testbed.node("n1").state().status == "running"
    assert (await states(stand))["n1"] == "tombstone"
    assert await nodes_with_peers(stand) == {"n3", "n4", "n5"}


def test_stores_are_added_removed_and_replaced_in_simulation(sim) -> None:
    sim(add_remove_and_replace, **APART)


@pytest.mark.deep
@pytest.mark.processes
def test_stores_are_added_removed_and_replaced_on_real_processes(local) -> None:
    local(add_remove_and_replace, **APART)


@pytest.mark.parametrize("fault", ["add-store", "remove-store"])
@on(**APART)
async def test_store_change_without_effect_is_disproven(stand: Stand, fault: str) -> None:
    run = msgspec.structs.replace(
        stand.run,
        running=Inert(stand.running, ("admin",), {}),  # type: ignore[arg-type]
    )
    stand.nemesis = nemesis_of(run)
    assert effects(await stand.start(fault)) == [False]


@on(**APART | {"spares": 0})
async def test_dedicated_pd_nodes_have_their_own_roles(stand: Stand) -> None:
    for role, nodes in (("pds", MEMBERS), ("stores", NODES[:5])):
        value = await stand.start("pause", role, id=role)
        assert value["targets"] == list(nodes)
        await stand.stop("pause", id=role)
    value = await stand.start("kill", "pd-leader")
    assert set(value["targets"]) < set(MEMBERS)
    await stand.stop("kill")
    value = await stand.start("partition", shape="isolate-pds")
    ends = {frozenset(link) for link in value["parameters"]["cut"]}
    assert ends == {frozenset((i, j)) for i in NODES[:5] for j in MEMBERS}


def resolve_test(
    workload: str = "append", nodes: tuple[str, ...] = NODES, **changes: object
) -> None:
    faults = changes.pop("nemesis", ())
    spec = TestSpec(
        workload=workload, substrate="sim", nodes=nodes, nemesis=faults, options=changes
    )
    resolve(spec, catalog.builtin())


def test_invalid_store_configurations_are_rejected() -> None:
    with pytest.raises(
        Unsupported, match=r"spares=1 requires a placement driver.* --option pd=beside"
    ):
        resolve_test("register", spares=1)
    resolve_test(
        "register", pd="beside", spares=1, nemesis=("add-store", "split", "pd-transfer")
    )
    with pytest.raises(RequestError, match=r"reserves 3 nodes .* has only 3 nodes"):
        resolve_test(nodes=MEMBERS, pd="apart")
    with pytest.raises(RequestError, match="between for option pd: expected beside or apart"):
        resolve_test(pd="between")
    with pytest.raises(RequestError, match="5 for option spares: expected fewer than"):
        resolve_test(pd="apart", spares=5)
    with pytest.raises(Unsupported, match="'add-store' needs a spare store"):
        resolve_test(pd="apart", nemesis=("add-store",))
    with pytest.raises(Unsupported, match="'replace-store' needs a spare store"):
        resolve_test(pd="apart", nemesis=("replace-store",))
    resolve_test(pd="apart", replicas=3, nemesis=("remove-store", "replace-store"))
