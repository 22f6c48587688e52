"""The calls that real programs' changes to files become, and what the files hold at each one."""

import asyncio
import contextlib
import shutil
import sqlite3
import tempfile

import pytest

from splitbrain.substrates.proxy import Action, Trigger
from splitbrain.substrates.proxy.files.link import FileLink
from splitbrain.substrates.proxy.files.names import FileNames
from splitbrain.substrates.proxy.watch import CallWatch
from tests.substrates.sandbox import machines

CHANGES = """
import mmap, os, shutil, tempfile
from pathlib import Path
for _ in range(2):
    os.makedirs("store", exist_ok=True)
    Path("absent").unlink(missing_ok=True)
fd, name = tempfile.mkstemp(dir="store")
os.writev(fd, [b"a", b"b"])
os.fsync(fd)
os.rename(name, "state")
os.chmod("state", 0o644)
mmap.mmap(fd, 1)[0] = 1
os.link("state", "backup", dst_dir_fd=os.open("store", os.O_RDONLY))
os.system("echo x > state")
Path("server.log").write_text("INFO started")
Path("server.log").rename("server.log.1").unlink()
Path("orders.log").write_text("2027-01-01 12:00:00 paid")
Path("../elsewhere").write_text("x")
tempfile.TemporaryFile(dir=".", buffering=0).write(b"x")
open(b"\\xff", "w")
shutil.rmtree("store")
"""
TRANSACTIONS = """
import sqlite3
sqlite3.connect("app.db", isolation_level=None).executescript('''
    %s; INSERT INTO t VALUES (1); SELECT * FROM t;
    BEGIN; INSERT INTO t VALUES (2); ROLLBACK;
    BEGIN; INSERT INTO t VALUES (zeroblob(9000)); INSERT INTO t VALUES (3); COMMIT
''')
"""


def trace(program, data, inspect=lambda: None, machine="namespaces"):
    """Hold a program on both sides of each call. Return the calls, each with what was inspected."""
    calls = []

    def on_call(call):
        calls.append((call, inspect()))
        asyncio.get_running_loop().call_soon(watch.act, call.number, call.side, Action())

    watch = CallWatch(on_call, pytest.fail)
    watch.links = frozenset({"files"})
    watch.set_triggers([Trigger(id=1, links=watch.links)])

    async def run(address):
        files = {"address": address, "roots": {str(data.resolve()): ""}, "ignored": []}
        code = f"""
prefix = sandbox.tracing_prefix("web", {files}, is_keeper=False)
subprocess.run([*prefix, sys.executable, "-Sc", {program!r}], cwd="data", check=True)
"""
        writable = [str(data.parent)]
        async with await FileLink("files", watch, FileNames()).listen(address):
            return await asyncio.to_thread(
                machines.run, code, data.parent, machine, writable=writable
            )

    with tempfile.TemporaryDirectory() as short:
        assert asyncio.run(run(f"{short}/link")) == (None, [])
    return calls


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@pytest.mark.parametrize("machine", machines.MACHINES)
def test_each_change_is_a_call_or_a_notice(data, machine):
    calls = [
        call for call, _ in trace(CHANGES, data, machine=machine) if call.side == "request"
    ]

    assert [call.signature for call in calls if call.protocol == "file"] == [
        "mkdir store",
        "create store/?",
        "write store/?",
        "sync store/?",
        "rename store/? to state",
        "chmod state",
        "link store/backup",
        "truncate state",
        "write state",
        "write orders.log",
        "create ?",
        "delete store/backup",
        "delete store",
    ]
    notices = {
        call.signature.split("/")[-1]: call.protocol for call in calls if not call.has_reply
    }
    assert notices == {
        "state": "mapped-file",
        "server.log": "log-file",
        "server.log.?": "log-file",
        "elsewhere": "outside-file",
    }


@pytest.mark.parametrize("locking", ["normal", "exclusive"])
@pytest.mark.parametrize("mode", ["delete", "truncate", "persist", "wal"])
def test_sqlite_recovers_a_transaction_exactly_from_its_commit_on(mode, locking, data):
    with contextlib.closing(sqlite3.connect(data / "app.db")) as db:
        db.executescript(f"PRAGMA journal_mode={mode}; CREATE TABLE t (n)")

    def recovered_rows():
        with tempfile.TemporaryDirectory(dir=data.parent) as copy:
            shutil.copytree(data, copy, dirs_exist_ok=True)
            with contextlib.closing(sqlite3.connect(f"{copy}/app.db")) as db:
                return db.execute("SELECT count(*) FROM t").fetchone()[0]

    settings = f"PRAGMA locking_mode={locking}; PRAGMA journal_mode={mode}"
    calls = trace(TRANSACTIONS % settings, data, recovered_rows)

    assert [(call.signature, call.side, rows) for call, rows in calls if call.may_write] == [
        ("commit app.db", "request", 0),
        ("commit app.db", "reply", 1),
        ("commit app.db", "request", 1),
        ("commit app.db", "reply", 3),
    ]
