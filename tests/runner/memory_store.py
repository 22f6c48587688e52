"""A plugin with an in-memory store. With the endpoint "forgetful", its oldest keys disappear."""

import asyncio
from itertools import count

import splitbrain as sb
from splitbrain.checkers.isolation.conditions import Condition

DATA, CALLS, OLDEST = {}, count(), []


class Store:
    def __init__(self, data):
        self.data = data

    async def get(self, key):
        return self.data.get(key)

    async def put(self, key, value=None):
        self.data[key] = value

    insert = delete = put

    async def scan(self, start, end):
        return sorted(it for it in self.data.items() if start <= it[0] < end)


class Session:
    def __init__(self, node, timeout):
        self.node = node

    async def begin(self):
        await asyncio.sleep(0)
        call = next(CALLS)
        if call == 60:
            OLDEST.extend(DATA)
        for key in OLDEST if call == 500 and self.node == "forgetful" else ():
            del DATA[key]

    async def get(self, key):
        await self.begin()
        return DATA.get(key)

    async def put(self, key, value):
        await self.begin()
        DATA[key] = value

    async def cas(self, key, old, new):
        if await self.get(key) != old:
            raise sb.Definite("cas-mismatch")
        DATA[key] = new

    async def transact(self, body, options, footprint):
        await self.begin()
        return await body(Store(DATA))  # the workloads abort only before their first write

    async def transact_rows(self, steps):
        await self.begin()
        groups, results = {key[0]: dict(DATA.get(key[0], {})) for _, key, _ in steps}, []
        for f, key, value in steps:
            rows = groups[key[0]]
            if f == "select":
                value = [[*it] for it in rows.items() if Condition.parse(key).matches(it[1])]
            else:
                old, new = {"insert": (None, value), "update": value, "delete": (value, None)}[
                    f
                ]
                if rows.get(key[1]) != old:
                    raise sb.Definite("row-changed")
                rows[key[1]] = new
            results.append([f, key, value])
        DATA.update(groups)
        return results


class Memory(sb.SystemUnderTest):
    client = Session
    vocabularies = frozenset({"kv", "txn", "predicate"})

    class Deployment(sb.Deployment):
        def create_namespace(self):
            pass

        def open_client(self, address, vocabulary):
            return Session(address, self.timeout_s)

        def drop_namespace(self):
            DATA.clear()


SYSTEMS = {"memory": Memory}
