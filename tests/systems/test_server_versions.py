"""The versions of server programs are queried again, except during a hunt."""

from click.testing import CliRunner

from splitbrain import Installation
from splitbrain.cli import main


def write_server(path, version):
    path.write_text(f'#!/bin/sh\necho >>"$0.calls"\necho nats-server: v{version}\n')
    path.chmod(0o755)


def test_a_hunt_queries_a_version_once_and_a_later_run_sees_an_upgrade(tmp_path):
    server = tmp_path / "nats-server"
    write_server(server, "2.9.1")
    options = ("-o", f"binaries={tmp_path}", "-o", "sync-interval=always")
    arguments = ("hunt", "--system", "nats", "--on", "local", "--results-dir", str(tmp_path))
    result = CliRunner().invoke(main, [*arguments, *options])
    assert "but this machine has 2.9.1" in result.output
    assert (tmp_path / "nats-server.calls").read_text() == "\n"

    write_server(server, "2.10.1")
    assert Installation.version(str(server)) == ("nats-server:", (2, 10, 1))
