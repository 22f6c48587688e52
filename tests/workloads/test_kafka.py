"""The ``kafka`` vocabulary, with simulated logs. ``tests/docs/test_logs.py`` uses a real one."""

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.campaigns.hunt.drawing.scope import HuntScope
from splitbrain.errors import HarnessError
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec
from splitbrain.workloads.echo import echo
from tests.runs import run_in_memory
from tests.workloads.sabotaged_store import Session, Store


def run(session):
    class Logs(Store):
        class Deployment(Store.Deployment):
            async def open_session(self, node, vocabulary):
                return session(self.system, node)

    store = Logs("", native=["kafka"])
    catalog = replace(builtin(), systems={"logs": lambda: store})
    settings = {"workload": "kafka", "system": "logs", "on": "sim", "nodes": 2, "seed": 1}
    settings |= {"concurrency": 4, "time_limit": 2, "rate": 40}
    return run_in_memory(make_spec(settings, catalog), catalog)


class RealisticConsumer(Session):
    """Its topics must be created, its offsets have gaps, and five polls after a seek are empty."""

    position = None

    async def create_log(self, log):
        await self.put(f"topic {log}", True)

    async def send(self, log, message):
        assert await self.get(f"topic {log}")
        return 100 + 3 * await super().send(log, message)

    async def poll(self, log, offset):
        if self.position != (log, offset):
            self.position, self.empty_polls = (log, offset), 5
        if self.empty_polls:
            self.empty_polls -= 1
            return []
        pairs = [(100 + 3 * index, message) for index, message in await super().poll(log, 0)]
        return [pair for pair in pairs if pair[0] >= offset][:4]


def test_empty_polls_gaps_and_explicit_topics_are_valid():
    finished = run(RealisticConsumer)
    assert finished.valid, str(finished)
    assert not any(op.error for op in finished.history)


def test_a_node_that_delivers_nothing_is_named():
    class Blind(Session):
        async def poll(self, log, offset):
            return [] if self.node == "n2" else await super().poll(log, offset)

    finished = run(Blind)
    assert finished.verdict == "unknown"
    assert "n2 may have lost it" in finished.result.summary


def test_a_commit_with_an_unknown_outcome_does_not_hide_the_polled_messages():
    class LostReplies(Session):
        async def commit_offset(self, log, offset):
            await super().commit_offset(log, offset)
            raise sb.Undetermined("timeout")

    finished = run(LostReplies)
    assert not finished.invalid, str(finished)
    assert any(op.f == "poll" and op.type == "ok" and op.value[1] for op in finished.history)


@pytest.mark.parametrize(
    ("method", "result"),
    [
        ("send", None),
        ("send", True),
        ("committed_offset", -1001),
        ("poll", None),
        ("poll", {}),
        ("poll", [5]),
        ("poll", [("1-0", 5)]),
        ("poll", [(0, b"5")]),
    ],
)
def test_a_malformed_result_stops_the_run(method, result):
    async def malformed(self, *arguments):
        return result

    with pytest.raises(HarnessError, match=f"client's {method} returned the invalid"):
        run(type("Malformed", (Session,), {method: malformed}))


EXISTING = {"system": "existing", "on": "local", "endpoints": "never-contacted"}


def catalog_with(clients, **workloads):
    class Existing(sb.SystemUnderTest):
        client = clients

    return replace(
        builtin(),
        systems={"existing": Existing},
        workloads={**builtin().workloads, **workloads},
    )


@pytest.mark.parametrize(
    ("vocabularies", "has_kafka"), [(["kv", "kafka"], True), (["kv", "rpc"], False)]
)
def test_hunts_run_kafka_only_if_the_system_declares_it(vocabularies, has_kafka):
    scope = HuntScope([], EXISTING, catalog_with(dict.fromkeys(vocabularies, Session)))
    assert ("kafka" in scope.workloads) == has_kafka
    assert "echo" not in scope.workloads


class OwnClient:
    def delete(self, key):
        pass


@pytest.mark.parametrize("client", [OwnClient, lambda address, timeout_s: OwnClient()])
def test_a_plugin_keeps_its_own_vocabulary_named_kafka(client):
    catalog = catalog_with(
        {"kafka": client}, own=lambda spec: replace(echo(spec), vocabulary="kafka")
    )
    assert set(HuntScope([], EXISTING, catalog).workloads) == {"own"}


def test_a_workload_without_keys_needs_a_namespace_on_existing_servers():
    catalog = catalog_with({"rpc": Session})
    with pytest.raises(sb.Unsupported, match="Define create_namespace"):
        resolve(make_spec({**EXISTING, "workload": "broadcast"}, catalog), catalog)
