"""Sweeps that stop a real program as a deploy does."""

import re
import shutil
from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.errors import RequestError
from tests.sweeps.test_sweeps import run_tests

TEST = """
import json
from urllib.request import urlopen
import pytest
import splitbrain as sb

STACK = sb.Stack(
    {{
        "mail": sb.Service(command="{{python}} services.py bank {{port}}", faults=False, passive=True),
        "web": sb.Service(**{web}),
    }},
    env={{"MAIL_URL": "{{mail}}"}},
)

@pytest.mark.sweep(STACK, nemesis="graceful-stop", controls=False, recovery_s=0.4, quiet_s=0.2)
def test_mail(sweep):
    queued = sweep.act(lambda: urlopen(sweep.url("web"), b""))

    @sweep.eventually
    def is_sent():
        assert not queued.ok or "/send" in json.load(urlopen(sweep.url("mail")))
"""
MAILER = "{python} mailer.py {port} {data}"
LOST = r"failure INVALID: is_sent failed after a graceful stop\n.*exited before the request arrived"


@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.parametrize(
    ("web", "expected"),
    [
        ({"command": f"{MAILER} discards"}, f"{LOST}.*web-1 exited within .* of SIGTERM"),
        ({"command": f"sh -c '{MAILER} discards; true'"}, LOST),
        (
            {"command": f"{MAILER} discards-on-sigint", "stop_signal": "int"},
            f"{LOST}.*of SIGINT",
        ),
        (
            {"command": f"{MAILER} hangs"},
            "failure INVALID: .*got its stop signal during this call",
        ),
        ({"command": f"{MAILER} hangs", "stop_grace_s": 1}, "VALID: .*4 graceful stops"),
        ({"command": f"{MAILER} drains"}, "VALID: .*4 graceful stops"),
    ],
)
def test_a_graceful_stop_finds_a_shutdown_that_discards_work(tmp_path, web, expected):
    for name in ("mailer.py", "services.py"):
        shutil.copy(Path(__file__).with_name(name), tmp_path)
    (tmp_path / "test_mail.py").write_text(TEST.format(web=web))
    text = run_tests(tmp_path, ["mail"], file="test_mail.py")["mail"]
    assert re.match(expected, text, re.DOTALL), text


@pytest.mark.parametrize(
    ("service", "problem"),
    [
        (sb.Service(command="web", stop_signal="SIGBYE"), "'SIGBYE' for stop_signal"),
        (sb.Service(command="web", stop_signal=15), "15 for stop_signal"),
        (sb.Service(command="web", stop_grace_s="10s"), "'10s' for stop_grace_s"),
        (sb.Service(command="web", stop_grace_s=-1), "-1 for stop_grace_s"),
        (sb.Service("redis", stop_grace_s=1), "stop_grace_s does not apply to a system"),
    ],
)
def test_an_invalid_signal_or_grace_period_is_rejected(service, problem):
    with pytest.raises(RequestError, match=problem):
        sb.Stack({"web": service})
