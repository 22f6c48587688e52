"""A splitbrain plugin for a change feed that is a table in a SQLite file."""

import sqlite3
import time

import splitbrain as sb


class Client:
    def __init__(self, address, timeout_s):
        self.db = sqlite3.connect(address, timeout=timeout_s, isolation_level=None)
        self.db.execute("PRAGMA synchronous = OFF")
        self.db.execute("CREATE TABLE IF NOT EXISTS log (revision INTEGER PRIMARY KEY, k, v)")

    def put(self, key, value):
        with sb.outcome(sb.Undetermined):
            self.db.execute("INSERT INTO log (k, v) VALUES (?, ?)", (key, value))

    def delete(self, key):
        self.put(key, None)

    def watch(self, prefix, start):
        position = start.revision
        if position is None:
            [(position,)] = self.db.execute("SELECT coalesce(max(revision), 0) + 1 FROM log")
        while True:
            query = "SELECT revision, k, v FROM log WHERE revision >= ? ORDER BY revision"
            rows = self.db.execute(query, (position,)).fetchall()
            position = rows[-1][0] + 1 if rows else position
            events = [sb.WatchEvent(*row) for row in rows if row[1].startswith(prefix)]
            yield sb.WatchBatch(events, progress=position - 1)
            time.sleep(0.02)


class MyFeed(sb.SystemUnderTest):
    name = "my-feed"
    client = Client
    vocabularies = frozenset({"watch"})

    def consistency(self, spec):
        return "atomic"


SYSTEMS = {"my-feed": MyFeed}
