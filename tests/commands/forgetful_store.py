"""A plugin with a store whose bugs depend on the seed. The tests edit the constants."""

import asyncio

import splitbrain as sb

RETURNS_GARBAGE = "seed % 2 == 1"
LOSES_WRITES = "False"


class Store:
    def __init__(self, seed):
        self.data, self.writes, self.names = {}, 0, {"seed": seed}

    async def get(self, key):
        await asyncio.sleep(0.01)
        if eval(RETURNS_GARBAGE, self.names) and self.writes % 5 == 4:
            raise sb.Undecodable(b"garbage")
        return self.data.get(key)

    async def put(self, key, value):
        await asyncio.sleep(0.01)
        self.writes += 1
        if self.writes % 3 or not eval(LOSES_WRITES, self.names):
            self.data[key] = value

    async def delete(self, key):
        self.data.pop(key, None)

    async def cas(self, key, old, new):
        if self.data.get(key) != old:
            raise sb.Definite("cas-mismatch", observed=self.data.get(key))
        self.data[key] = new


class Forgetful(sb.SystemUnderTest):
    class Deployment(sb.Deployment):
        async def launch(self, start):
            self.store = Store(self.spec.seed)

        async def open_session(self, node, vocabulary):
            return self.store


SYSTEMS = {"forgetful": Forgetful}
