"""Creates the cluster's keys, tokens and kubeconfig files."""

import base64
import json
import secrets
from collections.abc import Sequence
from pathlib import Path

from .tools import run

CONTEXT = "test"
_INTERNAL_SERVER = "https://10.200.0.1:6443"
_SERVER_NAMES = "IP:127.0.0.1,IP:10.200.0.1,IP:10.96.0.1,DNS:kubernetes.default.svc"


def create_credentials(directory: Path, nodes: Sequence[str]) -> None:
    directory.mkdir()
    run("openssl", "genrsa", "-out", directory / "accounts.key", "2048")
    run(
        *("openssl", "req", "-x509", "-nodes", "-days", "365", "-subj", "/CN=kubernetes"),
        *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
        *("-addext", f"subjectAltName={_SERVER_NAMES}"),
        *("-keyout", directory / "server.key", "-out", directory / "server.crt"),
    )
    certificate = (directory / "server.crt").read_bytes()
    users = {"admin": ("admin", "system:masters")}
    users |= {node: (f"system:node:{node}", "system:nodes") for node in nodes}
    with (directory / "tokens.csv").open("w") as tokens:
        for name, (user, group) in users.items():
            token = secrets.token_hex(16)
            tokens.write(f"{token},{user},{user},{group}\n")
            (directory / f"{name}.conf").write_text(json.dumps(_kubeconfig(certificate, token)))


def copy_kubeconfig(source: Path, target: Path, *, server: str = "", token: str = "") -> None:
    """Copy a kubeconfig file, and replace its server or its token."""
    config = json.loads(source.read_text())
    if server:
        config["clusters"][0]["cluster"]["server"] = server
    if token:
        config["users"][0]["user"]["token"] = token
    target.write_text(json.dumps(config, indent=2))


def _kubeconfig(certificate: bytes, token: str) -> dict:
    cluster = {
        "server": _INTERNAL_SERVER,
        "certificate-authority-data": base64.b64encode(certificate).decode(),
    }
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": CONTEXT,
        "contexts": [{"name": CONTEXT, "context": {"cluster": CONTEXT, "user": CONTEXT}}],
        "clusters": [{"name": CONTEXT, "cluster": cluster}],
        "users": [{"name": CONTEXT, "user": {"token": token}}],
    }
