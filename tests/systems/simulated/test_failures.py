"""Crashes and logged failures of a simulated program."""

import msgspec
import pytest

import splitbrain as sb
from tests.systems.simulated.store import Store

FAILURES = """
import asyncio, os, threading

def in_thread():
    assert False, "the index is damaged"

def in_task():
    async def fail():
        in_thread()

    async def main():
        asyncio.create_task(fail())
        await asyncio.sleep(0.01)

    asyncio.run(main())

def by_exit():
    os._exit(3)
"""


class Failing(Store):
    def __init__(self, function):
        self.function = function

    def program(self, spec, node, links):
        program = super().program(spec, node, links)
        start = f"{FAILURES}threading.Timer(0.5, {self.function}).start()\n".encode()
        files = {"store.py": start + program.files["store.py"]}
        return msgspec.structs.replace(program, files=files)


class Strict(Store):
    def consistency(self, spec):
        return "strict-serializable"


def run(system, options=None, time_limit=1):
    settings = {
        "on": "sim",
        "nodes": 1,
        "rate": 20,
        "concurrency": 2,
        "seed": 1,
        "results_dir": None,
    }
    return sb.run(
        "append", system=system, options=options or {}, time_limit=time_limit, **settings
    )


@pytest.mark.parametrize("function", ["in_thread", "in_task"])
def test_a_failed_assertion_in_the_background_is_reported(function):
    result = run(Failing(function), {"strict-nodes": True})
    assert result.kinds_in_order == ("node-crash",)
    assert "AssertionError: the index is damaged" in str(result)
    assert "in_thread" in str(result)


@pytest.mark.parametrize("options", [{"strict-nodes": False}, {"expected-log": "damaged"}])
def test_a_logged_failure_can_be_tolerated(options):
    assert run(Failing("in_thread"), {"strict-nodes": True, **options}).valid


def test_a_crash_ends_the_run():
    result = run(Failing("by_exit"), time_limit=60)
    assert result.kinds_in_order == ("node-crash",)
    assert result.seconds < 2
    assert not result.interrupted
    assert "pickle" not in str(result.exceptions)


def test_a_system_can_declare_its_level_by_an_alias():
    result = run(Strict())
    assert (result.verdict, result.spec.level) == ("valid", "strong-serializable")
