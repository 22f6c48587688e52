"""Structs round-trip through protobuf, and arbitrary messages are converted or rejected."""

from __future__ import annotations

import enum
import functools
import types
import typing
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import key_errors, pd, pd_types, txn
from splitbrain.cluster.messages.pd_types import ClusterMismatch, PdError, PdRegionNotFound
from splitbrain.cluster.messages.raw import RawBatchRequest
from splitbrain.cluster.messages.region import (
    Peer,
    Region,
    RegionalRequest,
    ReplicaRead,
    SplitRegion,
    SplitRegionReply,
)
from splitbrain.cluster.messages.txn import StoreSafeTs
from splitbrain.cluster.rpc import (
    deadlock_pb2,
    errorpb_pb2,
    kvrpcpb_pb2,
    metapb_pb2,
    pd_methods,
    pdpb_pb2,
    tikvpb_pb2,
)
from splitbrain.cluster.rpc.pd_methods import decode_detail, encode_detail, status_of
from splitbrain.cluster.rpc.protobuf_fields import Method, Names, UnsupportedMessage
from splitbrain.cluster.rpc.tikv_methods import METHODS, key_error_from_wire, key_error_to_wire

NODES = ("n1", "n2", "n3")
NAMES = Names(NODES, {node: f"{node}:1" for node in NODES})
PD_METHODS = (
    *pd_methods.METHODS,
    pd_methods.IS_BOOTSTRAPPED,
    pd_methods.REGION_HEARTBEAT,
    pd_methods.TSO,
)
PD_METHOD_BY_REQUEST = {method.request.kind: method for method in pd_methods.METHODS}
ALL_METHODS = (*METHODS.values(), *PD_METHODS)

# -- generated structs ---------------------------------------------------------------------------

PRIMITIVES: dict[Any, st.SearchStrategy[Any]] = {
    int: st.integers(0, 2**31 - 1),
    bool: st.booleans(),
    bytes: st.binary(max_size=9),
    str: st.text(max_size=9),
    float: st.just(0.0),
    type(None): st.none(),
}


@functools.cache
def any_of(hint: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for values of a type as they occur in messages."""
    if hint in SPECIAL:
        return SPECIAL[hint]
    if hint in PRIMITIVES:
        return PRIMITIVES[hint]
    origin = typing.get_origin(hint)
    if origin in (typing.Union, types.UnionType):
        return st.one_of([any_of(one) for one in typing.get_args(hint)])
    if origin is tuple:
        inner = typing.get_args(hint)
        if inner[-1] is Ellipsis:
            return st.lists(any_of(inner[0]), max_size=3).map(tuple)
        return st.tuples(*(any_of(one) for one in inner))
    if issubclass(hint, enum.Enum):
        return st.sampled_from(list(hint))
    fields = {field.name: any_of(field.type) for field in msgspec.structs.fields(hint)}
    return st.builds(hint, **fields)


def any_with(hint: Any, **fixed: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for a struct with some fields fixed."""
    fields = {
        field.name: any_of(field.type)
        for field in msgspec.structs.fields(hint)
        if field.name not in fixed
    }
    return st.builds(hint, **fields, **{name: st.just(value) for name, value in fixed.items()})


def store_meta(number: int) -> st.SearchStrategy[Any]:
    return st.builds(
        pd_types.StoreMeta,
        id=st.just(number),
        node=st.just(NODES[number - 1]),
        address=st.just("elsewhere:9"),
        state=st.sampled_from(list(pd_types.StoreState)),
        labels=any_of(tuple[tuple[str, str], ...]),
        version=st.just("9"),
    )


def epochs(regions: tuple[Any, ...]) -> m.EpochNotMatch:
    if not regions:
        return m.EpochNotMatch(0, 0)
    epoch = regions[0].epoch
    return m.EpochNotMatch(epoch.conf_version, epoch.version, regions)


SPECIAL: dict[Any, st.SearchStrategy[Any]] = {
    ReplicaRead: st.sampled_from(
        [one for one in ReplicaRead if one is not ReplicaRead.EVENTUAL]
    )
}
SPECIAL[m.NotLeader] = st.one_of(
    st.builds(m.NotLeader, region_id=PRIMITIVES[int]),
    st.builds(
        m.NotLeader,
        leader=st.sampled_from(NODES),
        region_id=PRIMITIVES[int],
        peer_id=st.integers(1, 99),
    ),
)
SPECIAL[m.EpochNotMatch] = st.lists(any_of(Region), max_size=3).map(
    lambda regions: epochs(tuple(regions))
)
SPECIAL[pd_types.StoreMeta] = st.integers(1, 3).flatmap(store_meta)


def with_leader(pd_region: pd_types.PdRegion) -> pd_types.PdRegion:
    """Add a leader if there is a peer, because PD reports any peer if the leader is unknown."""
    leader = pd_region.leader or next(iter(pd_region.region.peers), None)
    return msgspec.structs.replace(pd_region, leader=leader)


SPECIAL[pd.Tso] = any_with(pd.Tso, number=0)  # used only between nodes
SPECIAL[pd.AllocId] = any_with(pd.AllocId, count=7)  # at least one
FOREIGN_STORE = pd_types.StoreMeta(4, "", "elsewhere:9", version="9")
SPECIAL[pd.PutStore] = any_with(pd.PutStore, store=FOREIGN_STORE)
SPECIAL[pd.Bootstrap] = any_with(pd.Bootstrap, store=FOREIGN_STORE, others=())
SPECIAL[pd_types.PdRegion] = any_with(pd_types.PdRegion, down=()).map(with_leader)


def any_error_reply(kind: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for replies that have an error and no other fields."""
    fields = {field.name: field.type for field in msgspec.structs.fields(kind)}
    ways = []
    if "region_error" in fields:
        ways.append(st.builds(kind, region_error=any_of(m.RegionError)))
        if "errors" in fields:
            errors = st.lists(any_of(txn.TxnError), min_size=1, max_size=3).map(tuple)
            ways.append(st.builds(kind, errors=errors))
        else:
            ways.append(st.builds(kind, error=any_of(txn.TxnError)))
    elif fields["error"] == m.RegionError | None:
        ways.append(st.builds(kind, error=any_of(m.RegionError)))
    return st.one_of(ways)


def any_success_reply(kind: Any) -> st.SearchStrategy[Any]:
    fields = {field.name for field in msgspec.structs.fields(kind)}
    nothing = {"error": None, "region_error": None, "errors": ()}
    return any_with(kind, **{name: none for name, none in nothing.items() if name in fields})


def pessimistic_lock_reply(
    values: list[bytes | None], content: str
) -> txn.PessimisticLockReply:
    found = tuple(value is not None for value in values)
    if content == "values" and values:
        return txn.PessimisticLockReply(values=tuple(values), found=found)
    return txn.PessimisticLockReply(found=found if content == "found" else ())


def members(ids: list[int], leader: int, cluster_id: int) -> pd.GetMembersReply:
    all_members = tuple(
        pd_types.PdMember(NODES[index], index, NAMES.address_of(NODES[index])) for index in ids
    )
    name = NODES[leader] if leader in ids else ""
    return pd.GetMembersReply(all_members, name, cluster_id)


REPLIES: dict[Any, st.SearchStrategy[Any]] = {
    txn.PessimisticLockReply: st.builds(
        pessimistic_lock_reply,
        st.lists(st.none() | PRIMITIVES[bytes], max_size=3),
        st.sampled_from(["values", "found", "neither"]),
    ),
    pd.GetMembersReply: st.builds(
        members, st.lists(st.integers(0, 2), unique=True), st.integers(0, 3), PRIMITIVES[int]
    ),
    pd.GetRegionReply: st.builds(pd.GetRegionReply, any_of(pd_types.PdRegion)),
    pd.GetStoreReply: st.builds(pd.GetStoreReply, any_of(pd_types.StoreMeta)),
    pd.GetClusterInfoReply: st.just(pd.GetClusterInfoReply()),
    pd.TsoReply: any_with(pd.TsoReply, error=None, number=0),
    pd.StoreHeartbeatReply: st.just(pd.StoreHeartbeatReply()),
}
# Slow examples are not failures, because the machine may be busy.
few_examples = settings(
    max_examples=settings().max_examples // 5,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
each_method = pytest.mark.parametrize("method", ALL_METHODS, ids=lambda method: method.path)


def read_reply(kind: Any, wire: Any) -> Any:
    """Decode ``wire`` as the reply to a request of type ``kind``."""
    return METHODS[kind].reply.from_wire(wire, NAMES)


def round_trip(method: Method, reply: Any) -> Any:
    wire = method.reply.to_wire(reply, NAMES)
    if method in PD_METHODS:
        pd_methods.with_cluster_id(wire, getattr(reply, "cluster_id", 1))
    return method.reply.from_wire(
        method.reply.message_class.FromString(wire.SerializeToString()), NAMES
    )


@each_method
@few_examples
@given(st.data())
def test_requests_round_trip(method: Method, data: st.DataObject) -> None:
    request = data.draw(any_of(method.request.kind))
    wire = method.request.to_wire(request, NAMES).SerializeToString()
    assert (
        method.request.from_wire(method.request.message_class.FromString(wire), NAMES)
        == request
    )


@each_method
@few_examples
@given(st.data())
def test_replies_round_trip(method: Method, data: st.DataObject) -> None:
    kind = method.reply.kind
    if kind.__name__ == "GetGcStateReply":
        reply = data.draw(any_with(kind, error=None, barriers=()))
    else:
        reply = data.draw(REPLIES[kind] if kind in REPLIES else any_success_reply(kind))
    assert round_trip(method, reply) == reply


@pytest.mark.parametrize(
    "method",
    [
        method for kind, method in METHODS.items() if kind is not StoreSafeTs
    ],  # which has no errors
    ids=lambda method: method.request.kind.__name__,
)
@few_examples
@given(st.data())
def test_error_replies_round_trip(method: Method, data: st.DataObject) -> None:
    reply = data.draw(any_error_reply(method.reply.kind))
    assert round_trip(method, reply) == reply


def is_repeated(field):
    if hasattr(field, "is_repeated"):
        return field.is_repeated
    return field.label == field.LABEL_REPEATED  # protobuf 5


@functools.cache
def any_message(wire: Any, depth: int = 2) -> st.SearchStrategy[Any]:
    """Return a strategy for messages of a class with arbitrary field values."""
    fields: dict[str, st.SearchStrategy[Any]] = {}
    for field in wire.DESCRIPTOR.fields:
        if field.message_type is not None:
            if depth == 0 or field.message_type.GetOptions().map_entry:
                continue
            one = any_message(field.message_type._concrete_class, depth - 1)
        elif field.enum_type is not None:
            one = st.integers(0, 9)
        elif field.type == field.TYPE_BOOL:
            one = st.booleans()
        elif field.type in (field.TYPE_BYTES, field.TYPE_STRING):
            one = PRIMITIVES[bytes if field.type == field.TYPE_BYTES else str]
        else:
            one = st.integers(0, 99)
        fields[field.name] = st.lists(one, max_size=2) if is_repeated(field) else one
    return st.fixed_dictionaries({}, optional=fields).map(lambda values: wire(**values))


@each_method
@few_examples
@given(st.data())
def test_arbitrary_messages_are_decoded_or_rejected(
    method: Method, data: st.DataObject
) -> None:
    """No message may raise any exception other than UnsupportedMessage."""
    for codec in (method.request, method.reply):
        wire = data.draw(any_message(codec.message_class))
        try:
            assert type(codec.from_wire(wire, NAMES)) is codec.kind
        except UnsupportedMessage as refused:
            text = str(refused)
            assert any(word in text for word in ("minitikv", "not_founds", "is missing"))


def test_every_request_to_a_store_has_a_method() -> None:
    kinds = {
        *typing.get_args(m.Request),
        *typing.get_args(RawBatchRequest),
        *typing.get_args(txn.TxnRequest),
        *typing.get_args(RegionalRequest),
        StoreSafeTs,
    } - {txn.ListRecords}  # uses ``minitikv.Requests``
    unary = {"RawCas", "SplitRegion", "UnsafeDestroyRange", "StoreSafeTs"}
    assert set(METHODS) == kinds
    batched = {method.batch_name for method in METHODS.values()} - {""}
    assert batched == {kind.__name__ for kind in kinds} - unary


@pytest.mark.parametrize("kind", typing.get_args(m.RegionError))
def test_every_region_error_has_a_field_in_errorpb(kind: Any) -> None:
    """A known error must not become OtherError, which would make a write's outcome unknown."""
    reply = m.RawPutReply(error=kind())
    assert type(round_trip(METHODS[m.RawPut], reply).error) is kind


@pytest.mark.parametrize("kind", typing.get_args(PdError))
def test_every_pd_error_round_trips_or_has_a_status(kind: Any) -> None:
    error = kind()
    assert decode_detail(encode_detail(error)) == error
    if status_of(error) is None:
        reply = pd.GetStoreReply(error=error)
        assert round_trip(PD_METHOD_BY_REQUEST[pd.GetStore], reply) == reply


# -- fixed examples ------------------------------------------------------------------------------


def test_missing_region_is_a_reply_without_a_region_or_an_error() -> None:
    method = PD_METHOD_BY_REQUEST[pd.GetRegion]
    reply = pd.GetRegionReply(error=PdRegionNotFound(key=b"k"))
    wire = method.reply.to_wire(reply, NAMES)
    assert not wire.HasField("region")
    assert not wire.header.HasField("error")
    assert method.reply.from_wire(wire, NAMES) == pd.GetRegionReply(error=PdRegionNotFound())


def test_a_region_without_a_leader_gets_one_of_its_peers() -> None:
    method = PD_METHOD_BY_REQUEST[pd.GetRegion]
    peers = (Peer(4, 2), Peer(5, 3))
    reply = pd.GetRegionReply(pd_types.PdRegion(Region(1, peers=peers)))
    assert round_trip(method, reply).region.leader == peers[0]


def test_wrong_cluster_id_gets_the_same_message_as_in_pd() -> None:
    assert status_of(ClusterMismatch(8, 7)) == (
        "FAILED_PRECONDITION",
        "mismatch cluster id, need 7 but got 8",
    )


def test_an_unknown_error_is_an_other_error() -> None:
    """Simulates a newer TiKV that sets an ``errorpb.Error`` field missing from our .proto file."""
    wire = kvrpcpb_pb2.RawPutResponse.FromString(b"\x0a\x0d\x0a\x09disk full\x7a\x00")
    assert read_reply(m.RawPut, wire) == m.RawPutReply(error=m.OtherError(message="disk full"))


def test_a_leader_outside_the_configuration_has_no_name() -> None:
    peer = metapb_pb2.Peer(id=9, store_id=9)
    error = errorpb_pb2.Error(not_leader=errorpb_pb2.NotLeader(region_id=1, leader=peer))
    reply = read_reply(m.RawGet, kvrpcpb_pb2.RawGetResponse(region_error=error))
    assert reply.error == m.NotLeader(leader="")


@pytest.mark.parametrize(
    "error", [key_errors.WriteConflict(b"k", 1, 2, 3), key_errors.TxnLockNotFound(b"k")]
)
def test_retryable_is_set_for_clients_that_check_only_that(error: Any) -> None:
    wire = key_error_to_wire(error)
    assert wire.retryable == type(error).__name__
    alone = kvrpcpb_pb2.KeyError(retryable=wire.retryable)
    assert key_error_from_wire(alone) == key_errors.Abort(wire.retryable)


def test_transactions_on_a_raw_cluster_get_tikvs_error() -> None:
    for kind, field in ((txn.Commit, "error"), (txn.Prewrite, "errors")):
        reply = m.REPLY[kind](region_error=m.MismatchMode("raw"))
        response = METHODS[kind].reply.to_wire(reply, NAMES)
        assert not response.HasField("region_error")
        assert "mode raw" in str(getattr(response, field))


@pytest.mark.parametrize(
    ("wire", "text"),
    [
        (kvrpcpb_pb2.RawPutRequest(key=b"k", ttl=5), "ttl"),
        (kvrpcpb_pb2.RawBatchPutRequest(ttls=[0, 5]), "ttl"),
        (kvrpcpb_pb2.RawCASRequest(key=b"k", ttl=5), "ttl"),
        (kvrpcpb_pb2.RawGetRequest(key=b"k", cf="write"), "column family 'write'"),
        (
            kvrpcpb_pb2.RawGetRequest(context=kvrpcpb_pb2.Context(api_version=2)),
            "API version 1",
        ),
        (
            kvrpcpb_pb2.GetRequest(context=kvrpcpb_pb2.Context(isolation_level=2)),
            "does not support the value 2 for the enum Isolation",
        ),
        (
            kvrpcpb_pb2.PrewriteRequest(mutations=[kvrpcpb_pb2.Mutation(op=3)]),
            "does not support the value 3 for the enum MutationKind",
        ),
        (kvrpcpb_pb2.PessimisticLockRequest(wake_up_mode=1), "despite a conflict"),
        (
            kvrpcpb_pb2.PessimisticLockRequest(mutations=[kvrpcpb_pb2.Mutation(op=8)]),
            "only exclusive pessimistic locks",
        ),
        (kvrpcpb_pb2.ScanRequest(sample_step=2), "sample"),
    ],
)
def test_unsupported_features_are_rejected_with_a_reason(wire: object, text: str) -> None:
    method = next(one for one in METHODS.values() if one.request.message_class is type(wire))
    with pytest.raises(UnsupportedMessage, match=text):
        method.request.from_wire(wire, NAMES)


def test_a_time_to_live_of_zero_is_accepted() -> None:
    wire = kvrpcpb_pb2.RawBatchPutRequest(
        pairs=[kvrpcpb_pb2.KvPair(key=b"k", value=b"v")], ttls=[0]
    )
    assert METHODS[m.RawBatchPut].request.from_wire(wire, NAMES) == m.RawBatchPut(
        ((b"k", b"v"),), context=m.Context(region_id=0, conf_version=0, version=0)
    )


def test_tikvs_protocol_has_no_eventual_read() -> None:
    request = m.RawGet(b"k", m.Context(replica_read=ReplicaRead.EVENTUAL))
    with pytest.raises(UnsupportedMessage, match="eventual"):
        METHODS[m.RawGet].request.to_wire(request, NAMES)


def test_messages_have_tikvs_encoding() -> None:
    """The expected bytes were derived from the published field numbers, without protobuf."""
    put = kvrpcpb_pb2.RawPutRequest(key=b"k", value=b"v", for_cas=True)
    assert put.SerializeToString() == b"\x12\x01k\x1a\x01v\x30\x01"
    cas = kvrpcpb_pb2.RawCASRequest(key=b"k", previous_not_exist=True, delete=True)
    assert cas.SerializeToString() == b"\x12\x01k\x20\x01\x40\x01"
    leader = metapb_pb2.Peer(id=2, store_id=2)
    error = errorpb_pb2.Error(not_leader=errorpb_pb2.NotLeader(region_id=1, leader=leader))
    assert error.SerializeToString() == b"\x12\x08\x08\x01\x12\x04\x08\x02\x10\x02"
    peers = metapb_pb2.Region(id=1, peers=[leader])
    assert peers.SerializeToString() == b"\x08\x01\x2a\x04\x08\x02\x10\x02"
    members = pdpb_pb2.GetMembersResponse(leader=pdpb_pb2.Member(client_urls=["a"]))
    assert members.SerializeToString() == b"\x1a\x03\x22\x01a"
    wait = deadlock_pb2.WaitForEntry(txn=1, wait_for_txn=2, key=b"k")
    deadlock = kvrpcpb_pb2.KeyError(deadlock=kvrpcpb_pb2.Deadlock(wait_chain=[wait]))
    assert deadlock.SerializeToString() == b"\x32\x09\x22\x07\x08\x01\x10\x02\x22\x01k"


# Field numbers as published, "message: field=number ..."; * marks a repeated field.
PUBLISHED = """
kvrpcpb.Context: region_id=1 region_epoch=2 peer=3 term=5 isolation_level=7 replica_read=12
    resolved_locks=13* stale_read=17 is_retry_request=20 api_version=21 committed_locks=22*
    keyspace_name=31 keyspace_id=32 cluster_id=35
kvrpcpb.KeyError: locked=1 retryable=2 abort=3 conflict=4 already_exist=5 deadlock=6
    commit_ts_expired=7 txn_not_found=8 commit_ts_too_large=9 assertion_failed=10
    primary_mismatch=11 txn_lock_not_found=12
kvrpcpb.LockInfo: primary_lock=1 lock_version=2 key=3 lock_ttl=4 txn_size=5 lock_type=6
    lock_for_update_ts=7 use_async_commit=8 min_commit_ts=9 secondaries=10*
    duration_to_last_update_ms=11 shared_lock_infos=12*
kvrpcpb.PrewriteRequest: context=1 mutations=2* primary_lock=3 start_version=4 lock_ttl=5
    skip_constraint_check=6 pessimistic_actions=7* txn_size=8 for_update_ts=9 min_commit_ts=10
    use_async_commit=11 secondaries=12* try_one_pc=13 max_commit_ts=14 assertion_level=15
    for_update_ts_constraints=16*
kvrpcpb.PrewriteResponse: region_error=1 errors=2* min_commit_ts=3 one_pc_commit_ts=4
kvrpcpb.GetResponse: region_error=1 error=2 value=3 not_found=4 commit_ts=7
kvrpcpb.BatchGetResponse: region_error=1 pairs=2* error=5
kvrpcpb.CheckTxnStatusResponse: region_error=1 error=2 lock_ttl=3 commit_version=4 action=5
    lock_info=6
kvrpcpb.PessimisticLockRequest: context=1 mutations=2* primary_lock=3 start_version=4 lock_ttl=5
    for_update_ts=6 is_first_lock=7 wait_timeout=8 force=9 return_values=10 min_commit_ts=11
    check_existence=12 lock_only_if_exists=13 wake_up_mode=14
kvrpcpb.PessimisticLockResponse: region_error=1 errors=2* commit_ts=3 value=4 values=5*
    not_founds=6* results=8*
pdpb.TsoRequest: header=1 count=2 dc_location=3
pdpb.TsoResponse: header=1 count=2 timestamp=3
pdpb.GetRegionResponse: header=1 region=2 leader=3 pending_peers=6*
pdpb.ScanRegionsRequest: header=1 start_key=2 limit=3 end_key=4
pdpb.ScanRegionsResponse: header=1 region_metas=2* leaders=3* regions=4*
errorpb.Error: message=1 not_leader=2 region_not_found=3 key_not_in_region=4 epoch_not_match=5
    server_is_busy=6 stale_command=7 store_not_match=8 raft_entry_too_large=9
    max_timestamp_not_synced=10 read_index_not_ready=11 proposal_in_merging_mode=12
    data_is_not_ready=13
    region_not_initialized=14 mismatch_peer_id=20 undetermined_result=22
tikvpb.BatchCommandsRequest.Request: Get=1 Scan=2 Prewrite=3 Commit=4 Cleanup=6 BatchGet=7
    BatchRollback=8 ScanLock=9 ResolveLock=10 GC=11 RawGet=13 RawBatchGet=14 RawPut=15
    RawBatchPut=16 RawDelete=17 RawBatchDelete=18 RawScan=19 RawDeleteRange=20 RawBatchScan=21
    PessimisticLock=23 PessimisticRollback=24 CheckTxnStatus=25 TxnHeartBeat=26
    CheckSecondaryLocks=33 Empty=255
"""
MODULES = {
    "kvrpcpb": kvrpcpb_pb2,
    "pdpb": pdpb_pb2,
    "errorpb": errorpb_pb2,
    "tikvpb": tikvpb_pb2,
}


def test_messages_have_the_published_field_numbers() -> None:
    for entry in PUBLISHED.strip().replace("\n    ", " ").splitlines():
        path, _, published_fields = entry.partition(": ")
        package, *rest = path.split(".")
        descriptor = MODULES[package].DESCRIPTOR.message_types_by_name[rest[0]]
        if rest[1:]:
            descriptor = descriptor.nested_types_by_name[rest[1]]
        our_fields = [
            f"{one.name}={one.number}{'*' if is_repeated(one) else ''}"
            for one in descriptor.fields
        ]
        assert our_fields == published_fields.split(), path
    element = tikvpb_pb2.BatchCommandsRequest.Request.DESCRIPTOR
    reply = tikvpb_pb2.BatchCommandsResponse.Response.DESCRIPTOR
    assert [(one.name, one.number) for one in element.fields] == [
        (one.name, one.number) for one in reply.fields
    ]


def test_old_clients_that_split_at_one_key_are_served() -> None:
    """Old clients send a single key, and read only the first and last regions."""
    method = METHODS[SplitRegion]
    wire = kvrpcpb_pb2.SplitRegionRequest(split_key=b"k")
    assert method.request.from_wire(wire, NAMES).keys == (b"k",)
    reply = SplitRegionReply(tuple(Region(number) for number in (7, 8, 1)))
    response = method.reply.to_wire(reply, NAMES)
    assert (response.left.id, response.right.id) == (7, 1)
