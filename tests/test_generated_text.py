"""Foreign text remains data in the code, commands and configuration that splitbrain generates.

The tests of HTML, Markdown and JUnit output are in ``tests/results``.
"""

from __future__ import annotations

import ast
import doctest
import runpy
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from pathlib import Path
from types import SimpleNamespace

import paramiko
import pytest
import yaml
from hypothesis import example, given, settings
from hypothesis import strategies as st

import splitbrain as sb
from splitbrain.campaigns.drill import seeds
from splitbrain.campaigns.shrink.pytest_file import python_test
from splitbrain.contracts.binaries import LAUNCH_ID, Binaries
from splitbrain.contracts.spec import ScriptedOperation
from splitbrain.contracts.testbed import Links
from splitbrain.contracts.variation import setting_options
from splitbrain.runner.catalog import builtin, parts_of
from splitbrain.runner.specify import rerun_command
from splitbrain.skeletons.writer import write_system
from splitbrain.substrates.real.binaries import with_binaries
from splitbrain.substrates.ssh.connection import (
    _connect_problem,
    _proxy_problem,
    command_script,
)
from splitbrain.substrates.ssh.install import _unpack_script
from splitbrain.substrates.tools.data_cache import shell_command

SYNTAX = [*"\"'\\\n\r\t #$%&*;=[]{}~é\x7f", '"""', "$(echo x)", "`echo x`", "\n>>> 1", "\\n"]
TEXT = st.lists(st.sampled_from([*SYNTAX, "a"]), max_size=8).map("".join)
ANY_TEXT = st.lists(TEXT | st.text() | st.sampled_from("\0\udc80"), max_size=6).map("".join)
NAME = TEXT.map(lambda text: f"x{text}x")
VALUE = st.recursive(
    st.none() | st.integers() | st.floats() | st.binary() | ANY_TEXT,
    lambda inner: st.lists(inner) | st.tuples(inner) | st.dictionaries(ANY_TEXT, inner),
    max_leaves=3,
)
PRINT = ("printf", r"%s\0")
few = settings(max_examples=25)


def output(*argv: str) -> list[str]:
    with tempfile.TemporaryDirectory() as scratch:
        done = subprocess.run(argv, capture_output=True, cwd=scratch, start_new_session=True)
    return done.stdout.decode().split("\0")[:-1]


def words(command: str) -> list[str]:
    """Return the arguments that a shell makes of a command, without running it."""
    return output("sh", "-c", rf"printf '%s\0' {command}")


def program_in(system: str, directory: str, options=None) -> sb.Program:
    instance = sb.bundled("database", system)()
    ports = {name: f"127.0.0.1:{7001 + n}" for n, name in enumerate(instance.server.ports)}
    node = SimpleNamespace(
        name="n1",
        address="127.0.0.1:7000",
        ports=ports,
        data_dir=directory,
        config_dir=directory,
    )
    spec = sb.TestSpec(workload="set", system=system, nodes=("n1",), options=options or {})
    return instance.program(spec, node, Links.direct({"n1": node}, "n1"))


@pytest.mark.parametrize("substrate", ["sim", "local"])
@given(text=ANY_TEXT, value=VALUE)
@example(text='panic: """";print("executed");"a"""""', value=float("inf"))
@example(text="\n>>> 1", value=None)
def test_a_shrunk_test_contains_only_its_own_statements(substrate, text, value):
    def generated(text, value):
        operation = ScriptedOperation(time_ns=0, worker=0, f=text, key=text, value=[value])
        spec = sb.TestSpec(
            workload=text, substrate=substrate, options={"own": text}, operations=(operation,)
        )
        verdict = f"INVALID: x{text}\n  log {text}"
        return ast.parse(
            python_test(spec, sb.SystemUnderTest(), text, verdict, is_invalid=False).encode()
        )

    def statements(tree):
        return [type(node) for node in ast.walk(tree) if isinstance(node, ast.stmt)]

    tree = generated(text, value)
    assert statements(tree) == statements(generated("plain", 1))
    docstring = ast.get_docstring(tree.body[-1])
    assert "".join(text.replace("|", "").split()) in "".join(docstring.replace("|", "").split())
    assert not doctest.DocTestParser().get_examples(docstring)
    call = next(node for node in ast.walk(tree) if getattr(node, "keywords", None))
    given = {each.arg: eval(ast.unparse(each.value)) for each in call.keywords}
    assert ast.literal_eval(call.args[0]) == given["options"]["own"] == text
    assert repr(given["operations"]) == repr([(0.0, 0, text, text, [value])])


@few
@given(name=NAME, sql=st.booleans())
@example(name="none", sql=True)
@example(name="client", sql=False)
def test_a_new_plugin_loads_or_its_name_is_rejected(name, sql):
    with tempfile.TemporaryDirectory() as directory:
        try:
            written = write_system(name, Path(directory), builtin(), endpoints=False, sql=sql)
        except sb.RequestError:
            assert not any(Path(directory).iterdir())
            return
        ast.parse(written.test.read_bytes())
        module = runpy.run_path(str(written.plugin))
        assert module["SYSTEMS"][written.system] is not module.get("Client")


@few
@given(NAME)
def test_commands_keep_their_arguments(text):
    spec = sb.TestSpec(workload="own", options={"own": text}, load=(text,))
    assert {text, f"own={text}"} <= {
        *words(rerun_command(spec, sb.SystemUnderTest(), Path(text)))
    }
    assert words(shell_command(Path(text)))[-1] == text
    with pytest.raises(sb.RequestError) as error:
        parts_of(spec, builtin())
    assert words(str(error.value).partition("load it with")[2]) == ["--load", text]


@few
@given(NAME)
def test_launch_scripts_keep_paths_and_arguments(text):
    with tempfile.TemporaryDirectory(suffix=text) as directory:
        server = Path(directory, "server")
        server.write_text(f'#!/bin/sh\nprintf "%s\\0" "$1" "${LAUNCH_ID}"')
        server.chmod(0o700)
        program = sb.Program(name="server", argv=("server", text))
        upgraded = with_binaries(program, Binaries(upgrade_directory=directory), text)
        assert output(*upgraded.argv) == [text, text]
        script = command_script((*PRINT, text), directory, text, 60, f"{directory}/scratch")
        assert output("sh", "-c", script) == [text]


@settings(max_examples=5)
@given(NAME)
@example("".join(SYNTAX))
def test_the_installation_on_a_host_keeps_its_path(text):
    with tempfile.TemporaryDirectory(suffix=text) as directory:
        archive, home = f"{directory}/code.tar", f"{directory}/home"
        tarfile.open(archive, "w").close()
        output("sh", "-c", _unpack_script(sys.executable, archive, home))
        code = r"import os; print(os.environ['PYTHONPATH'].split(':')[0], end='\0')"
        assert output(f"{home}/python", "-Sc", code) == [f"{home}/site"]


@given(NAME)
@example("".join(map(chr, range(256))))
def test_a_seeds_file_keeps_names_and_notes(text):
    entry = seeds.FailingSeed(verdict="invalid", since="2026-01-01", note=text)
    assert (
        tomllib.loads(seeds._toml({text: {text: {1: entry}}}))[text][text]["1"]["note"] == text
    )


@few
@given(NAME.filter(lambda text: "\x7f" not in text))  # YAML parsers reject this character
def test_the_configuration_of_etcd_keeps_its_path(text):
    [file] = program_in("etcd", f"/{text}").files.values()
    assert yaml.safe_load(file)["data-dir"].startswith(f"/{text}")


@pytest.mark.parametrize("text", ["1\nother 2", "1\rother=2", "1\\", "1\0"])
def test_a_server_setting_cannot_change_other_lines(text):
    for system in builtin().systems.values():
        for name in setting_options(system.variations):
            spec = sb.TestSpec(workload="set", options={name: text})
            with pytest.raises(sb.RequestError, match="one line"):
                system.variations.settings_for(spec)


@few
@given(NAME)
@example("a=b")
def test_programs_that_share_a_node_keep_their_arguments(text):
    with tempfile.TemporaryDirectory(suffix=text) as directory:
        server, result = Path(directory, "server"), Path(directory, "result")
        server.write_text('#!/bin/sh\nprintf %s "$TEXT" >"$1"')
        server.chmod(0o700)
        argv = (str(server), str(result))
        output(
            *sb.together(
                "all", sb.Program(name=text, argv=argv, environment={"TEXT": text})
            ).argv
        )
        assert result.read_bytes() == text.encode()


@few
@given(NAME)
@example("a b")
def test_ssh_advice_keeps_its_arguments(text):
    login = SimpleNamespace(host=text, port=22, known=text, gate=text)
    advice = _connect_problem(login, paramiko.SSHException("not found in known_hosts"))
    assert words(advice.partition("-p 22 ")[2].replace(" >> ", " ")) == [text, text]
    advice = _proxy_problem(login, "refused").partition("Check that ssh ")[2]
    assert words(advice.partition(" works.")[0]) == [text]
