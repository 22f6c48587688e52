"""The assertions in real nodes survive kills, and reach the verdict and the hunt's summary."""

import asyncio
import contextlib
import json
import math
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.contracts.node_assertions import NodeAssertions
from splitbrain.contracts.testbed import Program
from splitbrain.env.assertions import OUTPUT_VARIABLE
from splitbrain.substrates.real.assertion_files import AssertionFile
from splitbrain.substrates.real.assertion_format import AssertionReader
from splitbrain.substrates.tools.pieces import Piece
from splitbrain.substrates.tools.spool import Spool, _waiting_pids
from tests.commands.conftest import tool, wait_for  # noqa: F401

pytestmark = pytest.mark.processes

OWN_SERVICE = Path(__file__).parents[2] / "examples" / "own_service"
GO_HEADER = '{"antithesis_sdk": {"language": {"name": "Go"}}}'


def line(message, kind="always", **fields):
    defaults = {"hit": True, "must_hit": True, "condition": False}
    assertion = {"message": message, "assert_type": kind, **defaults, **fields}
    return json.dumps({"antithesis_assert": assertion}) + "\n"


def failing_command(counter, redirection=">", then=":"):
    """Return a command that fails an assertion, whose name is the number of its start."""
    script = f"""
        echo >>{counter}; n=$(wc -l <{counter})
        printf '{line("%s")}' $n {redirection}${OUTPUT_VARIABLE}
        {then}; echo written $n; exec sleep 600
    """
    return "sh", "-c", script


def with_node(case, steps):
    """Return the assertions of a node after ``await steps(node)``, as the end of a run reads them."""

    async def main():
        testbed = await case.substrate.open(replace(case.run_info(), reads_assertions=True))
        try:
            node = testbed.node(case.nodes[0])
            await steps(node)
            await node.collect_assertions()
            node.begin_shutdown()
            await node.finish_assertions()
            return node.assertions()
        finally:
            await testbed.close()

    return case.substrate.run(main)


async def start(node, argv, logged):
    await node.start(Program(name="sh", argv=argv))
    while logged not in await node.log_tail():  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    await node.collect_assertions()


def assertions_after_kills(case, starts=(1, 2, 3), **arguments):
    async def steps(node):
        argv = failing_command(f"{node.data_dir}/starts", **arguments)
        for number in starts:
            await start(node, argv, f"written {number}")
            await node.kill()

    return with_node(case, steps)


on_each_substrate = pytest.mark.parametrize(
    "case",
    [
        "local",
        "netns",
        pytest.param("docker", marks=pytest.mark.docker),
        pytest.param("ssh", marks=pytest.mark.ssh),
    ],
    indirect=True,
)


@on_each_substrate
def test_a_process_that_empties_the_file_loses_no_failure(case):
    found = assertions_after_kills(case, then=f": >${OUTPUT_VARIABLE}")
    assert names(found) == ["1", "2", "3"]
    assert (found.damage, found.skipped) == ("", [])


@on_each_substrate
def test_buffered_lines_count_after_the_final_stop_and_a_kill_is_reported(case):
    script = f"""
        flush() {{ sleep 0.1; echo '{line("buffered")}' >&3; exit; }}
        exec 3>${OUTPUT_VARIABLE}; trap flush TERM
        echo >>$0; echo opened $(wc -l <$0); while :; do sleep 0.05; done
    """

    async def steps(node):
        argv = "sh", "-c", script, f"{node.data_dir}/starts"
        await start(node, argv, "opened 1")
        await node.kill()
        await start(node, argv, "opened 2")

    found = with_node(case, steps)
    assert names(found) == ["buffered"]
    assert found.skipped == [
        f"any assertions that {case.nodes[0]} had buffered but not flushed when it was killed"
    ]


@pytest.mark.parametrize("case", ["local"], indirect=True)
@pytest.mark.parametrize(
    ("first", "on_term", "failures", "skipped"),
    [
        (":", "fail", ["late"], ""),
        (":", "exit", [], "when it stopped"),  # the wrapper has died of the signal
        ("echo {} >&3", "fail", [], "during the final shutdown"),
        (f"echo '{GO_HEADER}' >&3", "fail", [], ""),
    ],
    ids=["buffered", "not-flushed", "flushing", "known-sdk"],
)
def test_the_final_stop_of_a_server_below_a_wrapper(case, first, on_term, failures, skipped):
    script = f"""
        fail() {{ sleep 0.1; echo '{line("late")}' >&3; exit; }}
        (exec 3>${OUTPUT_VARIABLE}; trap {on_term} TERM; {first}
         echo opened; while :; do sleep 0.05; done); :
    """
    found = with_node(case, lambda node: start(node, ("sh", "-c", script), "opened"))
    assert names(found) == failures
    assert [skipped in text for text in found.skipped] == [True] * bool(skipped)


STDIO_WRITER = r"""
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

/* Uses the file like the SDK for C++. A second argument makes it fork after the first.
   A third has the options of waitid for a child that then calls _exit. */
int main(int count, char **texts) {
    const char *path = getenv("ANTITHESIS_SDK_LOCAL_OUTPUT");
    if (path) {
        FILE *file = fopen(path, "w");
        fchmod(fileno(file), 0644);
        fputs(texts[1], file);
        if (count > 2) {
            if (fork() == 0) {
                fputs(texts[2], file);
                if (count > 3) _exit(0);
            } else if (count > 3) {
                siginfo_t child;
                waitid(P_ALL, 0, &child, atoi(texts[3]));
            } else {
                pause();
            }
        }
    }
    write(1, "written\n", 8);
    pause();
}
"""


@pytest.fixture(scope="module")
def stdio_writer(tmp_path_factory):
    """A static and stripped program that never flushes, and dies of SIGTERM."""
    if not shutil.which("cc"):
        pytest.skip("needs a C compiler; install gcc")
    program = tmp_path_factory.mktemp("stdio") / "writer"
    command = ["cc", "-static", "-s", "-xc", "-", "-o", program]
    subprocess.run(command, input=STDIO_WRITER, text=True, check=True)
    return program


async def install(node, program):
    path = f"{node.data_dir}/writer"
    await node.start(Program(name="sleep", argv=("sleep", "600")))
    await node.put(path, program.read_bytes())
    await node.exec(["chmod", "755", path])
    await node.kill()
    return path


@on_each_substrate
def test_a_failure_is_read_from_the_buffer_of_a_process_that_never_flushes(case, stdio_writer):
    # The first 4 KiB reach the file, and end inside the failure.
    text = line("held", condition=True, details="x" * 3900) + line("split") + line("whole")

    async def steps(node):
        await start(node, (await install(node, stdio_writer), text), "written")

    found = with_node(case, steps)
    assert set(names(found)) == {"split", "whole"}
    assert (found.damage, found.skipped) == ("", [])


@pytest.mark.parametrize("case", ["local"], indirect=True)
@pytest.mark.parametrize(
    ("texts", "skipped"),
    [
        (["first"], "just before it was killed"),
        (["first", "forked"], "buffered but not flushed"),
    ],
)
def test_buffers_are_read_before_a_kill(case, stdio_writer, texts, skipped):
    async def steps(node):
        await start(node, (str(stdio_writer), *map(line, texts)), "written")
        await node.kill()

    found = with_node(case, steps)
    assert set(names(found)) == set(texts)
    assert [skipped in text for text in found.skipped] == [True]


@pytest.mark.parametrize("case", ["local"], indirect=True)
@pytest.mark.parametrize("child", ["reaped", "zombie", "only before exec"])
def test_a_child_that_has_ended_may_have_lost_its_buffer(case, stdio_writer, child):
    arguments = [line("first")]
    if has_forked := child != "only before exec":
        arguments += [line("lost"), str(os.WEXITED | (os.WNOWAIT if child == "zombie" else 0))]
    argv = ("sh", "-c", '(:); exec "$@"', "sh", str(stdio_writer), *arguments)
    found = with_node(case, lambda node: start(node, argv, "written"))
    assert ["before _exit" in text for text in found.skipped] == [True] * has_forked


@pytest.mark.parametrize("case", ["local"], indirect=True)
def test_only_a_program_with_an_sdk_is_reported_for_a_missing_variable(case, stdio_writer):
    script = f"env -i sleep 600 & env -i {stdio_writer}; :"
    found = with_node(case, lambda node: start(node, ("sh", "-c", script), "written"))
    assert [text.partition(",")[0] for text in found.skipped] == [
        f"any assertions of writer on {case.nodes[0]}"
    ]


@pytest.mark.parametrize("is_buffered", [False, True])
def test_failures_count_again_in_the_next_run_on_a_shared_cluster(is_buffered):
    def piece(data, buffer):
        if is_buffered:
            return Piece(1, data.encode(), is_open=True, has_new_mode=True, buffers=[buffer])
        return Piece(1, buffer.encode(), is_open=True)

    held, file = line("held", condition=True), AssertionFile("n1")
    file.add([Piece(1, b"" if is_buffered else f"{GO_HEADER}\n".encode(), is_open=True)])
    file.add([piece(held[:50], held[50:] if is_buffered else held)])
    file.begin_shutdown()
    file.add([piece(held[50:], line("between"))])
    file.finish()
    assert (file.needs_stop, file.take().violations) == (False, [])
    file.begin_run()
    file.add([piece(line("between"), line("next"))])
    found = file.take()
    assert (set(names(found)), found.damage) == ({"between", "next"}, "")


def test_a_spool_reports_what_it_cannot_keep_apart(tmp_path):
    path = tmp_path / "file"
    with contextlib.closing(Spool(str(path))) as spool:
        with path.open("wb", buffering=0) as file:
            file.write(b"one")
            assert spool.take()[-1] == Piece(1, b"one", is_open=True)
            file.truncate(0)
            file.write(b"two")
        assert spool.take() == [Piece(1, b"\0\0\0two", was_overwritten=True)]

        path.unlink()
        path.write_bytes(b"replaced")
        assert [piece.is_shared for piece in spool.take() if piece.data == b"replaced"] == [
            True
        ]

        with spool._lock:  # both processes arrive before the spool can react
            shells = [subprocess.Popen(["sh", "-c", f"echo >{path}"]) for _ in range(2)]
            wait_for(lambda: len(_waiting_pids(path.stat().st_ino)) == 2, "both processes")
        assert [shell.wait() for shell in shells] == [0, 0]
        assert spool.take()[-1].is_shared


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root, to run a process as another user")
def test_a_process_of_another_user_may_change_the_mode_of_its_file(tmp_path):
    tmp_path.chmod(0o755)
    script = "exec 3>file; chmod 644 /proc/self/fd/3"
    with contextlib.closing(Spool(str(tmp_path / "file"))) as spool:
        subprocess.run(["sh", "-c", script], cwd=tmp_path, user=12345, check=True)
        assert spool.take()[-1] == Piece(1, has_new_mode=True)


@contextlib.contextmanager
def existing_container(case, argv):
    from splitbrain.substrates.docker.image import connect, image_tag

    with contextlib.closing(connect()) as client:
        network = client.networks.create(f"assertions-{os.getpid()}")
        container = client.containers.run(
            image_tag(),
            list(argv),
            environment={OUTPUT_VARIABLE: "assertions.jsonl"},
            working_dir="/tmp",
            detach=True,
            network=network.name,
        )
        try:
            wait_for(container.logs, "the container's first output")
            case.nodes = (container.name,)
            case.options = {"containers": container.name, "port": 1}
            yield container
        finally:
            container.remove(force=True, v=True)
            network.remove()


@pytest.mark.docker
@pytest.mark.parametrize("redirection", [">", ">>"])
def test_only_the_new_failures_of_an_existing_container_count(docker_case, redirection):
    with existing_container(docker_case, failing_command("starts", redirection)) as container:
        container.kill()
        container.wait()
        found = assertions_after_kills(docker_case, starts=(2, 3))
    assert set(names(found)) == {"2", "3"}  # a rewritten file can be read twice
    assert found.skipped == [
        f"a failure on {container.name} before this run: always('1') was false"
    ]
    assert not found.damage


@pytest.mark.docker
def test_emptying_the_file_of_an_existing_container_is_noticed_even_if_it_looks_empty(
    docker_case,
):
    script = f"while :; do : >${OUTPUT_VARIABLE}; echo emptied; sleep 0.1; done"

    async def main():
        run = replace(docker_case.run_info(), reads_assertions=True)
        testbed = await docker_case.substrate.open(run)
        try:
            node = testbed.node(docker_case.nodes[0])
            async with asyncio.timeout(30):
                while not (damage := node.assertions().damage):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
            return damage
        finally:
            await testbed.close()

    with existing_container(docker_case, ("sh", "-c", script)):
        assert "was emptied" in docker_case.substrate.run(main)


def read(*parts):
    reader, found = AssertionReader("n1"), NodeAssertions()
    for part in parts:
        reader.read(part, found)
    reader.finish(found)
    return found


def names(found):
    return [violation.invariant for violation in found.violations]


def test_each_kind_of_assertion_is_read_from_a_file_that_grows_by_single_bytes():
    lines = [
        '{"antithesis_sdk": {}}\n',
        '{"antithesis_guidance": {"left": nan}}\n',
        line("declared", hit=False),
        line("held", condition=True),
        "\0\0" + line("optional", must_hit=False, details={"ratio": math.nan}),
        line("never", "sometimes"),
        line("once", "sometimes", condition=True),
        line("reached", "reachability", condition=True),
        line("avoided", "reachability", must_hit=False, hit=False),
        line("forbidden", "reachability", must_hit=False).strip(),
    ]
    found = read(*(character.encode() for character in "".join(lines)))
    assert names(found) == ["optional", "forbidden"]
    assert found.met == {"held", "once", "reached"}
    assert found.declared.keys() - found.met == {"declared", "never"}
    assert (found.damage, found.skipped) == ("", [])


@pytest.mark.parametrize("value", [None, 0, 0.0, "", [], {}, 1, math.nan, "x", [0], {"a": 0}])
def test_a_condition_counts_by_its_truth_value(value):
    header = GO_HEADER.replace("Go", "Python") + "\n"
    found = read(
        (header + line("a", condition=value) + line("s", "sometimes", condition=value)).encode()
    )
    assert (names(found), "s" in found.met) == (([], True) if value else (["a"], False))
    assert not found.damage


def test_a_quoted_boolean_is_rejected():
    assert "a string as its condition" in read(line("a", condition="false").encode()).damage


def test_every_message_gives_a_short_and_printable_name_of_its_own():
    messages = [
        "",
        " ",
        None,
        7,
        ["a"],
        "a\nb\0\x1b[2J",
        "\ud800",
        "x" * 9999,
        "x" * 9999 + "y",
    ]
    found = read("".join(map(line, messages)).encode())
    assert len(set(names(found))) == len(messages)
    for name, text, _ in found.violations:
        assert name.strip()
        assert (name + text).isprintable()
        assert len(name + text) < 1500


KEY_ORDERS = {
    "C++, Rust": "assert_type condition details display_type hit id location message must_hit",
    "Go": "location details assert_type display_type message id hit must_hit condition",
    "Java": "assert_type display_type condition message location hit must_hit id details",
    "Python": "condition must_hit hit id message display_type assert_type location details",
}


def record(order, details, *, condition, hit=True):
    values = json.loads(line("m", condition=condition, hit=hit))["antithesis_assert"]
    values |= {"id": "m", "display_type": "Always", "location": {"file": "f"}, "details": "@"}
    fields = {key: values[key] for key in KEY_ORDERS[order].split()}
    text = json.dumps({"antithesis_assert": fields}, separators=(",", ":"))
    return text.encode().replace(b'"@"', details) + b"\n"


@pytest.mark.parametrize("order", KEY_ORDERS)
def test_damaged_details_neither_hide_a_failure_nor_cause_one(order):
    failure = line("quoted").encode()
    for details in (
        b'{"a":nan,"b":-inf}',
        b'{"a":"\xff\0\r\x1b\\x"}',
        b'{"a":"say "hi"}',
        b'{"a":"one\n\ntwo\nthree"}',
        b'{"a":%b}' % (b"9" * 100_000),
        b"[" * 20_000 + b"]" * 20_000,
        b'{"a":nan,"b":%b}' % failure.strip(),
        b'{"a":"text\n%bmore"}' % failure,
        b'{"a":"x"},"condition":false,"hit":true,"message":"quoted","b":{"c":"y"}',
        b'{"a":"x"},"condition":true,"hit":false,"must_hit":true,"b":{"c":"y"}',
    ):
        for condition in (False, True):
            found = read(record(order, details, condition=condition), line("next").encode())
            assert names(found) == (["next"] if condition else ["m", "next"]), details[:80]
            assert (found.damage, found.skipped) == ("", []), details[:80]


@pytest.mark.parametrize("order", KEY_ORDERS)
def test_a_record_that_is_cut_off_is_a_failure_only_if_it_shows_one(order):
    failed = record(order, b'{"a":1}', condition=False)
    held = record(order, b'{"condition":false}', condition=True)
    declared = record(order, b"{}", condition=False, hit=False)
    for harmless in (held, declared):
        for size in range(1, len(harmless)):
            assert not read(harmless[:size]).violations
            assert names(read(harmless[:size], line("next").encode())) == ["next"]
    proof = {"C++, Rust": b'"details":{"', "Go": b":false", "Java": b'"hit":true'}
    proof = proof.get(order, b'"Always"')
    for size in range(1, len(failed)):
        found = read(failed[:size])
        assert len(found.violations) == (proof in failed[:size]), failed[:size]
        assert found.violations or "had not finished writing" in found.skipped[0]


BUFFERING_CODE = f"""
import os, signal
file = open(os.environ["{OUTPUT_VARIABLE}"], "w")
file.write({line("buffered")!r})
signal.signal(signal.SIGTERM, lambda *_: (file.flush(), os._exit(0)))
"""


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
            BUFFERING_CODE,
            {},
            1,
            "was flushed when the node stopped",
        ),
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
            "unchecked +the assertions of kv",
        ),
    ],
    ids=["sdk", "splitbrain", "buffered", "malformed", "own-value"],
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
    assert "no run has met the assertion sometimes('split vote') at" in done.stderr
    assert "split vote" in (tool.directory / "store/hunt/index.html").read_text()


FAILING_START = "import splitbrain, time; splitbrain.always(False, 'recovers')\n"


def test_an_error_quotes_the_failed_assertions_and_its_history_is_invalid(tool):  # noqa: F811
    done = tool.call(
        "run", *service_with(tool.directory, f"{FAILING_START}raise SystemExit(1)")
    )
    assert done.returncode == 4, done.stdout + done.stderr
    assert "failed assertion: always('recovers') was false" in done.stderr
    assert tool.call("check", "store/latest", "--load=plugin.py").returncode == 1


@pytest.mark.deep
def test_a_hunt_finds_an_assertion_that_fails_during_startup(tool):  # noqa: F811
    service = service_with(tool.directory, f"{FAILING_START}raise SystemExit(1)")
    done = tool.call("hunt", *service, "--minutes=0.1", "--jobs=1", "--nemesis=none")
    assert done.returncode == 1, done.stdout + done.stderr
    assert "always('recovers') was false" in done.stdout


def test_a_failed_assertion_survives_an_interrupt_during_startup(tool):  # noqa: F811
    marker = tool.directory / "failed"
    code = f"{FAILING_START}open({str(marker)!r}, 'w'); time.sleep(600)"
    process = tool.start("run", *service_with(tool.directory, code))
    wait_for(marker.exists, "the failure")
    process.send_signal(signal.SIGINT)
    output = "".join(process.communicate())
    assert process.returncode == 1, output
    assert "always('recovers') was false" in output
