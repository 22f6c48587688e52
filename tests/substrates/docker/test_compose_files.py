"""Changes to files in the containers of a Compose project."""

import json
import os
import shutil
import subprocess

import pytest

from splitbrain.substrates.docker.compose.tracing import TracedContainer
from splitbrain.substrates.docker.image import image_tag
from tests.commands.conftest import wait_for

from .test_compose_copies import application, started
from .test_compose_sweeps import objects

pytestmark = [pytest.mark.docker, pytest.mark.processes, pytest.mark.deep]
BANK = """
import http.server, os, sqlite3
if not os.path.islink("/link"):
    os.symlink("/data", "/link")
os.chown("/data", 1000, 1000)
os.setuid(1000)
db = sqlite3.connect("/link/bank.db")
db.execute("create table if not exists money as select 100 a, 0 b")

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if db.execute("select a + b from money").fetchone()[0] == 100 else 500)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self):
        db.execute("update money set a = a - 10")
        if not os.environ["ATOMIC"]:
            db.commit()
        db.execute("update money set b = b + 10")
        db.commit()
        self.do_GET()

http.server.HTTPServer(("", 8000), Handler).serve_forever()
"""
NOTES = """
package main

import ("net/http"; "os")

func main() {
    http.ListenAndServe(":8000", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
        os.WriteFile("/tmp/scratchpad", []byte("x"), 0o600)
        if r.Method == "GET" {
            if text, _ := os.ReadFile("/link/note"); len(text) == 0 {
                w.WriteHeader(500)
            }
        } else if os.Getenv("ATOMIC") == "" {
            os.WriteFile("/link/note", []byte("new"), 0o600)
        } else {
            os.WriteFile("/link/next", []byte("new"), 0o600)
            os.Rename("/link/next", "/link/note")
        }
    }))
}
"""
WRITER = """
import os, signal
signal.signal(signal.SIGUSR1, lambda *_: os.abort())
while True:
    with open("/tmp/count", "a") as file:
        file.write("+")
"""


def bank(directory):
    """Process 1, which gives up root."""
    return {"image": image_tag(), "command": ["python3", "-c", BANK], "volumes": ["/data"]}


def notes(directory):
    """A static program without privileges, whose volume is inside a tmpfs and behind a link."""
    if not shutil.which("go"):
        pytest.skip("go is missing")
    root = directory / "image/root"
    (root / "tmp/data").mkdir(parents=True)
    (root / "tmp/data/note").write_text("old")
    (root / "link").symlink_to("/tmp/data")
    (directory / "main.go").write_text(NOTES)
    build = ["go", "build", "-o", root / "bin/notes", "main.go"]
    subprocess.run(build, cwd=directory, env={**os.environ, "CGO_ENABLED": "0"}, check=True)
    (directory / "image/Dockerfile").write_text(
        'FROM scratch\nCOPY --chown=1000:1000 root /\nUSER 1000\nENTRYPOINT ["notes"]'
    )
    return {
        "build": "image",
        "init": True,
        "read_only": True,
        "cap_drop": ["ALL"],
        "tmpfs": ["/tmp:uid=1000"],
        "volumes": ["/tmp/data"],
    }


@pytest.mark.timeout(900)
@pytest.mark.parametrize("atomic", ["", "atomic"])
@pytest.mark.parametrize(
    ("service", "change"), [(bank, "commit /data/bank.db"), (notes, "write /tmp/data/note")]
)
def test_only_an_atomic_change_survives_all_kills(tool, service, change, atomic):
    web = service(tool.directory) | {"expose": [8000], "environment": {"ATOMIC": atomic}}
    application(tool.directory, {"web": web})
    result = tool.call(
        *("sweep", "--compose", "compose.json", "--depth", "writes", "--verbose"),
        *("--act", "curl -fsX POST {web}", "--check", "curl -fs {web}"),
        *("--quiet-s", "0.3", "--recovery-s", "0.5", "--stall-s", "0.5"),
        timeout_s=800,
    )
    assert result.returncode == (0 if atomic else 1), result
    assert ("web -> files" if atomic else change) in result.stdout
    assert "unrecorded" not in result.stdout
    stored = "".join(file.read_text() for file in tool.store.glob("sweep/2*/*.json"))
    assert change.split()[1] in stored
    assert "/tmp/scratchpad" not in stored
    assert objects(tool) == []


def status(copy, service):
    text = copy.evaluate(service, "open('/proc/1/status').read()")
    return dict(line.split(":\t") for line in text.splitlines())


def await_write(copy, service):
    size = "os.path.getsize('/tmp/count')"
    before = copy.evaluate(service, size)
    wait_for(lambda: copy.evaluate(service, size) != before, "a write", 60)


def test_a_traced_program_keeps_its_restrictions_and_can_pause_and_crash(client, tmp_path):
    web = {"command": ["python3", "-c", WRITER], "ulimits": {"core": 0}}
    plain = {"command": "sleep infinity", "environment": {"SPLITBRAIN_RECORD_CONNECTIONS": "0"}}
    with started(tmp_path, {"web": web, "plain": plain}) as copy:
        node = copy.application.node("web-1")
        await_write(copy, "web")
        traced, untraced = status(copy, "web"), status(copy, "plain")
        assert (traced["Name"], traced["CapBnd"]) == ("python3", untraced["CapBnd"])
        assert int(traced["Seccomp_filters"]) == int(untraced["Seccomp_filters"]) + 1
        tracer_files = f"os.listdir('/proc/{traced['TracerPid']}/root')"
        assert copy.evaluate("web", tracer_files) == "PermissionError"
        for _ in range(20):
            copy.run(node.pause())
            copy.run(node.resume())
        await_write(copy, "web")
        copy.evaluate("web", "os.kill(1, 10)")
        wait_for(lambda: node.state().status == "exited", "the crash", 60)
        copy.run(node.restart())
        await_write(copy, "web")
        assert status(copy, "web")["TracerPid"] != "0"
        copy.run(node.pause())
        copy.run(copy.application.stop())
        (assumed,) = (it.text for it in copy.application.remarks() if it.label == "assumed")
        assert assumed.startswith("plain made no unrecorded change")


def test_a_program_that_cannot_be_traced_runs_as_usual(client, tmp_path, monkeypatch):
    original = TracedContainer._sidecar_config

    def config(self, *arguments):
        changes = {"Cmd": ["echo", "out of memory"]} if self.name == "broken-1" else {}
        return original(self, *arguments) | changes

    monkeypatch.setattr(TracedContainer, "_sidecar_config", config)
    (tmp_path / "sudo").touch()
    (tmp_path / "sudo").chmod(0o4755)
    command = {"command": "sh -c 'while printf + >> /tmp/count; do sleep 0.1; done'"}
    services = {
        "broken": command,
        "admin": {**command, "user": "1000", "volumes": ["./sudo:/usr/bin/sudo:ro"]},
        "debugger": {**command, "cap_add": ["SYS_PTRACE"]},
    }
    with started(tmp_path, services) as copy:
        copy.run(copy.application.stop())
        copy.start()
        for name in services:
            await_write(copy, name)
            assert status(copy, name)["NoNewPrivs"] == "0"
        remarks = json.dumps(copy.application.remarks())
        for reason in ("failed: out of memory", "would disable sudo", "remove SYS_PTRACE"):
            assert reason in remarks
