"""Sweeps of a program with a costly first start. ``test_starts.py`` checks their verdicts."""

import urllib.request
from pathlib import Path

import pytest

import splitbrain as sb

pytestmark = pytest.mark.sweep(
    recovery_s=0.3,
    quiet_s=0.3,
    faults=["lost-reply"],
    max_faults=1,
    depth="calls",
    startup=False,
)
POST = "import urllib.request as web; web.urlopen('http://{host}:{port}', b'')"


def migrating(name, quirks="", step_s=0, **web):
    env = {"CACHE": "{cache}", "DATA": "{data}", "STARTS": f"{name}.log", "STEP_S": str(step_s)}
    program = sb.Service(command=f"{{python}} migrator.py {{port}} {quirks}", env=env, **web)
    services = {"cache": sb.Service("redis"), "web": program}
    return sb.Stack(services, directory=Path(__file__).parent)


def request(url, data=None):
    with urllib.request.urlopen(url, data, timeout=60) as response:
        return response.read()


def count(sweep, before=10):
    added = sweep.act(lambda: request(sweep.url("web"), b""))
    difference = int(request(sweep.url("web"))) - before
    assert difference == 1 or (difference == 0 and not added.ok)


@pytest.mark.sweep(migrating("setup", setup=["{python}", "-c", POST]))
def test_setup(sweep):
    count(sweep, 11)


@pytest.mark.sweep(migrating("bug", "retries"))
def test_bug(sweep):
    count(sweep)


@pytest.mark.sweep(migrating("full"), depth="full", startup=True, exclude="SET table-*")
def test_full(sweep):
    count(sweep)


@pytest.mark.sweep(migrating("long", step_s=0.5), faults=["kill"])
def test_long(sweep):
    count(sweep)


@pytest.mark.sweep(migrating("passive", passive=True))
def test_passive(sweep):
    count(sweep)
    sweep.eventually(lambda: None)


@pytest.mark.sweep(migrating("not_passive", "background", passive=True), quiet_s=3)
def test_not_passive(sweep):
    sweep.act(lambda: request(sweep.url("web"), b""))
