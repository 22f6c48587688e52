"""A ``SqlSystem`` with three separate servers. All clients connect to n2, as if it were a primary."""

import splitbrain as sb
from splitbrain.skeletons import stand_in


class Shop(sb.SqlSystem):
    name = "shop"
    dialect = sb.Dialect(
        system="SQLite",
        rights="",
        table="PLACE_kv",
        make=("CREATE TABLE KV (k TEXT PRIMARY KEY, v TEXT NOT NULL)",),
        drop="DROP TABLE KV",
        begin=("BEGIN IMMEDIATE",),
        put="INSERT INTO KV VALUES (%s, %s) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
        append="",
    )
    paramstyle = "qmark"

    def __init__(self):
        self.asked = {}
        self.looks = 0

    def program(self, spec, node, links):
        self.asked[node.name] = 0
        argv = (node.python, "-m", "splitbrain.skeletons.stand_in", node.address, node.data_dir)
        return sb.Program(name="shop", argv=argv)

    async def serves(self, address):
        self.asked[address] = self.asked.get(address, 0) + 1
        return self.asked[address] > 2 and await super().serves(address)

    async def primaries(self, spec, testbed):
        self.looks += 1
        self.leader = testbed.client_address("n2")
        return ["n2"] if self.looks > 2 else []

    def connect(self, address, timeout_s):
        assert len([times for times in self.asked.values() if times > 2]) == 3, "not all serve"
        return stand_in.connect(self.leader, timeout=timeout_s)


SYSTEMS = {"shop": Shop}
