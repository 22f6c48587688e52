"""Stacks with real servers, including the examples."""

from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.errors import NotInstalled
from splitbrain.substrates.tools.procfs import find_program
from tests.systems.test_stacks import stack

pytestmark = pytest.mark.processes
EXAMPLES = Path(__file__).parents[2] / "examples/shop"

DRIVERS = {
    "postgres": "import psycopg; psycopg.connect(url).execute('CREATE TABLE t ()')",
    "redis": "import redis; redis.Redis.from_url(url).set('a', 1)",
    "mariadb": (
        "import pymysql, urllib.parse as p; u = p.urlsplit(url); pymysql.connect(host=u.hostname, "
        "port=u.port, user=u.username, password=u.password).query('CREATE DATABASE shop')"
    ),
    "mongodb": "import pymongo; pymongo.MongoClient(url).shop.orders.insert_one(dict(a=1))",
    "rabbitmq": "import aiormq, asyncio; asyncio.run(aiormq.connect(url))",
    "nats": "import nats, asyncio; asyncio.run(nats.connect(url))",
    "zookeeper": "import kazoo.client as k; c = k.KazooClient(url); c.start(); c.create('/a')",
    "etcd": "import urllib.request as r; r.urlopen(url + '/health')",
}


@pytest.fixture
def run(tmp_path):
    def call(workload, **settings):
        try:
            return sb.run(workload, on="local", results_dir=tmp_path, seed=1, **settings)
        except NotInstalled as error:
            pytest.skip(str(error))

    return call


@pytest.mark.deep
@pytest.mark.parametrize(
    ("system", "kinds"), [("shop", set()), ("buggy-shop", {"lost-element"})]
)
def test_the_shop_loses_orders_only_if_it_acknowledges_early(run, system, kinds):
    result = run(
        "queue",
        load=[EXAMPLES / "stack.py"],
        system=system,
        nemesis="kill,checkpoint",
        nemesis_interval=1,
        time_limit=6,
        options={"targets": "db"},
    )
    assert (result.kinds, result.valid) == (kinds, not kinds), result


@pytest.mark.deep
@pytest.mark.skipif(not find_program("pgbouncer"), reason="pgbouncer is not installed")
def test_transactions_pass_through_pgbouncer(run):
    settings = {"nemesis": "kill", "nemesis_interval": 1.5, "time_limit": 7}
    result = run("append", load=[EXAMPLES / "pgbouncer.py"], system="pgbouncer", **settings)
    assert result.valid, result
    assert result.result.checkers["earned"].stats["services"] == {
        "db": ["kill"],
        "pool": ["kill"],
    }
    assert "login attempt" in (result.directory / "logs/pool-1.log").read_text()


@pytest.mark.deep
@pytest.mark.parametrize(
    ("system", "nodes"), [*((name, 1) for name in DRIVERS), ("postgres", 3)]
)
def test_the_usual_driver_accepts_the_url(run, system, nodes):
    setup = ["{python}", "-c", f"import sys; url = sys.argv[1]; {DRIVERS[system]}", "{db}"]
    job = sb.Service(command="sleep 600", setup=setup, after=["db"], env={"no_proxy": "*"})
    result = run(
        "queue", system=stack(db=sb.Service(system, nodes=nodes), job=job), time_limit=1
    )
    assert result.valid, result


@pytest.mark.deep
def test_a_replicated_service_keeps_its_leader_and_its_operations(run):
    system = sb.Stack(
        {"db": sb.Service("etcd", nodes=3), "job": sb.Service(command="sleep 600")}
    )
    settings = {
        "nemesis": "kill,transfer,change-members",
        "nemesis_interval": 4,
        "time_limit": 40,
    }
    result = run("register", system=system, options={"targets": "db:leader"}, **settings)
    assert result.valid, result
    assert result.result.checkers["earned"].stats["leader_hits"]
