"""Checks that an order is charged exactly once, whichever call fails."""

from pathlib import Path

import httpx
import pytest

import splitbrain as sb

FLAGS = "--pool solo --without-mingle --without-gossip --without-heartbeat"  # for a quick start
SHOP = sb.Stack(
    {
        "db": sb.Service("postgres", setup="{python} shop.py migrate"),
        "queue": sb.Service("redis"),
        "bank": sb.Service(command="{python} fake_bank.py {port}", faults=False),
        "web": sb.Service(command="{python} -m uvicorn shop:api --port {port}"),
        "worker": sb.Service(command=f"{{python}} -m celery -A shop.tasks worker {FLAGS}"),
        "reconciler": sb.Service(command="{python} shop.py reconcile"),
    },
    env={"DATABASE_URL": "{db}", "REDIS_URL": "{queue}", "BANK_URL": "{bank}"},
    directory=Path(__file__).parent,
)


@pytest.mark.sweep(SHOP)
def test_an_order_is_charged_once(sweep):
    order = sweep.act(lambda: httpx.put(f"{sweep.url('web')}/orders/1").raise_for_status())

    @sweep.eventually
    def charged_once():
        charges = len(httpx.get(f"{sweep.url('bank')}/charges").json())
        assert charges == 1 if order.ok else charges <= 1
