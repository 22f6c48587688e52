"""Runs Python code in a sandbox, on this machine or as on one that forbids namespaces or seccomp."""

import json
import os
import subprocess
import sys

import pytest

_FORBID = """
import ctypes, os, struct, sys
number = {"x86_64": (272, 317), "aarch64": (97, 277)}[os.uname().machine][int(sys.argv[1])]
rules = [(0x20, 0, 0, 0), (0x15, 0, 1, number), (6, 0, 0, 0x50001), (6, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
libc = ctypes.CDLL(None)
assert not libc.prctl(38, 1, 0, 0, 0)
assert not libc.prctl(22, 2, struct.pack("HP", len(rules), ctypes.addressof(code)))
os.execvp(sys.argv[2], sys.argv[2:])
"""
PREFIXES = {
    "namespaces": (),
    "ordinary-user": ("unshare", "--user", "--map-user=1000", "--map-group=1000"),
    "mount-below": (
        *("unshare", "-Urm", "sh", "-c"),
        'mount -t tmpfs none tree/below && exec unshare -U --map-user=1000 --map-group=1000 "$@"',
        "sh",
    ),
    "no-namespaces": (sys.executable, "-ISc", _FORBID, "0"),  # as Docker's default profile does
    "no-seccomp": (sys.executable, "-ISc", _FORBID, "1"),
}
MACHINES = ["namespaces", "no-namespaces"]
WITH_LAYERS = ["namespaces", "ordinary-user"]
requires_namespaces = pytest.mark.skipif(
    subprocess.run("unshare -Urm true", shell=True, capture_output=True).returncode != 0,
    reason="this machine forbids namespaces",
)
_LAUNCH = """
import json, sys
from splitbrain.substrates.sandbox.launch import Permissions, run_in_sandbox
sys.exit(run_in_sandbox([sys.executable, "-c", sys.argv[1]], Permissions(**json.loads(sys.argv[2]))))
"""
_BEFORE = """
import errno, json, os, socket, subprocess, sys
from pathlib import Path
from splitbrain.substrates.sandbox import inside
sandbox, result = inside.current(), None

def outcome(action):
    try:
        action()
    except OSError as error:
        return errno.errorcode.get(error.errno)
    return "ok"
"""
_AFTER = "\nprint(json.dumps([result, sandbox.events()]))"


def launcher(code, machine="namespaces", **permissions):
    code = _BEFORE + code + _AFTER
    return [*PREFIXES[machine], sys.executable, "-c", _LAUNCH, code, json.dumps(permissions)]


def run(code, directory, machine="namespaces", **permissions):
    """Return the code's ``result``, and the kind, caller and subject of each event."""
    home = directory / "home"
    home.mkdir(exist_ok=True)
    done = subprocess.run(
        launcher(code, machine, **permissions),
        cwd=directory,
        env={**os.environ, "HOME": str(home), "XDG_CACHE_HOME": str(directory / "own")}
        | {"XDG_STATE_HOME": str(directory / "own")},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
    result, events = json.loads(done.stdout.splitlines()[-1])
    return result, [tuple(event[:3]) for event in events]
