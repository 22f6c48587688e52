"""splitbrain's protobuf messages can share a process with an application's."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

APPLICATION = """
from google.protobuf import descriptor_pb2, descriptor_pool

def register(package, message):
    file = descriptor_pb2.FileDescriptorProto(name=f"{package}.proto", package=package)
    file.message_type.add(name=message)
    descriptor_pool.Default().AddSerializedFile(file.SerializeToString())

register("grpc.health.v1", "HealthCheckRequest")
register("metapb", "Peer")

from splitbrain.cluster.rpc import health_pb2, kvrpcpb_pb2, server
from splitbrain.systems.etcd import etcd_pb2

register("kvrpcpb", "Context")
register("etcdserverpb", "RangeRequest")

request = kvrpcpb_pb2.RawGetRequest(key=b"k", context={"peer": {"id": 7}})
assert kvrpcpb_pb2.RawGetRequest.FromString(request.SerializeToString()).context.peer.id == 7
assert health_pb2.HealthCheckResponse.SERVING == 1
assert etcd_pb2.RangeRequest(key=b"k").key == b"k"
"""


@pytest.mark.parametrize("implementation", ["upb", "python"])
def test_an_application_can_define_messages_with_the_same_names(implementation: str) -> None:
    environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": implementation}
    command = [sys.executable, "-W", "error", "-c", APPLICATION]
    result = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert (result.returncode, result.stderr) == (0, "")
