"""`pytest --splitbrain-sweep` finds the bugs of projects whose tests know nothing of it."""

import json
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from splitbrain.errors import RequestError
from splitbrain.results.stored_sweeps import site_finding
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.sweeps.suite.expected import environment_of, servers_of
from tests.sweeps.test_diffs import git

PROJECTS = Path(__file__).with_name("suites")
STACK = """
import splitbrain as sb

services = {"queue": sb.Service("redis"), "web": sb.Service(command="false {port}")}
SYSTEMS = {"shop": sb.Stack(services, env={"QUEUE": "{queue}", "WEB": "{web}"})}
"""
needs_redis = pytest.mark.skipif(
    not find_program("redis-server"), reason="redis-server is not installed"
)


@pytest.fixture
def project(tmp_path):
    for path in PROJECTS.glob("*.py"):
        shutil.copy(path, tmp_path)
    (tmp_path / "pyproject.toml").touch()
    return tmp_path


def execute(directory, program, *arguments):
    command = [Path(sys.executable).with_name(program), *arguments]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    return done


def latest(project):
    return json.loads((project / "store/latest/sweep.json").read_text())


def harms(record):
    failures = (each for finding in record["findings"] for each in finding["failures"])
    return {failure["line"]: failure["harm"] for failure in failures}


def marked_lines(path):
    lines = enumerate(path.read_text().splitlines(), 1)
    return {
        number: found[1] for number, line in lines if (found := re.search(r"  # (\w+)$", line))
    }


@needs_redis
@pytest.mark.processes
def test_each_bug_is_one_finding_at_its_line_and_can_be_repeated_and_accepted(project):
    selection = ["jobs_tests.py", "-k", "not hang and not flaky", "--splitbrain-depth=writes"]
    sweep = ["pytest", *selection, "--splitbrain-sweep", "redis"]
    assert execute(project, *sweep).returncode == 1
    record, sweep_directory = latest(project), (project / "store/latest").resolve()
    expected = marked_lines(project / "jobs.py")
    assert harms(record) == {line: harm for line, harm in expected.items() if harm != "hung"}
    counts = record["counts"]
    assert [counts[f"tests_{kind}"] for kind in ("swept", "failing", "callless")] == [8, 1, 1]
    assert any("beyond the depth writes" in line for line in record["details"])
    assert (counts["write_sites_covered"], counts["faults_reported"]) == (9, 4)

    findings = {finding["id"]: finding for finding in record["findings"]}
    assert len(findings) == 5
    assert [each["function"] for each in findings["redis-driver-retries"]["failures"]] == [
        "vote"
    ] * 2
    finding = findings["jobs-push"]
    assert finding["failures"][0]["is_repeated"]
    command = shlex.split(finding["failures"][0]["command"])
    repetition = execute(project, *command)
    assert repetition.returncode == 1
    assert "assert 3 == 2" in repetition.stdout
    assert site_finding("jobs-push", project / "store")[0] == sweep_directory
    assert execute(project, "splitbrain", "known", "jobs-push").returncode == 0
    assert execute(project, *command).returncode == 0


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.parametrize(("test", "exit_code"), [("correct", 0), ("hang", 1), ("flaky", 0)])
def test_verdict(project, test, exit_code):
    done = execute(project, "pytest", "jobs_tests.py", "-k", test, "--splitbrain-sweep=redis")
    assert done.returncode == exit_code
    assert list(harms(latest(project)).values()) == (["hung"] if test == "hang" else [])


@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.parametrize(
    ("server", "program"),
    [
        ("postgres://shop:secret@localhost:5544/shop", "pg_ctlcluster"),
        ("postgres://shop:@localhost:5544/shop", "pg_ctlcluster"),
        ("mysql", "mariadbd"),
    ],
)
def test_a_session_that_a_fault_has_broken_is_replaced(project, server, program):
    if not find_program(program):
        pytest.skip(f"{program} is not installed")
    execute(project, "pytest", "ledger_tests.py", f"--splitbrain-sweep={server}")
    record = latest(project)
    assert harms(record) == marked_lines(project / "ledger.py")
    assert "faults_missed" not in record["counts"]
    for finding in record["findings"]:
        if finding["id"] != "ledger-deposit":
            assert "dropped-request" in [each["fault"] for each in finding["failures"]]


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
def test_a_bug_is_found_by_any_route_and_giving_up_is_none(project):
    libraries = project / "site-packages"
    libraries.mkdir()
    shutil.move(project / "framework.py", libraries)
    selection = ["routes_tests.py", "-o", "pythonpath=site-packages"]
    execute(project, "pytest", *selection, "--splitbrain-sweep=redis")
    record = latest(project)
    assert harms(record) == marked_lines(project / "routes.py")
    assert record["counts"]["write_sites_covered"] == record["counts"]["write_sites"] == 28
    details = "\n".join(record["details"])
    assert "1 that libraries make" in details
    assert "caller is unknown" not in details
    assert not re.search(r"not repeatable, such as read-only", details)


SHOP = """
import contextlib, threading, uuid, warnings, redis

client = redis.Redis(connection_pool=redis.ConnectionPool())

def put(key):
    client.set(key, 1)

def count_visit():
    with contextlib.suppress(redis.RedisError):
        put("visited")

def save_order():
    warnings.warn("old", DeprecationWarning)
    with contextlib.suppress():
        put("order")

def import_all():
    client.delete("orders")
    for _ in range(2):
        with contextlib.suppress(redis.ConnectionError):
            return client.hset("orders", mapping=dict.fromkeys(range(2000), uuid.uuid4().hex))

def notify():
    thread = threading.Thread(target=client.set, args=("notified", 1))
    thread.start()
    return thread
"""
SWALLOWING_SHOP = SHOP.replace("suppress()", "suppress(redis.RedisError)")
DECORATED_SHOP = f"""{SHOP}
@contextlib.contextmanager
def ignoring_errors():
    with contextlib.suppress(redis.RedisError):
        yield

@ignoring_errors()
def count_visit():
    put("visited")

def save_order():
    put("order")
"""
SHOP_TESTS = """
import time, pytest, shop, splitbrain as sb

@pytest.mark.sweep(sb.Stack({"cache": sb.Service("redis")}))
def test_marked(sweep):
    pass

def test_visit():
    shop.client.flushall()
    shop.count_visit()
    assert shop.client.get("visited")

@pytest.mark.filterwarnings("ignore:old")
@pytest.mark.timeout(0.05)
def test_order():
    time.sleep(0.1)
    shop.client.flushall()
    shop.save_order()
    assert shop.client.get("order")

@pytest.mark.background
def test_notification():
    shop.notify().join()

@pytest.mark.background
def test_import():
    shop.import_all()
"""
SHOP_CONFIGURATION = """
[pytest]
addopts = -m "not background"
markers = background
filterwarnings = error::DeprecationWarning
"""


@pytest.fixture
def shop(tmp_path):
    (tmp_path / "servers.py").write_text(STACK)
    directory = tmp_path / "backend"
    directory.mkdir()
    (directory / "shop.py").write_text(SHOP)
    (directory / "test_shop.py").write_text(SHOP_TESTS)
    (directory / "pytest.ini").write_text(SHOP_CONFIGURATION)
    return directory


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
def test_a_known_finding_covers_only_its_own_callers(shop):
    sweep = ["pytest", "--splitbrain-sweep=redis", "--splitbrain-depth=writes"]
    assert execute(shop, *sweep, "-k", "visit").returncode == 1
    assert execute(shop, "splitbrain", "known", "shop-put").returncode == 0
    assert execute(shop, *sweep).returncode == 0
    (shop / "shop.py").write_text(SWALLOWING_SHOP)
    done = execute(shop, *sweep)
    assert done.returncode == 1
    assert "test_order failed" in done.stdout


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.parametrize("source", [SHOP, DECORATED_SHOP], ids=["with", "decorator"])
def test_each_caller_with_a_handler_gets_the_faults_of_a_shared_write(shop, source):
    (shop / "shop.py").write_text(source)
    slower_visit = SHOP_TESTS.replace(
        "shop.count_visit()", "time.sleep(0.5); shop.count_visit()"
    )
    (shop / "test_shop.py").write_text(slower_visit)
    done = execute(shop, "pytest", "--splitbrain-sweep=redis", "--splitbrain-depth=writes")
    assert done.returncode == 1
    assert "test_visit failed" in done.stdout


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
def test_the_data_of_a_recording_does_not_hide_a_lost_write(shop):
    (shop / "test_shop.py").write_text(SHOP_TESTS.replace("shop.client.flushall()", "pass"))
    options = ["--splitbrain-sweep=redis", "--splitbrain-depth=writes"]
    assert "test_visit failed" in execute(shop, "pytest", *options, "-k", "visit").stdout


@needs_redis
@pytest.mark.processes
@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_a_diff_selects_the_callers_that_it_touches_and_has_a_report(shop):
    for arguments in (["init", "-b", "main"], ["add", "."], ["commit", "-m", "Begin"]):
        git(shop, *arguments)
    (shop / "shop.py").write_text(SWALLOWING_SHOP)
    sweep = ["pytest", "--splitbrain-sweep=redis", "--splitbrain-depth=writes"]
    sweep += ["--splitbrain-diff", "main", "--splitbrain-resume"]
    done = execute(shop, *sweep)
    assert done.returncode == 1
    assert "starting from the beginning" in done.stdout + done.stderr
    [finding] = latest(shop)["findings"]
    assert {each["test"] for each in finding["failures"]} == {"test_shop.py::test_order"}
    page = (shop / "store/latest/report.html").read_text()
    assert "shop-put, at shop.py:7" in page
    assert "✕ failed" in page

    done = execute(shop, *sweep)
    assert (done.returncode, latest(shop)["findings"]) == (1, [finding])
    assert "this includes the results of" in done.stdout
    assert "touch no call site" not in done.stdout
    (shop / "shop.py").write_text(SHOP)
    done = execute(shop, *sweep)
    assert done.returncode == 0
    assert "all call sites are outside the diff" in done.stdout


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
def test_verify_follows_a_finding_through_edits(shop):
    (shop / "shop.py").write_text(SWALLOWING_SHOP)
    assert execute(shop, "pytest", "--splitbrain-sweep=redis", "-k", "order").returncode == 1
    sweep = (shop / "store/latest").resolve()
    assert execute(shop, "splitbrain", "replay", sweep).returncode == 1
    (shop / "shop.py").write_text(f"\n\n{SWALLOWING_SHOP}")
    assert execute(shop, "splitbrain", "verify", "shop-put").returncode == 1
    (shop / "shop.py").write_text(
        SWALLOWING_SHOP.replace('put("order")', 'client.set("order", 1)')
    )
    assert execute(shop, "splitbrain", "verify", sweep / "shop-put").returncode == 1
    (shop / "shop.py").write_text(SHOP.replace('put("order")', "pass"))  # its test always fails
    assert execute(shop, "splitbrain", "verify", sweep).returncode == 3
    (shop / "shop.py").write_text(SHOP)
    assert execute(shop, "splitbrain", "verify", sweep).returncode == 0


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_resuming_does_not_forget_a_refused_connection(shop):
    with socket.create_server(("127.0.0.1", 0)) as other:
        call = f"socket.socket().connect_ex({other.getsockname()})"
        (shop / "test_other.py").write_text(f"import socket\ndef test_other():\n    {call}\n")
        for arguments in (["init", "-b", "main"], ["add", "."], ["commit", "-m", "Begin"]):
            git(shop, *arguments)
        sweep = ["pytest", "--splitbrain-sweep=redis", "--splitbrain-resume"]
        for _ in range(2):
            assert execute(shop, *sweep, "-k", "order or other").returncode == 3


CLOSING_SHOP = f"""{SHOP}
def close():
    try:
        raise TimeoutError
    except TimeoutError:
        pass
"""
CLOSING_TEST = """
import shop

def test_order():
    try:
        shop.put("order")
    finally:
        shop.close()
"""


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
def test_a_cleanup_that_catches_its_own_exception_has_not_swallowed_the_error(shop):
    (shop / "shop.py").write_text(CLOSING_SHOP)
    (shop / "test_shop.py").write_text(CLOSING_TEST)
    done = execute(shop, "pytest", "--splitbrain-sweep=redis", "--splitbrain-depth=writes")
    assert done.returncode == 0


COUNTER = """
import shop

def count():
    def increment(pipe):
        pipe.multi()
        pipe.incr("visits")
        pipe.execute()

    shop.client.transaction(increment, "lock")
"""
COUNTER_TEST = """
import counter, shop

def test_count():
    shop.client.flushall()
    counter.count()
    assert shop.client.get("visits") == b"1"
"""


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
def test_a_driver_that_repeats_a_callback_has_the_finding(shop):
    (shop / "counter.py").write_text(COUNTER)
    (shop / "test_counter.py").write_text(COUNTER_TEST)
    options = ["--splitbrain-sweep=redis", "--splitbrain-depth=writes"]
    execute(shop, "pytest", "test_counter.py", *options)
    assert [finding["id"] for finding in latest(shop)["findings"]] == ["redis-driver-retries"]


MIGRATION = """
import redis
print("migrated", file=open("migrations", "a"))
redis.Redis().set("schema", 1)
"""
MIGRATED_TEST = """
import uuid, pytest, shop

@pytest.mark.parametrize("name", [uuid.uuid4().hex])  # differs between sessions
def test_cache(name):
    assert shop.client.get("schema")
    if not shop.client.exists("cache"):
        shop.put("cache")
"""


@needs_redis
@pytest.mark.processes
def test_a_migration_runs_once_although_the_data_is_reset(shop):
    (shop / "migrate.py").write_text(MIGRATION)
    (shop / "test_cache.py").write_text(MIGRATED_TEST)
    (shop / "migrations").touch()
    sweep = ["pytest", "test_cache.py", "--splitbrain-sweep=redis", "--splitbrain-depth=writes"]
    sweep += ["--splitbrain-writable=migrations", "--splitbrain-migrate"]
    assert execute(shop, *sweep, f"{sys.executable} migrate.py").returncode == 0
    assert latest(shop)["counts"]["faults_reported"] == 2
    assert (shop / "migrations").read_text() == "migrated\n"
    done = execute(shop, *sweep, "echo no such table; exit 7")
    assert done.returncode == 4
    assert "exited with status 7" in done.stderr
    assert "no such table" in done.stderr


@needs_redis
@pytest.mark.processes
def test_the_configuration_applies_if_the_servers_are_in_a_parent_directory(shop):
    execute(shop, "pytest", "--splitbrain-sweep", "../servers.py", "-k", "not visit")
    counts = latest(shop)["counts"]
    assert (counts["tests_swept"], counts.get("tests_callless")) == (1, None)
    assert counts["tests_skipped"] == 1


@needs_redis
@pytest.mark.processes
@pytest.mark.parametrize(
    ("test", "reason"),
    [
        ("notification", "SET in test_shop.py::test_notification got no fault"),
        pytest.param("import", "the data could not be compared", marks=pytest.mark.deep),
    ],
)
def test_a_write_that_was_not_tested_makes_the_verdict_unknown(shop, test, reason):
    done = execute(
        shop, "pytest", "--splitbrain-sweep=redis", "-m", "", "-k", f"order or {test}"
    )
    assert done.returncode == 3
    assert reason in done.stdout


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
def test_a_broken_fixture_is_renewed_in_the_same_process(shop):
    (shop / "conftest.py").write_text(
        "import pytest, shop, socket\n"
        "print('session starts', file=open('starts', 'a'), flush=True)\n"
        "@pytest.fixture(scope='session')\n"
        "def connection():\n"
        "    return socket.create_connection(('localhost', 6379))\n"
    )
    (shop / "raw.py").write_text(
        "def store(connection):\n"
        "    connection.sendall(b'*2\\r\\n$4\\r\\nINCR\\r\\n$1\\r\\nk\\r\\n')\n"
        "    if not connection.recv(99):\n"
        "        raise ConnectionError\n"
    )
    (shop / "test_raw.py").write_text(
        "import raw\ndef test_store(connection):\n    raw.store(connection)\n"
    )
    (shop / "starts").touch()
    options = ["--splitbrain-sweep=redis", "--splitbrain-depth=writes"]
    execute(shop, "pytest", "test_raw.py", *options, "--splitbrain-writable=starts")
    assert latest(shop)["counts"]["faults_reported"] == 2
    assert (shop / "starts").read_text() == "session starts\n"


@pytest.mark.skipif(not find_program("mongod"), reason="mongod is not installed")
@pytest.mark.processes
@pytest.mark.deep
def test_a_client_that_discovers_its_server_still_gets_faults(project):
    (project / "notes.py").write_text(
        "import pymongo\n"
        "notes = pymongo.MongoClient(retryWrites=False).db.notes\n"
        "def add():\n    notes.insert_one({})\n"
    )
    (project / "test_notes.py").write_text("import notes\ndef test_add():\n    notes.add()\n")
    execute(project, "pytest", "test_notes.py", "--splitbrain-sweep=mongodb")
    assert latest(project)["counts"]["faults_reported"] >= 2


@pytest.mark.parametrize(
    "flags",
    [
        "--splitbrain-sweep=test_a.py",
        "'--splitbrain-attempt=lost-reply at jobs.py:4'",
        "--splitbrain-diff=main",
        "--splitbrain-sweep=redis --splitbrain-diff=main",
        "--splitbrain-sweep=redis --splitbrain-shard=0/2",
    ],
)
def test_a_mistaken_command_runs_no_test(project, flags):
    (project / "test_a.py").write_text("open('imported', 'w')")
    assert execute(project, "pytest", *shlex.split(flags)).returncode in (2, 4)
    assert not (project / "imported").exists()


@pytest.mark.skipif(
    not find_program("rabbitmq-server"), reason="rabbitmq-server is not installed"
)
@pytest.mark.processes
@pytest.mark.deep
def test_a_message_that_is_published_twice_is_found(project):
    execute(project, "pytest", "outbox_tests.py", "--splitbrain-sweep=rabbitmq")
    assert harms(latest(project)) == marked_lines(project / "outbox.py")


@needs_redis
@pytest.mark.processes
@pytest.mark.deep
def test_the_configuration_can_name_a_stack(project):
    (project / "pyproject.toml").write_text(
        'tool.pytest.ini_options.splitbrain_sweep = "stack.py"'
    )
    (project / "stack.py").write_text(STACK)
    (project / "conftest.py").write_text(
        "import os, redis\n"
        "assert redis.from_url(os.environ['QUEUE']).ping() and 'WEB' not in os.environ\n"
    )
    selection = ["jobs_tests.py", "-k", "push", "--junitxml=out/junit.xml"]
    assert execute(project, "pytest", *selection, "--splitbrain-sweep").returncode == 1
    assert "jobs-push" in (project / "out/junit.xml").read_text()
    command = shlex.split(latest(project)["findings"][0]["failures"][0]["command"])
    assert execute(project, *command).returncode == 1


@needs_redis
@pytest.mark.processes
def test_the_servers_of_the_user_get_no_connection(project):
    with (
        socket.create_server(("127.0.0.1", 0)) as same_port,
        socket.create_server(("127.0.0.1", 0)) as other,
    ):
        port, other_port = same_port.getsockname()[1], other.getsockname()[1]
        (project / "pytest.ini").write_text("[pytest]\npythonpath = .\naddopts = -p own_plugin")
        (project / "own_plugin.py").write_text(
            "import os, socket, redis\n"
            "redis.from_url(os.environ['REDIS_URL']).flushall()\n"
            f"socket.socket().connect_ex(('127.0.0.1', {other_port}))\n"
        )
        server = f"--splitbrain-sweep=redis://localhost:{port}"
        done = execute(
            project, "splitbrain", "pytest", "jobs_tests.py", "-k", "without_calls", server
        )
        for listener in (same_port, other):
            listener.setblocking(False)
            with pytest.raises(BlockingIOError):
                listener.accept()
    assert done.returncode == 3
    assert (
        f"tried to reach 127.0.0.1:{other_port} outside the test"
        in done.stdout.partition("\n")[0]
    )


SLOW_TEST = """
import os, time, pytest

@pytest.fixture
def resource():
    yield
    open("signs/torn-down", "w").close()

def test_slow(resource):
    open("signs/began", "w").close()
    time.sleep(600)
"""


@needs_redis
@pytest.mark.processes
@pytest.mark.parametrize("is_interrupted", [True, pytest.param(False, marks=pytest.mark.deep)])
def test_a_test_that_is_stopped_gets_its_teardown(project, is_interrupted):
    (project / "test_slow.py").write_text(SLOW_TEST)
    (project / "signs").mkdir()
    argv = [sys.executable, "-m", "pytest", "test_slow.py", "--splitbrain-sweep=redis"]
    with subprocess.Popen(
        [*argv, "--splitbrain-minutes=0.3", "--splitbrain-writable=signs"], cwd=project
    ) as process:
        while not (project / "signs/began").exists() and process.poll() is None:
            time.sleep(0.05)
        if is_interrupted:
            process.send_signal(signal.SIGINT)
    assert process.returncode == 3
    assert (project / "signs/torn-down").exists()


def test_the_first_sql_server_gets_the_common_variable():
    variables = environment_of(servers_of("MariaDB, postgresql://a%40b:c@localhost/d"))
    assert variables["DATABASE_URL"] == "mysql://root@127.0.0.1:3306/test"
    assert (variables["PGUSER"], variables["PGDATABASE"]) == ("a@b", "d")


@pytest.mark.parametrize(
    "text", ["", "sqlite", "redis,valkey", "redis://db.example:6379", "redis://localhost:x"]
)
def test_a_wrong_list_of_servers_is_rejected(text):
    with pytest.raises(RequestError):
        servers_of(text)
