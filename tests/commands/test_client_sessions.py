"""The sessions of a client program: their processes, and the workloads that they allow."""

import asyncio
import json
import sys
from pathlib import Path

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Taken
from splitbrain.errors import Definite, Undetermined
from splitbrain.runner import catalog
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec
from splitbrain.systems.client_program.command import affordable_clients
from splitbrain.systems.client_program.objects import QueueSession
from splitbrain.systems.client_program.process import Clients

pytestmark = pytest.mark.processes

PROGRAM = """
import json, os, sys, time

def reply(request, **fields):
    body = {"type": request["type"] + "_ok", "in_reply_to": request["msg_id"], **fields}
    print(json.dumps({"src": "n1", "dest": "c1", "body": body}), flush=True)

late = None
for line in sys.stdin:
    request = json.loads(line)["body"]
    if late:
        reply(late, value="late")
    late = request if request.get("key") == "late" else None
    if request.get("key") == "stuck":
        time.sleep(60)
    # The clients c3 to c5 connect only together. c1 checks the server, and c2 starts alone.
    if request["type"] == "init" and request["address"] == "meet":
        open(request["node_id"], "w").close()
        while request["node_id"] > "c2" and not all(map(os.path.exists, ("c3", "c4", "c5"))):
            time.sleep(0.01)
    if not late:
        reply(request, value=os.getpid())
"""


def is_running(pid):
    return Path(f"/proc/{pid}").exists()


def after_timeout(operations, key):
    """Return whether a process outlives a session with a timeout, and whether it serves the next."""

    async def main():
        spec = TestSpec(workload="register", options={"client-operations": operations})
        clients = Clients([sys.executable, "-Sc", PROGRAM], 10.0, spec=spec)
        connection, ask = await clients.open("n1", {"n1": "unused"})
        first = (await ask({"type": "read"}))["value"]
        with pytest.raises(Undetermined):
            await connection.ask({"type": "read", "key": key}, 0.01)
        await connection.end()
        survived = is_running(first)
        await connection.end()
        opened = [await clients.open("n1", {"n1": "unused"}) for _ in range(2)]
        second, third = [(await new_ask({"type": "read"}))["value"] for _, new_ask in opened]
        with pytest.raises(Definite):
            await ask({"type": "read"})
        for connection, _ in opened:
            await connection.end()
        await clients.stop()
        assert second != third
        assert not any(map(is_running, (first, second, third)))
        return survived, second == first

    return asyncio.run(main())


@pytest.mark.parametrize(
    ("operations", "key", "is_kept"),
    [("read,close", "late", True), ("read,close", "stuck", False), ("read", "late", False)],
)
def test_only_a_process_that_acknowledges_close_is_kept(operations, key, is_kept):
    assert after_timeout(operations, key) == (is_kept, is_kept)


def test_clients_start_concurrently(invoke):
    Path("program.py").write_text(PROGRAM)
    result = invoke(
        "run", "register", "--endpoints=meet", f"--client-program={sys.executable} -S program.py",
        "--concurrency=4", "--time-limit=0.2", "--json", "-o", "catch-up-seconds=0.1",
    )  # fmt: skip
    events = Path(json.loads(result.stdout)["run"], "events.jsonl").read_text()
    assert Path("c5").exists()
    assert "cannot open the client" not in events


@pytest.mark.parametrize(("code", "taken"), [(11, [7]), (13, None)])
def test_a_drain_lists_its_elements_only_if_it_cannot_have_taken_another(code, taken):
    replies = [{"type": "error", "code": code}, {"type": "dequeue_ok", "value": 7}]

    async def ask(_request):
        return replies.pop()

    with pytest.raises(Undetermined) as raised:
        asyncio.run(QueueSession(None, ask, "").drain("queue"))
    assert (raised.value.elements if isinstance(raised.value, Taken) else None) == taken


def spec_of(workload, program="cat", **options):
    settings = {"workload": workload, "endpoints": "unused", "client_program": program}
    return make_spec({**settings, "options": options}, catalog.builtin())


@pytest.mark.parametrize(
    ("operations", "workloads"),
    [
        ("txn", "append, mini, wr"),
        ("acquire,release,enqueue,dequeue", "lock, queue"),
        ("increment,read_counter", "g-counter"),
        ("increment,decrement,read_counter", "g-counter, pn-counter"),
    ],
)
def test_an_error_recommends_only_workloads_that_can_run(
    invoke, one_line, operations, workloads
):
    flags = ("--endpoints=unused", "--client-program=cat", f"-oclient-operations={operations}")
    recommended = one_line(invoke("run", "register", *flags)).partition("; choose ")[2]
    assert sorted(recommended.split(", ")) == workloads.split(", ")
    for workload in workloads.split(", "):
        spec = spec_of(workload, **{"client-operations": operations})
        assert "write-conflict" in resolve(spec, catalog.builtin()).workload.answers


def test_the_guarantee_of_a_queue_can_be_chosen():
    options = {"client-operations": "enqueue,dequeue", "queue-guarantee": "linearizable"}
    assert "model" in resolve(spec_of("queue", **options), catalog.builtin()).workload.checkers


def test_an_expensive_program_gets_few_clients():
    busy = f"{sys.executable} -Sc 'import time\nwhile time.process_time() < 0.3: pass'"
    assert affordable_clients(spec_of("register", busy)) == {"concurrency": "3n"}
    assert affordable_clients(spec_of("register", "sleep 0.3")) == {}
