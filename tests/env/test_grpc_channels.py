"""gRPC silently ignores unknown options, so check that it recognizes every option in use."""

from __future__ import annotations

from pathlib import Path

from grpc._cython import cygrpc

from splitbrain.env.grpc_channels import CHANNEL, FOREIGN_CHANNEL, SERVER


def test_grpc_recognizes_every_option() -> None:
    library = Path(cygrpc.__file__).read_bytes()
    names = {name for name, _ in (*CHANNEL, *FOREIGN_CHANNEL, *SERVER)}
    assert [name for name in sorted(names) if name.encode() + b"\0" not in library] == []
