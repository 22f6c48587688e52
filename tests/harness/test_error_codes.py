"""How the history distinguishes a client's own error codes from unexpected exceptions."""

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.unhandled import UnhandledChecker
from splitbrain.errors import Definite, Undetermined
from splitbrain.harness.generator import repeat
from splitbrain.history.history import History
from splitbrain.results.report.frame import frame_of
from splitbrain.results.report.problems import failures_of
from tests.harness.conftest import ToyClient


class SlowDown(Exception):
    pass


@pytest.mark.parametrize(
    ("error", "is_unexpected"),
    [
        (Undetermined("SlowDown", "wait"), False),
        (Definite("InternalError", "wait"), False),
        (SlowDown("wait"), True),
    ],
)
def test_a_code_with_capital_letters_is_an_error_of_the_system(toy, error, is_unexpected):
    run = toy(substrate="local", concurrency=1, rate_hz=0, time_limit_s=60)
    errors = [error]

    class Throttled(ToyClient):
        async def open(self, node):
            return Throttled(self.open_kv, await self.open_kv(node))

        async def invoke(self, op):
            if errors:
                raise errors.pop()
            return msgspec.structs.replace(op, type="ok")

    generator = repeat({"f": "read"}, times=3)
    run.workload = msgspec.structs.replace(run.workload, client=Throttled, generator=generator)
    run.boot_s = 0.0
    run.run(real=True)
    history = History(run.recorder.ops)
    assert [failure.unforeseen for failure in failures_of(frame_of(history))] == [is_unexpected]
    unhandled = UnhandledChecker().check(history, {}, Budget()).stats["unhandled"]
    assert bool(unhandled) == is_unexpected
