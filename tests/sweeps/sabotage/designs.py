"""Generates the designs of small applications that retry a write, or keep state in files."""

import itertools
import os
import random
from typing import NamedTuple

from .ledgers import LEDGERS

HAS_CHECKS = not os.environ.get("SABOTAGE_WITHOUT_CHECKS")
"""Without checks, the bank keeps its entries in a file. Both twins send it the same bytes."""
WAYS = ("request", "background", "eighth", "status", "test")
"""Where the write is made. All but ``status`` retry it after a connection error."""
TRAFFIC = ("none", "constant", "counter", "late", "telemetry")
CHECKS = ("direct", "indirect")


class Design(NamedTuple):
    """An application. The seed chooses its details, such as timers and the reuse of connections."""

    protocol: str
    spelling: str
    way: str
    traffic: str
    check: str
    seed: str

    def __str__(self):
        return ",".join(self)

    @classmethod
    def parse(cls, text):
        return cls(*text.split(","))

    def choose(self, detail, values):
        return random.Random(f"{self.seed} {detail}").choice(values)


def pairs(combination):
    return set(itertools.combinations(enumerate(combination), 2))


def covering(seed):
    """Return designs with each possible pair of protocol, way, traffic and check, and each spelling."""
    generator = random.Random(seed)
    combinations = [
        (protocol, way, *rest)
        for protocol, way, *rest in itertools.product(LEDGERS, WAYS, TRAFFIC, CHECKS)
        if way != "status" or LEDGERS[protocol].has_statuses
    ]
    generator.shuffle(combinations)
    pairs_of = {combination: pairs(combination) for combination in combinations}
    missing = set().union(*pairs_of.values())
    spellings = {name: itertools.cycle(ledger.spellings) for name, ledger in LEDGERS.items()}
    designs = []
    while missing:
        # Among equals, avoid the ten calls of ``eighth``, which need the most attempts.
        best = max(
            combinations, key=lambda each: (len(pairs_of[each] & missing), each[1] != "eighth")
        )
        missing -= pairs_of[best]
        protocol, *rest = best
        details = str(generator.randrange(1000))
        designs.append(Design(protocol, next(spellings[protocol]), *rest, details))
    return sorted(designs)


def wallets(language):
    """Return the designs of the applications that a crash or an error can damage."""
    flaws = ["in-place", "deletes-first", "two-files", "two-appends"]
    flaws += ["answers-first", "buffered", "status"]
    if language == "python":
        flaws[:0] = ["sqlite-delete", "sqlite-wal"]
    noises = itertools.cycle(["none", "log", "heartbeat"])
    return [f"{language},{flaw},{next(noises)}" for flaw in flaws]
