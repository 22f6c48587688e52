"""Saving and restoring the data of a stack's services, against real servers."""

import contextlib
import os
import socket
import sys
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest

import splitbrain as sb
from splitbrain.errors import Unsupported
from tests.databases.saved_services import with_service_fixture  # noqa: F401

pytestmark = pytest.mark.processes


POSTGRES_SETUP = """CREATE SCHEMA shop; CREATE EXTENSION hstore;
    CREATE TABLE shop.orders (id serial, item text); INSERT INTO shop.orders (item) VALUES ('seed');
    CREATE ROLE clerk LOGIN; CREATE ROLE gone; GRANT gone TO clerk;
    CREATE DATABASE "a 'b" OWNER clerk;
    ALTER DATABASE postgres SET search_path = shop, public;
    ALTER SYSTEM SET search_path = "B", public;
    REVOKE TEMP ON DATABASE postgres FROM PUBLIC;
    ALTER ROLE clerk IN DATABASE "a 'b" SET work_mem = '7MB'; COMMENT ON DATABASE "a 'b" IS 'kept'"""
POSTGRES_CHANGES = """INSERT INTO orders (item) VALUES ('new'); DROP EXTENSION hstore; DROP ROLE gone;
    CREATE ROLE late; CREATE DATABASE late OWNER late IS_TEMPLATE true;
    ALTER TABLE orders OWNER TO late;
    ALTER ROLE clerk NOLOGIN; ALTER DATABASE "a 'b" OWNER TO late; ALTER DATABASE postgres RESET ALL;
    SELECT pg_replication_origin_create('late'), pg_create_physical_replication_slot('late');
    CREATE SUBSCRIPTION late CONNECTION 'host=127.0.0.1' PUBLICATION p WITH (connect = false);
    SET allow_in_place_tablespaces = on; CREATE TABLESPACE late LOCATION '';
    CREATE TABLE placed (a int) TABLESPACE late; ALTER DATABASE template1 TABLESPACE late;
    ALTER SYSTEM RESET search_path; ALTER SYSTEM SET work_mem = '9MB'; SELECT pg_reload_conf();
    ALTER ROLE splitbrain SET default_transaction_read_only = on"""
POSTGRES_STATE = """TABLE orders; SELECT nextval('orders_id_seq'); SELECT extname FROM pg_extension;
    SELECT rolname, rolcanlogin FROM pg_roles; SELECT roleid, member FROM pg_auth_members;
    SELECT datname, datdba, datacl::text, datistemplate, datallowconn,
        shobj_description(oid, 'pg_database') FROM pg_database WHERE datname NOT LIKE 'splitbrain%';
    SELECT datname, setrole, setconfig::text FROM pg_db_role_setting
        LEFT JOIN pg_database d ON d.oid = setdatabase;
    TABLE pg_replication_origin; TABLE pg_replication_slots; TABLE pg_subscription; SHOW work_mem;
    SELECT spcname FROM pg_tablespace; SELECT name, setting FROM pg_file_settings;
    SELECT refobjid, deptype, datname FROM pg_shdepend JOIN pg_database d ON d.oid = objid"""


@pytest.mark.deep
def test_postgres_returns_to_its_saved_state(with_service):
    psycopg = pytest.importorskip("psycopg")

    async def body(db):
        def execute(script, dbname="postgres"):
            with psycopg.connect(db.url, dbname=dbname, autocommit=True) as connection:
                cursors = map(connection.execute, script.split(";"))
                return [sorted(it.fetchall(), key=str) for it in cursors if it.description]

        execute(POSTGRES_SETUP)
        expected = execute(POSTGRES_STATE)
        execute("SELECT setval('orders_id_seq', 1)")
        restore = await db.save()
        for attempt in range(3):
            assert execute(POSTGRES_STATE) == expected
            execute("CREATE TABLE t ()", "template1" if attempt else "a 'b")
            with contextlib.closing(psycopg.connect(db.url)) as leftover:
                leftover.execute("SELECT pg_advisory_lock(1)")
                execute(POSTGRES_CHANGES)
                if attempt == 1:  # the server loses the statistics that show what has changed
                    await db.node.kill()
                await restore()
                with pytest.raises(psycopg.OperationalError):
                    leftover.execute("SELECT 1")
        assert execute(POSTGRES_STATE) == expected
        assert execute("SELECT to_regclass('t')", "a 'b") == [[(None,)]]
        assert db.node.state().incarnation == 2

    with_service("postgres", body, fsync="off")


@pytest.mark.parametrize("system", ["redis", pytest.param("valkey", marks=pytest.mark.deep)])
def test_redis_returns_to_its_saved_state(with_service, system):
    redis = pytest.importorskip("redis")
    library = "#!lua name={0}\nredis.register_function('{0}', function() return 7 end)"

    async def body(db):
        first, other = (redis.Redis.from_url(f"{db.url}/{number}") for number in (0, 3))
        first.mset({b"\xff%d" % number: number for number in range(2500)})
        other.set("lease", 1, ex=100)
        other.xadd("jobs", {"a": 1}, id="1-1")
        other.xgroup_create("jobs", "workers", id="0")
        other.xreadgroup("workers", "w", {"jobs": ">"})
        first.function_load(library.format("seed"))
        first.execute_command("ACL SETUSER clerk on >a ~a* +get (~b* +set)")
        clerk = first.acl_getuser("clerk")
        restore = await db.save()
        for change in ("SETUSER clerk off +del", "DELUSER clerk"):
            first.execute_command(f"ACL {change}")
            first.execute_command("ACL SETUSER late")
            first.flushdb()
            other.persist("lease")
            other.xack("jobs", "workers", "1-1")
            other.set("late", 1)
            first.function_load(library.format("late"))
            first.config_set("maxmemory-policy", "allkeys-lru")
            script = first.script_load("return 1")
            subscriber = first.pubsub()
            subscriber.subscribe("news")
            assert subscriber.get_message(timeout=5)
            await restore()
            first.connection_pool.disconnect(inuse_connections=False)
            other.connection_pool.disconnect()
            assert first.pubsub_channels() == []
            assert (first.dbsize(), first.get(b"\xff7"), other.dbsize()) == (2500, b"7", 2)
            assert 90 < other.ttl("lease") <= 100
            assert other.xpending("jobs", "workers")["pending"] == 1
            assert (first.fcall("seed", 0), len(first.function_list())) == (7, 1)
            assert sorted(first.acl_users()) == ["clerk", "default"]
            restored = first.acl_getuser("clerk")
            assert {**restored, "flags": clerk["flags"]} == clerk
            assert restored["enabled"]
            assert first.script_exists(script) == [False]
            assert first.config_get("maxmemory-policy") == {"maxmemory-policy": "noeviction"}
            subscriber.close()
        first.close()
        other.close()
        assert db.node.state().incarnation == 1

    with_service(system, body)


MYSQL_SETUP = """CREATE DATABASE shop; CREATE DATABASE `a``%b` CHARACTER SET latin1; USE shop;
    CREATE TABLE orders (id INT AUTO_INCREMENT PRIMARY KEY, price FLOAT, raw BLOB, position JSON,
        twice DOUBLE AS (2 * price) STORED, hidden INT DEFAULT 1 INVISIBLE,
        at TIMESTAMP(6) DEFAULT NOW(6) ON UPDATE NOW(6), name VARCHAR(9) COLLATE utf8mb4_bin);
    CREATE TABLE items (id INT, FOREIGN KEY (id) REFERENCES orders (id) ON DELETE CASCADE);
    CREATE TABLE audit (id INT AUTO_INCREMENT PRIMARY KEY, note TEXT);
    INSERT INTO orders (price, raw, position, hidden)
        VALUES (1.2345678, X'ff00', '[1]', 5), (2, '', NULL, 6);
    DELETE FROM orders WHERE id = 2; INSERT INTO items VALUES (1);
    CREATE FUNCTION seven() RETURNS INT DETERMINISTIC RETURN 7; CREATE PROCEDURE noop() DO 1;
    CREATE VIEW z AS SELECT id, seven() AS s FROM orders; CREATE VIEW `a``%b`.a AS SELECT * FROM shop.z;
    CREATE USER clerk IDENTIFIED BY 'a'; CREATE TABLE mysql.kept (id INT PRIMARY KEY) SELECT 1 AS id;
    CREATE TRIGGER a AFTER INSERT ON orders FOR EACH ROW INSERT INTO audit (note) VALUES ('100%');
    CREATE TRIGGER b AFTER INSERT ON orders FOR EACH ROW PRECEDES a
        INSERT INTO audit (note) VALUES ('é')"""
MYSQL_STATE = """USE shop; SELECT *, price + 0e0, hidden FROM orders; SELECT * FROM items; CALL noop();
    SELECT * FROM `a``%b`.a; SHOW CREATE TABLE items; SHOW CREATE DATABASE `a``%b`; SHOW TABLES;
    SHOW DATABASES LIKE 'late'; SELECT user FROM mysql.user; XA RECOVER;
    INSERT INTO orders (price) VALUES (1); SELECT id FROM orders; SELECT * FROM audit;
    SELECT authentication_string FROM mysql.user; SHOW GRANTS FOR clerk; SELECT * FROM mysql.kept;
    SHOW TABLES FROM mysql; SHOW EVENTS FROM sys; SELECT COUNT(*) FROM information_schema.routines;
    SELECT @@sql_mode, @@long_query_time, @@max_connections, @@sql_select_limit, @@init_connect"""
MYSQL_CHANGES = (
    "USE shop; DELETE FROM orders WHERE id = 1; CREATE DATABASE late; CREATE USER late; CREATE ROLE r",
    "USE shop; DROP DATABASE `a``%b`; DROP TRIGGER a; ALTER TABLE items ADD x INT; DROP VIEW z",
    """USE shop; UPDATE orders SET price = 9; DROP USER clerk; DELETE FROM mysql.kept;
    CREATE TABLE mysql.late (id INT); CREATE VIEW mysql.seen AS SELECT 1;
    CREATE PROCEDURE mysql.late() DO 1; CREATE EVENT sys.late ON SCHEDULE EVERY 1 DAY DO DO 1""",
    """ALTER USER clerk IDENTIFIED BY 'b'; SET GLOBAL sql_mode = 'ANSI', GLOBAL long_query_time = 0.5,
    GLOBAL max_connections = 77, GLOBAL sql_select_limit = 1, GLOBAL init_connect = 'DO 1'""",
)


@pytest.mark.deep
@pytest.mark.parametrize("system", ["mariadb", "oracle-mysql"])
def test_mysql_returns_to_its_saved_state(with_service, system):
    pymysql = pytest.importorskip("pymysql")

    async def body(db):
        url = urlsplit(db.url)

        def connect():
            login = {"user": url.username, "password": url.password}
            return pymysql.connect(host=url.hostname, port=url.port, autocommit=True, **login)

        def execute(script, connection=None):
            with contextlib.nullcontext(connection) if connection else connect() as session:
                cursor = session.cursor()
                return [(cursor.execute(it), cursor.fetchall())[1] for it in script.split(";")]

        execute(MYSQL_SETUP)
        state = MYSQL_STATE
        if system == "mariadb":
            execute("USE shop; CREATE SEQUENCE s; DO NEXTVAL(s)")
            state += "; SELECT NEXTVAL(s)"
        restore = await db.save()
        expected = execute(state)
        assert (max(expected[12]), expected[13][0]) == ((3,), (1, "é"))
        assert system != "mariadb" or expected[-1] == ((2,),)
        for changes in MYSQL_CHANGES:
            execute(changes)
            with connect() as prepared, connect() as leftover:
                write = "INSERT INTO shop.audit (note) VALUES ('')"
                xid = "X'ff', 'b', 3"
                execute(f"XA START {xid}; {write}; XA END {xid}; XA PREPARE {xid}", prepared)
                execute(f"BEGIN; {write}", leftover)
                await restore()
                with pytest.raises(pymysql.OperationalError):
                    execute("COMMIT", leftover)
            assert execute(state) == expected
        assert db.node.state().incarnation == 1

    with_service(system, body)


@pytest.mark.parametrize(
    ("system", "nodes"),
    [
        ("etcd", 1),
        *(
            pytest.param(*case, marks=pytest.mark.deep)
            for case in (("mongodb", 3), ("postgres", 3), ("redis", 3), ("mariadb", 3))
        ),
    ],
)
def test_other_services_are_restored_from_their_files(with_service, system, nodes):
    async def body(db):
        async def exchange(value):
            session = await db.running.kv("db-1")
            try:
                previous = await session.get("key")
                await session.put("key", value)
                return previous
            finally:
                await session.close()

        await exchange(1)
        restore = await db.save()
        for value in (2, 3):
            assert await exchange(value) == 1
            await restore()
        assert await exchange(4) == 1

    with_service(system, body, nodes)


@contextlib.contextmanager
def sql_session(url):
    if url.startswith("postgres"):
        connection = pytest.importorskip("psycopg").connect(url, autocommit=True)
    else:
        parts = urlsplit(url)
        login = {"user": parts.username, "password": parts.password, "database": "mysql"}
        connection = pytest.importorskip("pymysql").connect(
            host=parts.hostname, port=parts.port, autocommit=True, **login
        )
    with connection:
        yield connection.cursor()


OBSTACLES = {
    "postgres": "SELECT pg_create_physical_replication_slot('slot')",
    "mariadb": "CREATE TABLE shop.lines (a int NOT NULL) ENGINE=CSV",
}
"""What a server cannot save while it runs."""


@pytest.mark.parametrize("system", OBSTACLES)
def test_an_sql_server_restarts_for_a_state_that_it_cannot_recreate(with_service, system):
    async def body(db):
        with sql_session(db.url) as cursor:
            cursor.execute("CREATE SCHEMA shop")
            cursor.execute("CREATE TABLE shop.t (a int)")
            cursor.execute(OBSTACLES[system])
        restore = await db.save()
        assert db.node.state().incarnation == 2
        with sql_session(db.url) as cursor:
            cursor.execute("INSERT INTO shop.t VALUES (1)")
        await restore()
        with sql_session(db.url) as cursor:
            cursor.execute("SELECT count(*) FROM shop.t")
            assert cursor.fetchone() == (0,)

    with_service(system, body, **({"fsync": "off"} if system == "postgres" else {}))


class Files(sb.SystemUnderTest):
    name, client, vocabularies = "files", object, frozenset({"queue"})

    def program(self, spec, node, links):
        host, port = sb.split_address(node.address)
        return sb.Program(
            name="files", argv=(sys.executable, "-m", "http.server", "-b", host, str(port))
        )


def test_a_plugin_saves_and_restores_its_own_data(with_service):
    calls = []

    class OneState(sb.Deployment):
        def save_data(self):
            calls.append("save")

        async def restore_data(self):
            calls.append("restore")

    class Plugin(Files):
        Deployment = OneState

    async def body(db):
        restore = await db.save()
        await restore()
        assert calls == ["save", "restore"]

    with_service(Plugin, body)


def test_files_keep_their_attributes_and_unsafe_copies_are_rejected(with_service, tmp_path):
    def attributes(data):
        statuses = {path.name: path.lstat() for path in (data, *data.rglob("*"))}
        return {
            name: (it.st_mode, it.st_uid, it.st_nlink, it.st_mtime_ns)
            for name, it in statuses.items()
        }

    async def body(db):
        data = Path(db.node.data_dir)
        with pytest.raises(Unsupported, match="db-1: the data directory is empty"):
            await db.save()
        (data / "link").symlink_to(tmp_path / "logs")
        with pytest.raises(Unsupported, match="outside the data directory"):
            await db.save()
        (data / "link").unlink()
        (data / "link").symlink_to("sealed")
        (data / "sealed").mkdir()
        with (data / "sealed/sparse").open("wb") as file:
            file.seek(1 << 28)
            file.write(b"middle")
            file.truncate(1 << 29)
        (data / "twin").hardlink_to(data / "sealed/sparse")
        (data / "sealed").chmod(0o500)
        if os.geteuid() == 0:
            os.chown(data / "twin", 65534, 65534)
        with socket.socket(socket.AF_UNIX) as listener, contextlib.chdir(data):
            listener.bind("socket")
        expected = attributes(data)
        del expected["socket"]
        restore = await db.save()
        (data / "twin").write_text("changed")
        (data / "outside").symlink_to(tmp_path / "logs")
        await restore()
        assert attributes(data) == expected
        assert (tmp_path / "logs/db-1.log").exists()
        assert (data / "twin").stat().st_blocks < 1 << 13
        with (data / "twin").open("rb") as file:
            file.seek(1 << 28)
            assert (file.read(7), file.seek(0, os.SEEK_END)) == (b"middle\0", 1 << 29)
        db.testbed.key_prefix = "existing"
        with pytest.raises(Unsupported, match="existing servers"):
            await db.save()
        db.running.deployment.spec = SimpleNamespace(has_endpoints=True)
        del db.testbed.key_prefix
        with pytest.raises(Unsupported, match="existing servers"):
            await db.save()
        (data / "sealed").chmod(0o700)

    with_service(Files, body)
