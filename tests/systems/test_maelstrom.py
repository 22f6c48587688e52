"""Tests of Maelstrom nodes under faults, real and simulated, and of the services that they use."""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain import TestSpec
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.contracts.testbed import Links
from splitbrain.env.random import Random
from splitbrain.errors import HarnessError, NodeFailed, Unsupported
from splitbrain.runner import catalog
from splitbrain.runner.checking.evaluation import evaluate_run
from splitbrain.runner.draws import possible_faults
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import run as run_test
from splitbrain.systems.maelstrom import MaelstromSystem
from splitbrain.systems.maelstrom.services import Linearizable, services
from tests.runs import record_run

ROOT = Path(__file__).parents[2]

PROXY = """
import itertools, json, sys
pending, numbers = {}, itertools.count(1)
def send(dest, **body):
    print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    if body["type"] == "init":
        me = body["node_id"]
        send(message["src"], type="init_ok", in_reply_to=body["msg_id"])
    elif "in_reply_to" in body:
        client, number = pending.pop(body["in_reply_to"])
        send(client, **{**body, "in_reply_to": number})
    else:
        number = next(numbers)
        pending[number] = message["src"], body["msg_id"]
        send(sys.argv[1], **{**body, "msg_id": number})
"""
"""A node that forwards all requests to the service named by its first argument."""

CHATTER = "print('Listening'); input(); input()"

LINKS_OF_N1 = [["n1", "n2"], ["n2", "n1"], ["n1", "n3"], ["n3", "n1"]]
ISOLATE_N1 = tuple(
    ScheduledFault(
        time_ns=time_ns, f=f"{action}-partition", parameters={"cut": LINKS_OF_N1}, id="1"
    )
    for action, time_ns in (("start", 500_000_000), ("stop", 2_300_000_000))
)


@pytest.fixture(autouse=True)
def state_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def python(code: str, *arguments: str) -> str:
    return shlex.join([sys.executable, "-c", code, *arguments])


def run(directory: Path, workload: str, program: str, **settings: Any) -> Result:
    options = {"program": program, "converge-seconds": 1.0, **settings.pop("options", {})}
    fields = {"nodes": ("n1", "n2", "n3"), "time_limit_s": 2.0, "seed": 1, **settings}
    spec = TestSpec(workload=workload, system="maelstrom", options=options, **fields)
    names = catalog.builtin()
    test = resolve(spec, names)
    history = record_run(test, directory).history()
    return evaluate_run(catalog.parts_of(test.spec, names), history)


@cache
def broadcast(directory: Path) -> str:
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    program = directory / "broadcast"
    source = ROOT / "examples" / "maelstrom" / "broadcast.go"
    subprocess.run(["go", "build", "-o", program, source], check=True)
    return str(program)


@pytest.mark.processes
@pytest.mark.parametrize(("flag", "verdict"), [("", VALID), (" -once", INVALID)])
def test_broadcast_must_resend_messages_dropped_by_a_partition(
    flag: str, verdict: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    program = broadcast(tmp_path_factory.getbasetemp()) + flag
    for seed in (1, 2, 3):  # a busy machine may send nothing during the partition
        store = tmp_path / str(seed)
        store.mkdir()
        result = run(
            store, "broadcast", program, schedule=ISOLATE_N1, time_limit_s=2.5, seed=seed
        )
        if result.verdict == verdict:
            break
    assert result.verdict == verdict, result.summary
    assert {anomaly.kind for anomaly in result.evidence} == (
        {"missing-element"} if flag else set()
    )


@pytest.mark.processes
@pytest.mark.parametrize(("service", "verdict"), [("lin-kv", VALID), ("seq-kv", INVALID)])
def test_proxy_nodes_have_the_consistency_of_their_service(
    service: str, verdict: str, tmp_path: Path
) -> None:
    result = run(tmp_path, "lin-kv", python(PROXY, service))
    assert result.verdict == verdict, result.summary
    assert {anomaly.kind for anomaly in result.evidence} <= {
        "stale-read", "lost-write", "not-linearizable"
    }  # fmt: skip


@pytest.mark.processes
def test_service_drops_unsupported_requests(tmp_path: Path) -> None:
    options = {"op-timeout": 0.3, "recovery-seconds": 0.1}
    settings: dict[str, Any] = {"nodes": ("n1",), "time_limit_s": 0.5, "options": options}
    result = run(tmp_path, "echo", python(PROXY, "lin-kv"), **settings)
    assert result.verdict == UNKNOWN
    (log,) = tmp_path.rglob("n1.log")
    assert "lin-kv supports only read, write, cas" in log.read_text()


@pytest.mark.processes
def test_non_json_output_is_reported(tmp_path: Path) -> None:
    with pytest.raises((HarnessError, NodeFailed), match=r"'Listening'.*not a JSON object"):
        run(tmp_path, "echo", python(CHATTER), nodes=("n1",))


def simulate(workload: str, program: str, **settings: Any) -> RunResult:
    options = {"program": program, **settings.pop("options", {})}
    fields = {
        "nodes": ("n1", "n2", "n3"),
        "time_limit_s": 1.0,
        "rate_hz": 30,
        "seed": 1,
        **settings,
    }
    spec = TestSpec(
        workload=workload, system="maelstrom", substrate="sim", options=options, **fields
    )
    return run_test(spec, catalog.builtin(), store=None)


@pytest.mark.processes
@pytest.mark.parametrize(("flag", "kinds"), [("", set()), (" --once", {"missing-element"})])
def test_simulated_partition_drops_messages(
    flag: str, kinds: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(ROOT / "examples" / "maelstrom")
    result = simulate(
        "broadcast",
        f"python3 broadcast.py{flag}",
        schedule=ISOLATE_N1,
        time_limit_s=2.5,
        rate_hz=10,
        options={"converge-seconds": 1.0},
    )
    assert (result.verdict, result.kinds) == (INVALID if kinds else VALID, kinds), str(result)


STYLES = ("loop", "threads", "pipe", "executor")
NODE = Path(__file__).with_name("maelstrom_node.py")


@pytest.mark.deep_except("loop", "threads")
@pytest.mark.processes
@pytest.mark.parametrize("style", STYLES)
def test_simulated_node_can_read_its_input_in_any_way(style: str) -> None:
    result = simulate("txn-list-append", f"python3 {NODE} {style} txn", nodes=("n1", "n2"))
    assert result.valid, str(result)


@pytest.mark.deep
@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize(
    "workload",
    [
        "unique-ids",
        "broadcast",
        "g-set",
        "g-counter",
        "pn-counter",
        "kafka",
        "lin-kv",
        "txn-list-append",
        "txn-rw-register",
    ],
)
def test_simulated_workloads_find_only_the_broken_node(workload: str, style: str) -> None:
    program = f"python3 {NODE} {style} {workload}"
    settings: dict[str, Any] = {"schedule": ISOLATE_N1, "time_limit_s": 6.0}
    correct = simulate(workload, program, **settings)
    assert correct.valid, str(correct)
    assert simulate(workload, program, **settings).digest == correct.digest
    assert simulate(workload, f"{program} --alone", **settings).invalid


@pytest.mark.processes
def test_simulated_node_is_greeted_again_after_a_kill() -> None:
    kill = tuple(
        ScheduledFault(time_ns=time_ns, f=f"{action}-kill", targets=("n1",), id="1")
        for action, time_ns in (("start", 600_000_000), ("stop", 800_000_000))
    )
    result = simulate(
        "lin-kv", python(PROXY, "lin-kv"), nodes=("n1", "n2"), schedule=kill, time_limit_s=1.5
    )
    assert result.valid, str(result)
    assert any(
        op.type == "ok" and op.node == "n1" and op.time_ns > 1e9 for op in result.history
    )


@pytest.mark.processes
def test_traceback_of_a_simulated_system_call_ends_in_the_program() -> None:
    with pytest.raises(
        NodeFailed, match=r"FileNotFoundError.*\(<string>:1 in <module>\)"
    ) as info:
        simulate("echo", python("open('missing')"), nodes=("n1",))
    assert "files.py" not in str(info.value)


@pytest.mark.processes
def test_simulation_rejects_non_json_output_and_other_languages() -> None:
    with pytest.raises((HarnessError, NodeFailed), match=r"'Listening'.*not a JSON object"):
        simulate("echo", python(CHATTER), nodes=("n1",))
    with pytest.raises(Unsupported, match=r"cat is not a Python program\. Use --on local"):
        simulate("echo", "cat")


def test_hunts_do_not_restart_nodes() -> None:
    spec = TestSpec(workload="echo", system="maelstrom", options={"program": "python3 node.py"})
    faults = possible_faults(spec, catalog.builtin(), MaelstromSystem()).keys()
    assert faults & {"partition", "kill", "restart"} == {"partition"}


REQUESTS = st.lists(
    st.tuples(
        st.sampled_from(["n1", "n2"]),
        st.sampled_from(
            [
                {"type": "read", "key": "x"},
                {"type": "read", "key": "y"},
                {"type": "write", "key": "x", "value": 1},
                {"type": "write", "key": "y", "value": 2},
                {"type": "cas", "key": "x", "from": 1, "to": 3},
                {"type": "cas", "key": "y", "from": 4, "to": 4, "create_if_not_exists": True},
            ]
        ),
    ),
    max_size=7,
)


def in_some_order(exchanges: dict[str, list[tuple[Any, Any]]], state: str = "{}") -> bool:
    """Whether a single store could give these replies in an order that preserves each node's."""
    if not any(exchanges.values()):
        return True
    for node, ((body, answer), *remaining) in (
        (n, node_exchanges) for n, node_exchanges in exchanges.items() if node_exchanges
    ):
        store = Linearizable()
        store._values = {key.encode(): value for key, value in json.loads(state).items()}
        if store.answer(node, body) == answer:
            next_state = json.dumps(
                {key.decode(): value for key, value in store._values.items()}
            )
            if in_some_order({**exchanges, node: remaining}, next_state):
                return True
    return False


@given(REQUESTS, st.integers(0, 1000))
def test_seq_kv_is_sequentially_consistent(requests: list[tuple[str, Any]], seed: int) -> None:
    store = services(Random(seed))["seq-kv"]
    exchanges: dict[str, list[tuple[Any, Any]]] = {"n1": [], "n2": []}
    for node, body in requests:
        exchanges[node].append((body, store.answer(node, body)))
    assert in_some_order(exchanges)


def test_seq_kv_may_apply_a_no_op_write_to_an_old_state() -> None:
    """This is the example from Maelstrom's documentation."""
    write = {"type": "write", "key": "x", "value": 1}
    swap = {"type": "cas", "key": "x", "from": 1, "to": 2}
    final_values = set()
    for seed in range(20):
        store = services(Random(seed))["seq-kv"]
        store.answer("n1", write)
        while store.answer("n2", swap)["type"] == "error":
            pass  # served from a state without the key
        store.answer("n1", write)
        final_values.add(store.answer("n2", {"type": "read", "key": "x"})["value"])
    assert final_values == {1, 2}


def test_services_behave_like_those_of_maelstrom() -> None:
    create = {"type": "cas", "key": "x", "from": 0, "to": 1, "create_if_not_exists": True}
    stores = services(Random(1))
    answers = {
        name: stores[name].answer("n1", create) for name in ("lin-kv", "seq-kv", "lww-kv")
    }
    assert answers.pop("lww-kv") == {"type": "error", "code": 20, "text": "key does not exist"}
    assert set(map(str, answers.values())) == {"{'type': 'cas_ok'}"}
    assert [stores["lin-tso"].answer("n1", {"type": "ts"})["ts"] for _ in range(3)] == [0, 1, 2]


def test_lww_kv_converges_to_one_value() -> None:
    store = services(Random(3))["lww-kv"]
    read = {"type": "read", "key": "x"}
    for value in range(20):
        store.answer("n1", {"type": "write", "key": "x", "value": value})
    early_values = {store.answer("n1", read).get("value") for _ in range(10)}
    for _ in range(200):
        store.answer("n1", read)
    late_values = {store.answer("n1", read)["value"] for _ in range(50)}
    assert len(early_values) > 1 == len(late_values)


def test_program_files_are_copied_to_remote_nodes(tmp_path: Path) -> None:
    script = tmp_path / "node.py"
    script.write_text("pass")
    node: Any = SimpleNamespace(
        name="n1", address="10.0.0.2:7000", config_dir="/c", python="py"
    )
    options = {"program": f"python3 {script} --fast"}
    for substrate, argv in (
        ("docker", ["python3", "/c/program/1-node.py", "--fast"]),
        ("local", ["python3", str(script), "--fast"]),
    ):
        spec = TestSpec(
            workload="echo", system="maelstrom", substrate=substrate, options=options
        )
        files = MaelstromSystem().program(spec, node, Links({})).files
        assert json.loads(files["node.json"])["program"] == argv
        assert files.get("program/1-node.py") == (b"pass" if substrate == "docker" else None)
