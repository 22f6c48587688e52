"""Sweeps of a command's own changes to files."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes

IN_PLACE = 'sorted=$(sort "$1") && echo "$sorted" > "$1"'
RENAMING = 'sort "$1" > "$1.new" && mv "$1.new" "$1"'
LOCKING = f'mkdir "$1.lock" && {RENAMING} && rmdir "$1.lock"'


def sweep(tool, script, *flags, data="{data}"):
    (tool.directory / "list.txt").write_text("pears\napples\n")
    (tool.directory / "tidy.sh").write_text(script)
    return tool.call(
        *("sweep", "--prepare", f"cp list.txt {data}", "--act", f"sh tidy.sh {data}/list.txt"),
        *("--depth", "writes", *flags),
    )


def test_a_file_that_is_rewritten_in_place_is_lost_and_the_attempt_can_be_repeated(tool):
    done = sweep(tool, IN_PLACE, "--check", "grep pears {data}/list.txt")
    assert done.returncode == 1, done
    assert re.search(r"fault +client -> files +write list.txt +client was killed", done.stdout)
    _, *command = shlex.split(re.search("to repeat this attempt: (.*)", done.stdout)[1])
    assert tool.call(*command).returncode == 1


@pytest.mark.parametrize(
    ("flags", "code"), [((), 3), (("--exclude", "client->files *orders.db"), 0)]
)
def test_a_database_outside_the_data_directory_makes_the_verdict_unknown(tool, flags, code):
    program = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).execute('create table t (a)')"
    script = f'echo 1 > "$1"; {sys.executable} -Sc "{program}" "$(mktemp -d)/orders.db"'
    done = sweep(tool, script, "--check", "true", "--nemesis", "kill", "--no-controls", *flags)
    assert done.returncode == code, done
    assert ("orders.db outside {data}" in done.stdout) == (code == 3)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("script", "check", "code", "evidence"),
    [
        (RENAMING, "sort -c {data}/list.txt", 0, "the files between a kill and the next run"),
        (LOCKING, "sort -c {data}/list.txt", 1, "when it was run again: mkdir: cannot create"),
        (
            LOCKING,
            "grep pears {data}/list.txt",
            0,
            "warning +the action failed when it was run",
        ),
        (
            f"setsid -w sh -c '{IN_PLACE}' sh $1",
            "grep pears {data}/list.txt",
            1,
            "write list.txt",
        ),
        (
            f"timeout 9 flock -n $1.lock sh -c '{RENAMING}' sh $1",
            "sort -c {data}/list.txt",
            0,
            "kills",
        ),
        (f"{RENAMING}; sleep 9 &", "sort -c {data}/list.txt", 0, "left background processes"),
        ("true", "true", 3, "the action changed no file in {data}"),
    ],
)
def test_a_killed_command_is_run_again_before_the_check(tool, script, check, code, evidence):
    done = sweep(tool, script, "--check", check)
    assert done.returncode == code, done
    assert re.search(evidence, done.stdout), done


def test_a_shell_reads_the_printed_command_of_an_action_with_several_lines(tool):
    action = "sh -c 'touch $0/a\n\ttouch $0/b # \\n' {data}"
    done = tool.call("sweep", "--act", action, "--check", "false")
    command = re.search("to repeat this attempt: (.*)", done.stdout)[1]
    words = subprocess.check_output(["bash", "-c", f"printf '%s\\0' {command}"], text=True)
    assert words.split("\0")[:4] == ["splitbrain", "sweep", "--act", action]


@pytest.mark.parametrize(
    "script", ['mv list.txt "$1"', "mv list.txt old.txt", "chmod u+w list.txt; rm list.txt"]
)
def test_an_action_cannot_remove_a_file_of_the_user(tool, script):
    done = sweep(tool, script, "--check", "true")
    assert done.returncode in (0, 3), done
    assert (tool.directory / "list.txt").exists()


@pytest.mark.deep
def test_data_is_outside_the_project_and_is_removed_and_has_no_logs(tool):
    script = 'dirname "$1" > where; log=${1%txt}log; echo INFO a > $log; echo INFO b > $log'
    done = sweep(
        tool, script, "--check", "grep b {data}/list.log", "--verbose", "--writable=where"
    )
    assert done.returncode == 0, done
    assert "at 4 calls" in done.stdout
    data = Path((tool.directory / "where").read_text().strip())
    assert not data.is_relative_to(tool.directory)
    assert not data.parents[1].exists()


@pytest.mark.deep
def test_a_lost_file_is_a_lead_without_a_check(tool):
    done = sweep(tool, IN_PLACE)
    assert re.search("lead +1. .*`list.txt` in client", done.stdout), done


@pytest.mark.deep
def test_an_action_that_changes_the_files_of_a_service_is_killed_but_not_run_again(tool):
    (tool.directory / "stack.py").write_text(
        "import splitbrain as sb\n"
        "web = sb.Service(command='{python} -m http.server -b {host} {port}', passive=True)\n"
        "SYSTEMS = {'site': sb.Stack({'web': web})}"
    )
    check = "sort -c {web.data}/list.txt"
    flags = ("--load", "stack.py", "--check", check, "--recovery-s", "0.1")
    done = sweep(tool, RENAMING, *flags, data="{web.data}")
    assert done.returncode == 1, done
    assert "the action raised CommandFailed: sh ended with signal SIGKILL" in done.stdout
