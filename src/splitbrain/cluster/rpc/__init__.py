"""minitikv's gRPC services and client, which speak TiKV's protocol.

    *.proto                TiKV's packages, message names and field numbers, for the subset in use;
                           ``*_pb2`` modules are generated from them when the package is built

Conversion between our structs and protobuf messages:

    protobuf_fields        codecs, mostly derived from the types of both sides
    tikv_methods, pd_methods    each method, with the fields and errors that need their own conversion

A node's port:

    server                 accepts connections of other nodes and of gRPC clients at one address
    transport              messages between nodes: MessagePack over plain TCP; implements env.Transport
    tikv_service           tikvpb.Tikv, and the requests that TiKV's protocol does not have
    pd_service             pdpb.PD, and the replies of a placement driver that never changes

The client:

    grpc_caller            implements env.Caller, with the streams BatchCommands and Tso

No other package uses protobuf classes.
"""

import os

# gRPC's own chatter about connections that come and go would drown a node's log.  Read by grpc when
# it is first imported, which is below.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
