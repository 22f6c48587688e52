"""A user's test of each wallet that ``SABOTAGE_DESIGNS`` lists, and of its twin."""

import os
from pathlib import Path
from urllib.request import urlopen

import pytest

import splitbrain as sb

from .designs import HAS_CHECKS

PROGRAMS = {"python": "{python} sabotage/wallet.py", "go": "./wallet"}


def application(design, twin):
    language, flaw, noise = design.split(",")
    services, sink = {}, "-"
    if flaw == "status":
        command = f"{PROGRAMS[language]} in-place none correct {{data}} {{port}} -"
        services["sink"], sink = sb.Service(command=command, faults=False), "{sink}"
    command = f"{PROGRAMS[language]} {flaw} {noise} {twin} {{data}} {{port}} {sink}"
    services["wallet"] = sb.Service(command=command)
    stack = sb.Stack(services, directory=Path(__file__).parents[1])
    mark = pytest.mark.sweep(
        stack, depth="writes", quiet_s=0.3, recovery_s=0.5, controls=HAS_CHECKS
    )
    return pytest.param(design, marks=mark, id=f"{design},{twin}")


@pytest.mark.parametrize(
    "design",
    [
        application(design, twin)
        for design in os.environ["SABOTAGE_DESIGNS"].split()
        for twin in ("buggy", "correct")
    ],
)
def test_a_transfer_is_atomic_and_durable(sweep, design):
    transfer = sweep.act(lambda: urlopen(sweep.url("wallet"), data=b"", timeout=20).close())

    @sweep.eventually
    def charged_once():
        if not HAS_CHECKS:
            return
        entries = urlopen(sweep.url("wallet")).read().decode().split()
        assert entries == ["open", "debit", "credit"] or (
            entries == ["open"] and not transfer.ok
        )
