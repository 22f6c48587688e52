"""minitikv's gRPC services and client, which implement TiKV's protocol.

    *.proto            TiKV's packages, message names and field numbers, for the subset in use;
                       the ``*_pb2`` modules are generated from them at build time

Conversion between minitikv's structs and protobuf messages:

    protobuf_fields    codecs, mostly derived from the types on both sides
    tikv_methods       the methods of tikvpb.Tikv, and their custom field and error conversions
    pd_methods         the same for pdpb.PD

The server side:

    server             accepts connections from other nodes and from gRPC clients on one port
    transport          implements env.Transport for messages between nodes (MessagePack over TCP)
    tikv_service       tikvpb.Tikv, and the requests that are not part of TiKV's protocol
    pd_service         pdpb.PD, and a static placement driver

The client side:

    grpc_caller        implements env.Caller, using the BatchCommands and Tso streams

No other package uses protobuf classes.
"""

import os

# gRPC's informational messages about connections would flood a node's log. This must be set before
# grpc is first imported.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
