"""A user's test of each application that ``SABOTAGE_DESIGNS`` lists, and of its twin."""

import contextlib
import os
from pathlib import Path

import pytest

import splitbrain as sb

from .designs import HAS_CHECKS, Design
from .ledgers import LEDGERS, Rpc
from .programs import Client


def ledger_of(design):
    return "db" if LEDGERS[design.protocol].server else "bank"


def has_bank(design):
    return ledger_of(design) == "bank" or design.protocol == "amqp"


def application(design, twin):
    def command(role, *port):
        return ["{python}", "-m", "sabotage.programs", role, str(design), twin, *port]

    services, environment = {}, {"LEDGER": f"{{{ledger_of(design)}}}"}
    if server := LEDGERS[design.protocol].server:
        services["db"] = sb.Service(server, setup=command("setup"), env=dict(environment))
    if has_bank(design):
        environment["BANK"] = "{bank}"
        services["bank"] = sb.Service(
            command=command("bank", "{port}"),
            after=list(services),
            env=environment if HAS_CHECKS else {**environment, "ENTRIES": "{data}/entries"},
            faults=False,
        )
    if design.traffic == "telemetry":
        environment = {**environment, "METRICS": "{metrics}"}
        services["metrics"] = sb.Service(command=command("metrics", "{port}"))
    services["shop"] = sb.Service(
        command=command("shop", "{port}"), after=list(services), env=environment
    )
    mark = pytest.mark.sweep(
        sb.Stack(services, directory=Path(__file__).parents[1]),
        faults=["lost-reply", "error-reply"],
        quiet_s=0.3 if HAS_CHECKS else 1,  # a check also waits for the charge
        recovery_s=0.5,
        controls=HAS_CHECKS,
    )
    return pytest.param(design, twin, marks=mark, id=f"{design},{twin}")


@pytest.mark.parametrize(
    ("design", "twin"),
    [
        application(Design.parse(text), twin)
        for text in os.environ["SABOTAGE_DESIGNS"].split()
        for twin in ("buggy", "idempotent")
    ],
)
def test_an_order_is_charged_once(sweep, design, twin):
    bank_url = sweep.url("bank") if has_bank(design) else None
    client = Client(design, twin, sweep.url(ledger_of(design)), bank_url)

    def ask_shop(kind):
        with contextlib.closing(Rpc(sweep.url("shop"), "", False)) as shop:
            return shop.request("POST", f"/{kind}", f'{{"kind": "{kind}"}}')

    with contextlib.closing(client):
        if design.way == "test":
            ask_shop("visit")
            order = sweep.act(client.order)
        else:
            order = sweep.act(lambda: ask_shop("order"))

        @sweep.eventually
        def charged_once():
            if not HAS_CHECKS:
                return
            charges = ask_shop("count") if design.check == "indirect" else client.charges()
            assert charges == 1 if order.ok else charges <= 1
