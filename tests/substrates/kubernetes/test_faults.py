"""Faults on the pods of a real cluster, compared with what the pods and the API server show."""

import asyncio
import itertools
import re
import textwrap

import pytest

import splitbrain
from splitbrain.checkers.bands import effect_of, fault_bands
from splitbrain.results.logs import started_wall_ns
from splitbrain.results.runs import read_run
from splitbrain.substrates.kubernetes.helper import Helper
from splitbrain.substrates.kubernetes.node import PodNode
from splitbrain.substrates.packets.net import PacketNet
from tests.substrates.kubernetes.beacons import pod_events, rows

pytestmark = pytest.mark.deep
FAULTS = ("kill", "pause", "partition", "delay", "delete", "evict", "restart")


def play_once(beacons, results, script, *faults, options=(), **settings):
    return beacons.run(
        results,
        sequences=[splitbrain.sequence(needs=faults)(script)],
        nemesis=",".join(faults),
        time_limit=600,
        options={"sequence-rounds": 1, **dict(options)},
        **settings,
    )


def bands_of(result):
    return fault_bands(read_run(result.directory).history)


def log_of(result, node):
    return (result.directory / f"logs/{node}.log").read_text()


async def each_fault(play):
    """Injects each fault alone."""
    for fault in FAULTS:
        if fault == "partition":
            await play.isolate("beacon-1")
        elif fault == "delay":
            await play.slow_links(0.5)
        else:
            await play.inject(fault, "beacon-1")
        await play.writes(2, "beacon-0")
        await play.heal()


def untouched_parts(beacons):
    objects = beacons.cluster.get("statefulsets,pvc", "-n", beacons.namespace)["items"]
    return (
        [(each["metadata"]["uid"], each["spec"]) for each in objects],
        beacons.cluster.get("pod", "bystander", "-n", beacons.namespace),
        [
            (it.pid, it.state == "T")
            for it in beacons.cluster.processes(beacons.namespace, "bystander")
        ],
        beacons.cluster.in_pod_network(beacons.namespace, "bystander", "iptables-save"),
    )


def test_each_fault_is_proven_and_touches_nothing_else(beacons, tmp_path):
    before = untouched_parts(beacons)
    result = play_once(beacons, tmp_path, each_fault, *FAULTS)
    assert result.verdict == "valid", result.sentence
    bands = {band.fault: band for band in bands_of(result)}
    assert {name: effect_of(band) for name, band in bands.items()} == dict.fromkeys(
        FAULTS, "effective"
    )
    proofs = {proof["target"]: proof for proof in bands["partition"].value["proof"]}
    assert proofs["beacon-1->API server"]["effective"]
    assert proofs["beacon-1->other hosts"]["effective"]
    assert len(pod_events(result, "replaced")) == 3
    starts = re.findall(r"started (\d+)", log_of(result, "beacon-1"))
    assert len(set(starts)) == len(starts) == 5
    assert "-- event Killing" in log_of(result, "beacon-1")
    assert untouched_parts(beacons) == before
    assert beacons.with_rules() == beacons.paused() == []


def test_a_fault_that_does_nothing_is_disproved(beacons, tmp_path, monkeypatch):
    request = Helper.request

    async def without_signals(helper, verb, **arguments):
        return {} if verb in ("kill", "pause") else await request(helper, verb, **arguments)

    async def do_nothing(*arguments, **keywords):
        pass

    monkeypatch.setattr(Helper, "request", without_signals)
    monkeypatch.setattr(PacketNet, "_update_agent", do_nothing)
    monkeypatch.setattr(PodNode, "_request_removal", do_nothing)
    monkeypatch.setattr("splitbrain.substrates.kubernetes.node._DELETION_SLACK_S", 0)
    result = play_once(beacons, tmp_path, each_fault, *FAULTS)
    assert result.verdict == "unknown"
    effects = {band.fault: effect_of(band) for band in bands_of(result)}
    assert effects == dict.fromkeys(FAULTS, "denied")


CONNECT = """
import socket, sys
for host in sys.argv[1:]:
    sock = socket.socket()
    sock.settimeout(2)
    print(sock.connect_ex((host, 7000)) in (0, 111))  # a refusal is also a response
"""


@pytest.mark.parametrize("isolation", ["full", "selected"])
def test_an_isolated_pod_keeps_only_its_side_its_clients_and_its_kubelet(
    new_beacons, tmp_path, isolation
):
    beacons = new_beacons.start(has_liveness_probe=True)
    label = "--selector=statefulset.kubernetes.io/pod-name=beacon-1"
    beacons.kubectl("expose", "service/beacon", "--name=ally", "--port=7000", label)
    pods = beacons.cluster.get("pods", "-n", beacons.namespace)["items"]
    hosts = {pod["metadata"]["name"]: pod["status"]["podIP"] for pod in pods}
    hosts["machine"] = pods[0]["status"]["hostIP"]
    hosts["ally"] = beacons.kubectl("get", "service/ally", "-o=jsonpath={.spec.clusterIP}")
    during = {}

    def lost_by(pod):
        output = beacons.kubectl("exec", pod, "--", "python3", "-c", CONNECT, *hosts.values())
        return {name for name, it in zip(hosts, output.split(), strict=True) if it == "False"}

    async def isolate(play):
        """Separates beacon-0 and beacon-1 from beacon-2."""
        parameters = {"isolated": ["beacon-0"]} if isolation == "full" else {}
        await play.inject("partition", "beacon-2", **parameters)
        for pod in ("beacon-0", "bystander"):
            during[pod] = await asyncio.to_thread(lost_by, pod)
        await play.sleep(8)  # three failures of the liveness probe would restart the container
        await play.writes(2, "beacon-0")

    options = {"kubernetes.isolation": isolation}
    result = play_once(beacons, tmp_path, isolate, "partition", options=options)
    assert result.verdict == "valid", result.sentence
    if isolation == "full":
        assert during == {
            "beacon-0": {"beacon-2", "bystander", "machine"},
            "bystander": {"beacon-0"},
        }
    else:
        assert during == {"beacon-0": {"beacon-2"}, "bystander": set()}
    assert not pod_events(result, "restart")
    assert not lost_by("beacon-0")


def test_packets_cross_a_partition_only_in_recorded_gaps(beacons, tmp_path, monkeypatch):
    start_agent, numbers = Helper.start_agent, itertools.count(1)

    async def sometimes_late(helper, *arguments):
        if next(numbers) % 5 == 0:
            await asyncio.sleep(3)
        return await start_agent(helper, *arguments)

    async def replacements(play):
        """Replaces an isolated pod twenty times."""
        await play.isolate("beacon-2")
        for _ in range(20):
            await play.sleep(1)
            await play.heal(await play.inject("delete", "beacon-2"))

    monkeypatch.setattr(Helper, "start_agent", sometimes_late)
    result = play_once(beacons, tmp_path, replacements, "partition", "delete")
    assert result.verdict == "valid", result.sentence
    gaps = pod_events(result, "gap")
    assert len(gaps) == len(pod_events(result, "replaced")) == 20
    _, cut_ns, healed_ns, _ = (
        r["time_ns"] for r in rows(result) if r["f"].endswith("-partition")
    )
    origin_ns = started_wall_ns(rows(result, "events.jsonl"))
    heard = re.findall(r"heard beacon-2 (\d+) (\d+)", beacons.kubectl("logs", "beacon-0"))
    trips = [(int(sent) - origin_ns, int(received) - origin_ns) for sent, received in heard]
    crossings = [trip for trip in trips if cut_ns < trip[0] and trip[1] < healed_ns]
    assert crossings
    for sent_ns, _ in crossings:
        assert any(gap["begin_ns"] <= sent_ns <= gap["end_ns"] for gap in gaps)


def test_restarts_by_the_kubelet_are_not_crashes(new_beacons, tmp_path):
    beacons = new_beacons.start(has_liveness_probe=True)

    def restarts():
        return beacons.pods()["beacon-1"]["status"]["containerStatuses"][0]["restartCount"]

    async def restarts_of_both_kinds(play):
        """Pauses a pod until its probe fails, and then kills it until the kubelet backs off."""
        await play.inject("pause", "beacon-1")
        while not await asyncio.to_thread(restarts):
            await play.sleep(2)
        await play.heal()
        for _ in range(3):
            await play.crash("beacon-1")
            await play.restart("beacon-1")

    options = {"kubernetes.back-off": "replace"}
    result = play_once(
        beacons, tmp_path, restarts_of_both_kinds, "pause", "kill", options=options
    )
    assert result.verdict == "valid", result.sentence
    assert pod_events(result, "restart")
    assert pod_events(result, "back-off")


def test_a_segmentation_fault_is_a_crash(beacons, tmp_path):
    async def segfault(play):
        """Makes one beacon crash at once, and another when it is deleted."""
        for pod, name in (("beacon-1", "USR1"), ("beacon-2", "USR2")):
            command = ("exec", pod, "--", "sh", "-c", f"kill -{name} 1")
            await asyncio.to_thread(beacons.kubectl, *command, check=False)
        await play.inject("delete", "beacon-2")

    result = play_once(beacons, tmp_path, segfault, "delete")
    assert result.verdict == "invalid"
    assert "SIGSEGV" in result.result.summary
    assert result.result.checkers["node-crash"].stats["crashes"] == {
        "beacon-1": 1,
        "beacon-2": 1,
    }


def test_a_panic_during_a_deletion_is_unclear_unless_it_is_expected(beacons, tmp_path):
    async def panic(play):
        """Makes a beacon panic when it is deleted."""
        command = ("exec", "beacon-1", "--", "sh", "-c", "kill -HUP 1")
        await asyncio.to_thread(beacons.kubectl, *command)
        await play.inject("delete", "beacon-1")

    result = play_once(beacons, tmp_path, panic, "delete")
    assert result.reason == "pod-exit", result.sentence
    result = play_once(
        beacons, tmp_path, panic, "delete", options={"expected-log": "is closed"}
    )
    assert result.verdict == "valid", result.sentence
    assert [event["code"] for event in pod_events(result, "unclean-stop")] == [101]
    assert "start with empty scratch" in str(result)


def test_an_exit_during_a_partition_is_unclear_unless_it_is_expected(beacons, tmp_path):
    async def give_up(play):
        """Makes an isolated beacon exit."""
        await play.isolate("beacon-1")
        command = ("exec", "beacon-1", "--", "sh", "-c", "kill -INT 1")
        await asyncio.to_thread(beacons.kubectl, *command, check=False)
        await play.writes(2, "beacon-0")

    result = play_once(beacons, tmp_path, give_up, "partition")
    assert result.reason == "pod-exit", result.sentence
    assert "lost the lease" in pod_events(result, "unclear-exit")[0]["log"]
    options = {"kubernetes.expected-exit": "lost the l.ase"}
    result = play_once(beacons, tmp_path, give_up, "partition", options=options)
    assert result.verdict == "valid", result.sentence
    assert pod_events(result, "restart")


def test_a_service_does_not_hide_pods_that_share_no_data(beacons, tmp_path):
    assert beacons.run(tmp_path, endpoints="beacon:7000", time_limit=8).verdict == "invalid"
    beacons.kubectl(
        "expose",
        "service/beacon",
        "--name=sticky",
        "--port=7000",
        "--session-affinity=ClientIP",
    )
    with pytest.raises(splitbrain.HostError, match="all clients to one pod"):
        beacons.run(tmp_path, endpoints="sticky:7000")


def test_final_reads_do_not_use_connections_from_before_a_failover(beacons, tmp_path):
    label = "statefulset.kubernetes.io/pod-name"
    beacons.kubectl(
        "expose",
        "service/beacon",
        "--name=primary",
        "--port=7000",
        f"--selector={label}=beacon-0",
    )

    async def failover(play):
        """Points the Service at a pod without data, while the old connections stay open."""
        await play.inject("pause", "beacon-2")
        change = ("set", "selector", "service/primary", f"{label}=beacon-1")
        await asyncio.to_thread(beacons.kubectl, *change)

    result = play_once(beacons, tmp_path, failover, "pause", endpoints="primary:7000")
    assert result.verdict == "invalid", result.sentence
    assert "3 of the 3 pods" in pod_events(result, "unselected")[0]["text"]


def test_two_leaders_after_the_faults_are_not_valid(beacons, tmp_path):
    def promote(pod):
        script = textwrap.dedent("""
            import socket
            sock = socket.create_connection(("127.0.0.1", 7000))
            sock.sendall(b'["is-leader", true]\\n')
            sock.recv(10)
        """)
        beacons.kubectl("exec", pod, "--", "python3", "-c", script)

    async def split_brain(play):
        """Promotes a second leader."""
        await play.inject("pause", "beacon-2")
        await asyncio.to_thread(promote, "beacon-1")

    promote("beacon-0")
    settings = {"system": "led-beacon", "options": {"recovery-seconds": 5}}
    result = play_once(beacons, tmp_path, split_brain, "pause", **settings)
    assert result.reason == "pod-leaders", result.sentence

    # The next run begins with both leaders, as a sharded system would.
    result = play_once(beacons, tmp_path, split_brain, "pause", **settings)
    assert result.verdict == "valid", result.sentence
    skipped = [event["text"] for event in pod_events(result, "unselected")]
    assert any("there are several leaders" in text for text in skipped)


def test_a_rejected_eviction_is_not_a_fault(beacons, tmp_path):
    beacons.kubectl("create", "pdb", "all", "--selector=app=beacon", "--min-available=3")
    before = beacons.pods()
    result = beacons.run(tmp_path, nemesis="evict", time_limit=4, nemesis_interval=1)
    assert result.verdict == "unknown"
    assert "disruption budget" in result.result.summary
    beacons.kubectl("create", "pdb", "second", "--selector=app=beacon", "--min-available=1")
    result = beacons.run(tmp_path, nemesis="evict", time_limit=4, nemesis_interval=1)
    assert "several disruption budgets" in " ".join(str(result).split())
    assert beacons.pods() == before
