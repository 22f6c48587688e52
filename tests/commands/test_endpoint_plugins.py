"""Custom systems that connect to an existing cluster, with each vocabulary."""

import json

import pytest

from tests.preloaded import run_module

SHOP = """import threading
from pathlib import Path
import splitbrain as sb

KEYS, QUEUES, TURN = {}, {}, threading.Lock()

class Client:
    def __init__(self, address, timeout_s):
        assert address == "shop.example:1"

    def whole(self, steps):
        results = []
        with TURN:
            for f, key, value in steps:
                if f == "append":
                    KEYS.setdefault(key, []).append(value)
                results.append([f, key, [*KEYS.get(key, [])] if f == "r" else value])
        return results

    def delete(self, key):
        if key in KEYS:
            del KEYS[key]
        QUEUES.pop(key, None)
        Path("left").write_text(str(len(KEYS) + len(QUEUES)))

    def enqueue(self, queue, element):
        with TURN:
            QUEUES.setdefault(queue, []).append(element)

    def dequeue(self, queue):
        with TURN:
            if not QUEUES.get(queue):
                raise sb.Definite("empty")
            return QUEUES[queue].pop(0)

    def drain(self, queue):
        with TURN:
            return QUEUES.pop(queue, [])

class Shop(sb.SystemUnderTest):
    client = Client
    vocabularies = frozenset({"txn", "queue"})

SYSTEMS = {"shop": Shop}
"""


@pytest.mark.parametrize("workload", ["append", "queue"])
def test_existing_system_is_tested_and_its_keys_are_cleaned_up(workload, invoke, tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    options = ["--load", "shop.py", "--endpoints", "shop.example:1", "--time-limit", 1]
    result = invoke("run", workload, "--system", "shop", *options)
    assert result.exit_code == 0, result.output
    assert "VALID" in result.output
    assert (tmp_path / "left").read_text() == "0"


STARTED = """
class Started(sb.SystemUnderTest):
    client = {"txn": Client}

    class Deployment(sb.Deployment):
        def open_client(self, address, vocabulary):
            return Client("shop.example:1", 1.0)

        async def server_version(self, node):
            return "Shop <b>1.2</b>"

    def program(self, spec, node, links):
        stand_in = (node.python, "-m", "splitbrain.skeletons.stand_in")
        return sb.Program(name="stand-in", argv=(*stand_in, node.address, node.data_dir))

SYSTEMS = {"started": Started}
"""


@pytest.mark.processes
def test_transaction_client_needs_only_the_whole_method_and_the_server_version_is_recorded(
    invoke, tmp_path
):
    (tmp_path / "started.py").write_text(SHOP + STARTED)
    command = "run append --load started.py --system started --nodes 3 --concurrency 2"
    result = invoke(*command.split(), "--time-limit", 1)
    assert result.exit_code == 0, result.output
    assert "AttributeError" not in result.output
    assert " operations on Shop <b>1.2</b>, with" in result.output
    run = tmp_path / "store" / "latest"
    assert json.loads((run / "result.json").read_text())["server"] == "Shop <b>1.2</b>"
    assert "Shop &lt;b&gt;1.2" in (run / "report.html").read_text()


@pytest.mark.processes
def test_a_failed_cleanup_prints_a_warning_and_keeps_the_verdict(tmp_path):
    (tmp_path / "shop.py").write_text(
        SHOP.replace("del KEYS[key]", "raise OSError('read-only')")
    )
    command = (
        "run append --system shop --load shop.py --endpoints shop.example:1 --time-limit 1"
    )
    done = run_module("splitbrain", *command.split(), cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert "read-only" in (tmp_path / "store/latest/events.jsonl").read_text()
    assert "splitbrain: warning: stopping the system failed" in done.stderr
    assert "read-only" in done.stderr
