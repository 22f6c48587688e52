"""A plugin that uses every extension point through the public API. It models an auction."""

import asyncio

import splitbrain as sb
from splitbrain import generators as gen


class AuctionOptions(sb.Options, owner="auction"):
    highest_bid: int = sb.option(1000, "Upper bound of the bids.", between=(1, 10**9))
    last_bid_wins: bool = sb.option(False, "Seed a bug: a lower bid replaces a higher one.")


class AuctionHouse(sb.Deployment):
    """Stores the highest bid in memory, and acts as its own session."""

    async def launch(self, start):
        self.options = AuctionOptions.of(self.spec)
        self.highest = 0
        self.closed = False

    async def open_session(self, node, vocabulary):
        return self

    async def call(self, bid):
        await asyncio.sleep(0.01)
        if self.closed:
            raise sb.Definite("closed")
        if bid is not None:
            self.highest = bid if self.options.last_bid_wins else max(bid, self.highest)
        return self.highest


class Auction(sb.SystemUnderTest):
    vocabularies = frozenset({"bids"})
    Deployment = AuctionHouse


class Bidder:
    def __init__(self, open_session, session=None):
        self.open_session, self.session = open_session, session

    async def open(self, node):
        return Bidder(self.open_session, await self.open_session(node))

    async def invoke(self, op):
        highest = await self.session.call(op.value)
        value = highest if op.f == "read" else op.value
        return sb.Op(process=op.process, type="ok", f=op.f, value=value)

    async def setup(self):
        pass

    teardown = close = setup


class HighestBid(sb.SequentialObject):
    """A model with bid and read operations, whose state is the highest bid so far."""

    name, functions, observing, initial = "highest-bid", ("bid", "read"), ("read",), 0

    def apply(self, state, f, value):
        return (state, state) if f == "read" else (max(state, value), sb.ANY)


class NoRetreat:
    """Checks that no process reads a lower bid than it read before."""

    def check(self, history, options, budget):
        latest = {}
        for op in history:
            if op.type == "ok" and op.f == "read":
                if op.value < latest.get(op.process, 0):
                    anomaly = sb.Anomaly(
                        kind="retreat", explanation="a bid fell", ops=(op.index,)
                    )
                    return sb.Result(
                        verdict="invalid", summary="a bid fell", anomalies=(anomaly,)
                    )
                latest[op.process] = op.value
        return sb.Result(verdict="valid", summary="no bid fell")


def bidding(spec):
    """Random bids and reads."""
    most = AuctionOptions.of(spec).highest_bid
    return sb.Workload(
        name="bidding",
        vocabulary="bids",
        generator=gen.mix(
            lambda test, ctx: {"f": "bid", "value": ctx.random.randint(1, most)},
            gen.repeat({"f": "read"}),
        ),
        client=Bidder,
        checkers={"order": sb.LinearizableChecker(HighestBid()), "no-retreat": NoRetreat()},
        functions=("bid", "read"),
    )


class Recess(sb.FaultInjector):
    name = "recess"
    description = "Makes the auction reject all requests."

    def draw(self, stream):
        return sb.Injection(self.name, ("n1",))

    async def start(self, injection):
        auction = await self.run.running.bids("n1")

        async def reopen():
            auction.closed = False

        self.record(injection, nodes=injection.targets, undo=reopen)
        auction.closed = True
        try:
            observed = f"a read returned {await auction.call(None)}"
        except sb.Definite as error:
            observed = error.code
        return [sb.Proof(target="n1", effective=observed == "closed", observed=observed)]


SYSTEMS = {"auction": Auction}
WORKLOADS = {"bidding": bidding}
MODELS = {"highest-bid": HighestBid}
NEMESES = {"recess": Recess}
OPTIONS = AuctionOptions.declarations()
