"""Runs the scenes in ``scenes/`` on the simulator, to test PD as its clients see it.

Requests go to the leader. In addition to the requests of ``tests.cluster.scenes``, the scenes can
use these commands:

    bootstrap                      create region 1 and stores 1 to 4
    at n2 REQUEST                  send the request to this member
    later REQUEST                  do not wait for the reply, and print it when it arrives
    wait 5                         wait this many seconds
    power                          make all members lose power and restart
    order evict-leader store=2     run a control verb on the leader
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.cluster.scenes import check, parse, play, show

SCENES = sorted((Path(__file__).parent / "scenes").glob("*.txt"))


def run(cluster: Any, line: str) -> list[str]:
    verb, _, arguments_text = line.partition(" ")
    lines = []
    if verb == "bootstrap":
        for request in ("Bootstrap 1 1", "PutStore 2", "PutStore 3", "PutStore 4"):
            assert cluster.call_leader(parse(request)).error is None
    elif verb == "wait":
        cluster.run_ms(1000 * int(arguments_text))
    elif verb == "power":
        cluster.power(*cluster.nodes)
        cluster.start()
    elif verb == "later":
        cluster.open = cluster.send(cluster.leader(), parse(arguments_text))
    elif verb == "order":
        name, *words = arguments_text.split()
        arguments = dict(word.split("=") for word in words)
        values = {key: int(text) if text.isdigit() else text for key, text in arguments.items()}
        try:
            lines.append(f"started={cluster.run_verb(name, **values)}")
        except ValueError as error:
            lines.append(f"rejected: {error}")
    else:
        node, request = (
            arguments_text.split(maxsplit=1) if verb == "at" else (cluster.leader(), line)
        )
        lines.append(show(cluster.call(node, parse(request), 10_000)))
    if cluster.open in cluster.replies:
        lines.append(f"later: {show(cluster.replies[cluster.open])}")
        cluster.open = ""
    return lines


@pytest.mark.parametrize("path", SCENES, ids=lambda path: path.stem)
def test_scene(path: Path, request: pytest.FixtureRequest, new_pd_cluster: Any) -> None:
    def begin() -> Any:
        cluster = new_pd_cluster()
        cluster.open = ""
        cluster.start()
        return cluster

    check(path, request, lambda text: play(text, begin, run))
