"""What a report states about a call with a fault, compared with what a real server has stored."""

import contextlib
from types import SimpleNamespace

import pytest

from splitbrain.nemesis.triggers.call_actions import action_of
from splitbrain.nemesis.triggers.call_points import PROXY_SIDES, Name
from splitbrain.results.call_effects import effect_text
from splitbrain.substrates.proxy.protocols.sql import analyze
from splitbrain.substrates.proxy.protocols.sql_tokens import LexicalRules
from splitbrain.substrates.proxy.protocols.transactions import TransactionTracker
from splitbrain.sweeps.attempts.effects import effect_of
from splitbrain.sweeps.calls import FAULT_SIDES, Observed
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.observing.traffic import AttemptTraffic, Habits
from tests.substrates.proxy.protocols import test_postgres as postgres
from tests.substrates.proxy.protocols.live_link import live_link

port, direct = postgres.port, postgres.direct

YES, NO, UNKNOWN = "took effect", "did not take effect", "may or may not have taken effect"
INSERT = "INSERT INTO orders VALUES (1)"
UPDATE = "UPDATE orders SET id = 1"
FAILS_AT_COMMIT = "INSERT INTO orders (id, note) VALUES (2, 'a'), (3, 'a')"
SIGNATURES = {
    INSERT: "INSERT INTO orders VALUES (?)",
    UPDATE: "UPDATE orders SET id = ?",
    "COMMIT": "COMMIT[INSERT orders]",
}


def observed(reports, fault):
    application = SimpleNamespace(links={"a->b": ("a", "b")}, services={"a": "a", "b": "b"})
    traffic = AttemptTraffic(application, Habits(Exclusions(())), 0, is_learning=False)
    for report in reports:
        call, _ = traffic.observe(report)
        if report.state == "struck":
            call.fault = fault
    return traffic.all_calls


@pytest.mark.processes
def test_effect_agrees_with_postgres(port, direct):
    transaction = ["BEGIN", INSERT, "COMMIT"]
    savepoint = ["BEGIN", "SAVEPOINT s", INSERT, "ROLLBACK TO s", "COMMIT"]
    for fault, struck, statements, expected in [
        ("lost-reply", INSERT, [INSERT], "succeeded"),
        ("dropped-request", INSERT, [INSERT], "not-executed"),
        ("lost-reply", UPDATE, [UPDATE], "unchanged"),
        ("lost-reply", INSERT, transaction, "rolled-back"),
        ("lost-reply", "COMMIT", transaction, "succeeded"),
        ("dropped-request", "COMMIT", transaction, "not-executed"),
        ("lost-reply", "COMMIT", ["BEGIN", FAILS_AT_COMMIT, "COMMIT"], "failed"),
        ("late-request", INSERT, transaction, "committed"),
        (
            "late-request",
            INSERT,
            ["BEGIN", INSERT, "ROLLBACK", "BEGIN", "COMMIT"],
            "rolled-back",
        ),
        ("late-request", INSERT, ["BEGIN", INSERT, FAILS_AT_COMMIT, "COMMIT"], "rolled-back"),
        ("late-request", INSERT, savepoint, "unclear-commit"),
    ]:
        with live_link(port) as link:
            side = PROXY_SIDES[FAULT_SIDES[fault]]
            link.strike(side, SIGNATURES[struck], action_of(fault, 0).ending)
            connection = postgres.psycopg.connect(postgres.url(link.port), autocommit=True)
            with contextlib.closing(connection), contextlib.suppress(postgres.psycopg.Error):
                for statement in statements:
                    connection.execute(statement)
        calls = observed(link.reports, fault)
        (effect,) = [effect_of(call, calls) for call in calls if call.fault]
        assert effect == expected, (fault, statements)
        answer, _ = effect_text(effect, "db", "")
        assert (answer == YES) == bool(direct.execute("DELETE FROM orders").rowcount)


@pytest.mark.parametrize(
    ("protocol", "fault", "outcome", "status", "expected"),
    [
        ("http", "error-reply", "data", "201", YES),
        ("http", "rejected-request", "", "", NO),
        ("http", "lost-reply", "data", "202", UNKNOWN),
        ("http", "lost-reply", "empty", "404", UNKNOWN),
        ("http", "lost-reply", "error", "500", UNKNOWN),
        ("http", "late-request", "", "", UNKNOWN),
        ("http", "callee-kill", "data", "200", UNKNOWN),
        ("tls", "lost-reply", "data", "", UNKNOWN),
        ("file", "kill", "", "", NO),
        ("file", "kill", "data", "", YES),
        ("file", "power", "data", "", UNKNOWN),
        ("sqlite", "kill", "data", "", UNKNOWN),
    ],
)
def test_effect_is_unknown_without_evidence(protocol, fault, outcome, status, expected):
    target = "files" if protocol in ("file", "sqlite") else "bank"
    call = Observed(
        name=Name("web", target, "write"),
        node="web-1",
        target=target,
        protocol=protocol,
        writes=True,
        may_write=True,
        sent_ns=0,
        fault=fault,
        outcome=outcome,
        status=status,
    )
    assert effect_text(effect_of(call, [call]), target, status)[0] == expected


def test_whole_statement_has_no_values():
    def statement(text):
        statements = analyze(text, LexicalRules("mysql", backslashes=True))
        return TransactionTracker("mysql").execute(statements).call.details.statement

    start = f"SELECT {', '.join(f't.column{n}' for n in range(40))} FROM t WHERE a ="
    values = b""" 'secret' /* secret */ AND b = "secret" LIMIT 4711"""
    assert statement(start.encode() + values) == f"{start} ? AND b = ? LIMIT ?"
    assert statement(start.encode() + b" '" + b"secret" * 20_000) == f"{start} ? ..."
    assert statement(start.encode() + " '表' AND b = 'secret'".encode("sjis")) == ""


@pytest.mark.parametrize(("text", "encoding"), [("表", "sjis"), ("乗", "gbk")])
def test_a_character_that_ends_like_a_backslash_reveals_no_value(text, encoding):
    query = f"UPDATE t SET a = '{text}', b = 'secret', c = '{text}'".encode(encoding)
    [statement] = analyze(query, LexicalRules("mysql", backslashes=True))
    assert statement.signature == "UPDATE t SET a = ?, b = ?, c = ?"
