"""The example of getting-started/any-language.md. test_manual.py runs the commands of that page."""

import contextlib
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.errors import SplitbrainError
from splitbrain.substrates.docker.compose.cluster_file import cluster_file
from splitbrain.substrates.docker.image import connect
from splitbrain.substrates.docker.options import DockerOptions

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/getting-started/any-language.md").read_text()
ASSERTION = """package main

import "os"

// Like some SDKs, each start empties the file. Only the first start of a node fails.
func init() {
    line := ""
    if os.Getenv("FAILS") != "" && os.Mkdir("/data/started", 0o755) == nil {
        line = `{"antithesis_assert": {"message": "first start", "assert_type": "always", ` +
            `"hit": true, "must_hit": true, "condition": false}}` + "\\n"
    }
    os.WriteFile(os.Getenv("ANTITHESIS_SDK_LOCAL_OUTPUT"), []byte(line), 0o644)
}
"""
OVERRIDE = """
services:
  kv1: {healthcheck: {test: [CMD, /bin/client], interval: 1h}}
  kv2: {restart: on-failure, environment: {FAILS: "yes"}, volumes: ["./data:/data"]}
  client: {build: ., entrypoint: [/bin/client]}
"""
pytestmark = [pytest.mark.processes, pytest.mark.interop, pytest.mark.timeout(600)]


@pytest.fixture
def fixed_example(tmp_path, monkeypatch):
    if not shutil.which("go"):
        pytest.skip("go is not installed: apt install golang-go")
    shutil.copytree(ROOT / "examples/quorum_kv", tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    subprocess.run(["sh", "-c", re.search(r"(?m)^sed .*", PAGE)[0]], check=True)
    assert re.search(r"(?s)```go\n(.*?)```", PAGE)[1] in Path("server/main.go").read_text()
    assert Path("splitbrain.toml").read_text() in PAGE
    Path("server/assertion.go").write_text(ASSERTION)
    build = ["go", "build", "-o", "bin/", "./server", "./client"]
    subprocess.run(build, check=True, env={**os.environ, "CGO_ENABLED": "0"})


@pytest.mark.usefixtures("fixed_example")
@pytest.mark.parametrize("client", ["bin/client", "rust-client/target/debug/client"])
def test_both_clients_follow_the_protocol(client):
    if client.startswith("rust"):
        if not shutil.which("cargo"):
            pytest.skip("cargo is not installed: install Rust 1.100 with rustup")
        subprocess.run(["cargo", "build", "--target-dir=target"], cwd="rust-client", check=True)
    result = sb.run(
        "register", load="splitbrain.toml", client_program=client, nodes=3, nemesis="lost-reply",
        nemesis_interval=1, time_limit=4, seed=1, options={"check-client-replies": True},
    )  # fmt: skip
    assert result.valid, result.result.summary


@pytest.fixture
def engine():
    try:
        client = connect()
    except SplitbrainError as error:
        pytest.skip(str(error))
    with contextlib.closing(client):
        yield client


@pytest.mark.docker
@pytest.mark.usefixtures("fixed_example")
def test_a_compose_file_is_copied_and_its_assertions_survive_a_kill(engine):
    Path("override.yaml").write_text(OVERRIDE)
    Path("data").mkdir()
    compose = "compose.yaml,override.yaml"
    images = cluster_file(DockerOptions.of({"compose": compose}))._images
    try:
        result = sb.run(
            "register", compose=compose, client_program="/bin/client", sequences="blackout",
            concurrency=3, options={"client-service": "client", "sequence-rounds": 1},
        )  # fmt: skip
    finally:
        for image in engine.images.list(images):
            for tag in image.tags:
                if tag.startswith(images):
                    engine.images.remove(tag)  # fails if a container was left behind
    assert result.spec.nodes == ("kv1", "kv2", "kv3")
    assert [anomaly.kind for anomaly in result.result.anomalies] == ["first start"]
    assert re.search(
        r"with 0 keys\n.* with [1-9]", (result.directory / "logs/kv2.log").read_text()
    )
    assert not list(Path("data").iterdir())
