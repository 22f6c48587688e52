"""Sweeps of a program that acknowledges data, with and without having stored it safely."""

import re
import shutil
from pathlib import Path

import pytest

from tests.campaigns.sweep.test_sweeps import run_tests

pytestmark = [pytest.mark.processes, pytest.mark.deep]

TEST = """
from urllib.request import urlopen
import pytest
import splitbrain as sb

STACK = sb.Stack({services})

@pytest.mark.sweep(STACK, **{settings})
def test_note(sweep):
    saved = sweep.act(lambda: urlopen(sweep.url("web"), b"milk").read())

    @sweep.eventually
    def is_kept():
        for name in STACK.services:
            note = urlopen(sweep.url(name)).read()
            assert note == b"milk" or not (saved.ok or note)
"""


def verdict(directory, design, *options, has_reader=False, **settings):
    shutil.copy(Path(__file__).with_name("notebook.py"), directory)
    command = "{python} notebook.py {port}"
    services = f"'web': sb.Service(command='{command} {{data}} {design}')"
    if has_reader:
        services += (
            f", 'reader': sb.Service(command='{command} {{web.data}} {design}', after=['web'])"
        )
    settings = {"depth": "writes", "recovery_s": 0.3, "quiet_s": 0.2, "stall_s": 0.5} | settings
    text = TEST.format(services=f"{{{services}}}", settings=settings)
    (directory / "test_note.py").write_text(text)
    return run_tests(directory, ["note"], *options, file="test_note.py")["note"]


@pytest.mark.parametrize(
    ("design", "expected"),
    [
        ("append buffered", "failure INVALID: .*web was killed just after it had replied"),
        ("append", "VALID: (?!.*never killed).*1 callee kill"),
        ("memory", "VALID: .*web was never killed"),
    ],
)
def test_only_a_program_with_files_is_killed_after_its_reply(tmp_path, design, expected):
    text = verdict(tmp_path, design, nemesis="kill,callee-kill,lost-reply")
    assert re.match(expected, text, re.DOTALL), text
