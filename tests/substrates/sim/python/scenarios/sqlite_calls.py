"""SQLite's locks, threads, errors and clock."""

# ruff: noqa: TID251

import gc
import signal
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from observe import BRIEF_S, attempt, keep, main, scenario


def connect(name, **options):
    options = {"isolation_level": None, "check_same_thread": False, "timeout": 60, **options}
    database = keep(sqlite3.connect(name, **options))
    database.execute("create table if not exists t (x unique)")
    return database


def rows(database, query="select x from t order by x"):
    return [row[0] for row in database.execute(query)]


def in_threads(function, count):
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(function, range(count)))


@scenario
def busy_waits():
    for mode in ("delete", "wal"):
        holder, patient, hasty = connect(mode), connect(mode), connect(mode, timeout=BRIEF_S)
        yield rows(holder, f"pragma journal_mode={mode}")
        holder.executescript("begin exclusive; insert into t values (1)")
        began = time.monotonic()
        yield attempt(rows, hasty, "insert into t values (2)"), attempt(rows, hasty)
        yield time.monotonic() - began >= BRIEF_S
        (timer := threading.Timer(BRIEF_S, holder.commit)).start()
        yield rows(patient, "insert into t values (3)"), rows(patient)
        timer.join()


@scenario
def shared_connection():
    database = connect("shared")
    in_threads(lambda it: database.executescript(f"insert into t values ({it})"), 6)
    yield rows(database), rows(database, "pragma integrity_check")


@scenario
def shared_cache():
    databases = [connect("file:cache?cache=shared", uri=True) for _ in range(4)]
    in_threads(lambda it: rows(databases[it], f"insert into t values ({it})"), 4)
    yield rows(databases[0])


@scenario
def wrong_thread():
    database = connect(":memory:", check_same_thread=True)
    cursor = database.execute("select 1")
    for call in (database.cursor, database.commit, database.close, cursor.__next__):
        yield in_threads(lambda _, call=call: attempt(call), 1)
    yield next(cursor)


@scenario
def cleanup_keeps_the_pending_exception():
    def unfinished():
        return sqlite3.connect("errors").execute("insert into t values (2) returning x")

    database = connect("errors")
    yield attempt(database.executemany, "insert into t values (?)", [[1], [1]])
    yield attempt(lambda: (unfinished(), 1 / 0))
    gc.collect()
    yield rows(database), attempt(sqlite3.connect, "missing/db")


@scenario
def signal_handler_runs_after_the_statement():
    holder, waiter = connect("signal"), connect("signal")
    signal.signal(signal.SIGUSR1, lambda *_: 1 / 0)
    holder.execute("begin exclusive")
    timer = threading.Timer(
        BRIEF_S, lambda: (signal.raise_signal(signal.SIGUSR1), holder.commit())
    )
    yield attempt(lambda: (timer.start(), rows(waiter), time.sleep(1)))
    timer.join()


@scenario
def maintenance():
    database, copy = connect("main"), connect("copy")
    database.executescript(
        """
        pragma cache_size=2; pragma temp.cache_size=2; pragma mmap_size=1000000;
        create temp table large as select zeroblob(100000) as x;
        attach 'copy' as other;
        begin; insert into t select x from large; insert into other.t values (1); commit;
        update t set x = length(x); vacuum;
        """
    )
    yield rows(copy), database.backup(copy, pages=1), rows(copy)


@scenario
def clock():
    before = int(time.time())
    (now,) = rows(connect(":memory:"), "select strftime('%s', 'now') + 0")
    yield before <= now <= time.time()


main()
