"""The assertions in real nodes survive kills, and reach the verdict and the hunt's summary."""

import asyncio
import contextlib
import io
import json
import math
import os
import re
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.contracts.testbed import Program
from splitbrain.env.assertions import OUTPUT_VARIABLE
from splitbrain.substrates.real.assertion_format import AssertionReader
from tests.commands.conftest import tool, wait_for  # noqa: F401

pytestmark = pytest.mark.processes

OWN_SERVICE = Path(__file__).parents[2] / "examples" / "own_service"


def line(message, kind="always", **fields):
    defaults = {"hit": True, "must_hit": True, "condition": False}
    assertion = {"message": message, "assert_type": kind, **defaults, **fields}
    return json.dumps({"antithesis_assert": assertion}) + "\n"


def failing_command(counter, redirection=">"):
    """Return a command that fails an assertion, whose name is the number of its start."""
    script = f"""
        echo >>{counter}; n=$(wc -l <{counter})
        printf '{line("%s")}' $n {redirection}${OUTPUT_VARIABLE}
        echo written $n; exec sleep 600
    """
    return "sh", "-c", script


def assertions_after_kills(case, starts=(1, 2, 3)):
    async def main():
        testbed = await case.substrate.open(replace(case.run_info(), reads_assertions=True))
        try:
            node = testbed.node(case.nodes[0])
            program = Program(name="sh", argv=failing_command(f"{node.data_dir}/starts"))
            for start in starts:
                await node.start(program)
                while f"written {start}" not in await node.log_tail():  # noqa: ASYNC110
                    await asyncio.sleep(0.02)
                await node.kill()
            await node.collect_assertions()
            return node.assertions()
        finally:
            await testbed.close()

    return case.substrate.run(main)


@pytest.mark.parametrize(
    "case",
    [
        "local",
        "netns",
        pytest.param("docker", marks=pytest.mark.docker),
        pytest.param("ssh", marks=pytest.mark.ssh),
    ],
    indirect=True,
)
def test_a_start_that_empties_the_file_loses_no_failure(case):
    found = assertions_after_kills(case)
    assert [violation.invariant for violation in found.violations] == ["1", "2", "3"]
    assert (found.damage, found.skipped) == ("", [])


@pytest.mark.docker
@pytest.mark.parametrize("redirection", [">", ">>"])
def test_only_the_new_failures_of_an_existing_container_count(docker_case, redirection):
    from splitbrain.substrates.docker.image import connect, image_tag

    with contextlib.closing(connect()) as client:
        network = client.networks.create(f"assertions-{os.getpid()}")
        container = client.containers.run(
            image_tag(),
            list(failing_command("starts", redirection)),
            environment={OUTPUT_VARIABLE: "assertions.jsonl"},
            working_dir="/tmp",
            detach=True,
            network=network.name,
        )
        try:
            wait_for(container.logs, "the first failure")
            container.kill()
            container.wait()
            docker_case.nodes = (container.name,)
            docker_case.options = {"containers": container.name, "port": 1}
            found = assertions_after_kills(docker_case, starts=(2, 3))
        finally:
            container.remove(force=True, v=True)
            network.remove()
    assert [violation.invariant for violation in found.violations] == ["2", "3"]
    assert found.skipped == [
        f"a failure on {container.name} before this run: always('1') was false"
    ]
    assert not found.damage


def test_each_kind_of_assertion_is_read_from_a_file_that_grows_by_single_bytes():
    lines = [
        '{"antithesis_sdk": {}}\n',
        line("declared", hit=False),
        line("held", condition=True),
        line("optional", must_hit=False, details={"ratio": math.nan}),
        line("never", "sometimes"),
        line("once", "sometimes", condition=True),
        line("reached", "reachability", condition=True),
        line("avoided", "reachability", must_hit=False, hit=False),
        line("forbidden", "reachability", must_hit=False).strip(),
    ]
    content = "".join(lines).encode()
    reader = AssertionReader("n1")
    for size in range(len(content) + 1):
        reader.read(io.BytesIO(content[:size]), is_last=size == len(content))
    found = reader.take()
    assert [violation.invariant for violation in found.violations] == ["optional", "forbidden"]
    assert found.met == {"held", "once", "reached"}
    assert found.declared.keys() - found.met == {"declared", "never"}
    assert (found.damage, found.skipped) == ("", [])

    reader.read(io.BytesIO(line("new").encode() + content[:-1]), is_last=True)
    found = reader.take()
    assert found.violations[0].invariant == "new"
    assert "emptied" in found.damage
    assert "had not finished writing" in found.skipped[0]


def service_with(directory, code):
    """Return the flags for a copy of the example service that first runs some code."""
    plugin = (OWN_SERVICE / "own_service.py").read_text()
    (directory / "plugin.py").write_text(plugin.replace('"python3"', repr(sys.executable)))
    (directory / "server.py").write_text(f"{code}\n{(OWN_SERVICE / 'server.py').read_text()}")
    return (
        "register",
        "--load=plugin.py",
        "--system=own-service",
        "--on=local",
        "--nodes=1",
        "--time-limit=1",
    )


@pytest.mark.parametrize(
    ("code", "environment", "status", "pattern"),
    [
        (
            "from antithesis.assertions import always; always(False, 'no loss', {'sum': 9})",
            {},
            1,
            r"""always\('no loss'\) was false at \S*server.py:1, with {"sum": 9} \(n1\)""",
        ),
        ("import splitbrain; splitbrain.always(0, 'a')", {}, 1, r"false at \S*server.py:1 "),
        (
            f"import os; os.system('echo oops >${OUTPUT_VARIABLE}')",
            {},
            3,
            "malformed line 'oops'",
        ),
        (
            f"import os; assert os.environ['{OUTPUT_VARIABLE}'] == 'mine'",
            {OUTPUT_VARIABLE: "mine"},
            0,
            "skipped +the assertions of kv",
        ),
    ],
    ids=["sdk", "splitbrain", "malformed", "own-value"],
)
def test_assertions_decide_the_verdict(tool, code, environment, status, pattern):  # noqa: F811
    run = tool.call("run", *service_with(tool.directory, code), **environment)
    for done in (run, tool.call("check", "store/latest", "--load=plugin.py")):
        assert done.returncode == status, done.stdout + done.stderr
        assert re.search(pattern, done.stdout), done.stdout


def test_a_hunt_lists_the_assertions_that_were_never_met(tool):  # noqa: F811
    code = "from antithesis.assertions import sometimes\n"
    code += "sometimes(True, 'started', {}); sometimes(False, 'split vote', {})"
    done = tool.call(
        "hunt",
        *service_with(tool.directory, code),
        "--minutes=0.1",
        "--jobs=1",
        "--nemesis=none",
        "--json",
    )
    output = json.loads(done.stdout)
    assert (list(output["places"]), output["never_reached"]) == (["started"], ["split vote"])
    assert "never met  sometimes('split vote') at" in done.stderr
    assert "split vote" in (tool.directory / "store/hunt/index.html").read_text()
