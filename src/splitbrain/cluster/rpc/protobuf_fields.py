"""Codecs between minitikv's structs and protobuf messages.

    >>> from splitbrain.cluster.messages.txn import Mutation, MutationKind
    >>> from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
    >>> codec = codec_for(Mutation, kvrpcpb.Mutation)
    >>> wire = codec.to_wire(Mutation(MutationKind.DELETE, b"k"), NO_NAMES)
    >>> wire.op, wire.key
    (1, b'k')
    >>> codec.from_wire(wire, NO_NAMES)
    Mutation(kind=<MutationKind.DELETE: 1>, key=b'k', value=b'', assertion=<Assertion.NONE: 0>)

Most of a codec is derived from the struct's types and the message's descriptor. :data:`TIKV_NAMES`
lists the fields that TiKV names differently. Any other difference needs a :class:`Field`.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, get_args, get_origin

import msgspec

from splitbrain.cluster import messages as m
from splitbrain.cluster.rpc import metapb_pb2 as metapb

# -- node names and store ids ------------------------------------------------------------------


class Names:
    """Maps between node names and store IDs, which start at 1.

    The i-th node in the configuration is store i:

    >>> names = Names(("n1", "n2"))
    >>> names.id_of("n2"), names.name_of(1), names.name_of(9)
    (2, 'n1', '')

    In the initial region, each peer's ID equals its store's ID.

    Args:
        nodes: the node names in configuration order.
        addresses: each node's advertised host:port, for replies that contain addresses.
    """

    def __init__(
        self, nodes: tuple[str, ...], addresses: Mapping[str, str] | None = None
    ) -> None:
        self.nodes = nodes
        self._addresses = addresses or {}
        self._ids = {node: store_id for store_id, node in enumerate(nodes, start=1)}

    def id_of(self, node: str) -> int:
        """Return a node's store ID, or 0 if the node is not in the configuration."""
        return self._ids.get(node, 0)

    def name_of(self, store_id: int) -> str:
        """Return a store's name, or an empty string if the ID is not in the configuration."""
        return self.nodes[store_id - 1] if 1 <= store_id <= len(self.nodes) else ""

    def address_of(self, node: str) -> str:
        """Return a store's advertised host:port, or an empty string."""
        return self._addresses.get(node, "")

    def peer(self, node: str) -> metapb.Peer | None:
        """Return the initial region's peer on a node, or None if the node is unknown."""
        store_id = self.id_of(node)
        return metapb.Peer(id=store_id, store_id=store_id) if store_id else None

    def region(
        self, conf_version: int = m.CONF_VERSION, version: int = m.REGION_VERSION
    ) -> metapb.Region:
        """Return the initial region, which covers all keys and has a peer on every store."""
        store_ids = range(1, len(self.nodes) + 1)
        return metapb.Region(
            id=m.REGION_ID,
            region_epoch=metapb.RegionEpoch(conf_ver=conf_version, version=version),
            peers=[metapb.Peer(id=store_id, store_id=store_id) for store_id in store_ids],
        )


class NumberedNames(Names):
    """Store names for a cluster that assigns its own store IDs, including to new stores.

    >>> names = NumberedNames()
    >>> names.id_of("store-4"), names.id_of("pd1"), names.name_of(1), names.name_of(0)
    (4, 0, 'store-1', '')
    """

    def __init__(self) -> None:
        super().__init__(())

    def id_of(self, node: str) -> int:
        prefix, _, digits = node.partition("-")
        return int(digits) if prefix == "store" and digits.isdecimal() else 0

    def name_of(self, store_id: int) -> str:
        return f"store-{store_id}" if store_id else ""


NO_NAMES = Names(())
"""For messages that contain no node names."""

TIKV_NAMES: Mapping[str, tuple[str, ...]] = {
    "actual": ("actual_store_id", "store_peer_id"),
    "commit_ts": ("commit_version",),
    "conf_version": ("conf_ver",),
    "conflict_start_ts": ("conflict_ts",),
    "count": ("split_count",),
    "down": ("down_peers",),
    "end": ("end_key",),
    "epoch": ("region_epoch",),
    "exclude_tombstone": ("exclude_tombstone_stores",),
    "for_update_ts": ("lock_for_update_ts",),
    "key": ("region_key",),
    "keys": ("approximate_keys",),
    "kind": ("op", "lock_type", "change_type"),
    "lock": ("lock_info",),
    "peer_ids": ("new_peer_ids",),
    "pending": ("pending_peers",),
    "primary": ("primary_lock", "primary_key"),
    "receiving_snapshots": ("receiving_snap_count",),
    "region_id": ("new_region_id",),
    "safe_point": ("new_safe_point",),
    "size_bytes": ("approximate_size",),
    "start": ("start_key",),
    "start_ts": ("start_version", "lock_version"),
    "ttl_ms": ("lock_ttl", "advise_lock_ttl"),
    "wait_ms": ("wait_timeout",),
    "wanted": ("request_store_id", "request_peer_id"),
    "whole": ("contain_all_key_range",),
}
"""Maps a minitikv field name to its alternative names in TiKV's messages."""

Fields = Mapping[str, Any]


class UnsupportedMessage(Exception):
    """A message cannot be converted, usually because it uses an unsupported feature."""


class Field(NamedTuple):
    """Converts fields that differ between a struct and its message.

    Attributes:
        write: maps (struct, names) to fields of the protobuf message.
        read: maps (protobuf message, names) to fields of the struct. May raise UnsupportedMessage.
        struct_fields: the names of the struct fields that it converts.
    """

    write: Callable[[Any, Names], Fields]
    read: Callable[[Any, Names], Fields]
    struct_fields: tuple[str, ...] = ()


def _nothing(_: Any, __: Names) -> Fields:
    return {}


class Codec:
    """Converts a struct to its protobuf message and back.

    Args:
        fields: converters for the fields that differ.
        error_field: the converter for errors. A message with an error contains nothing else.

    Raises:
        TypeError: the message is missing one of the struct's fields.
    """

    def __init__(
        self,
        kind: type[Any],
        message_class: Any,
        *fields: Field,
        error_field: Field | None = None,
    ) -> None:
        self.kind = kind
        self.message_class = message_class
        self._error_field = error_field
        self._plain_fields: list[tuple[str, str]] = []
        """(struct field, message field) pairs whose values need no conversion."""
        covered = {name for field in fields for name in field.struct_fields}
        covered |= set() if error_field is None else set(error_field.struct_fields)
        derived_fields = [
            self._derive_field(field)
            for field in msgspec.structs.fields(kind)
            if field.name not in covered
        ]
        all_fields = [*fields, *(field for field in derived_fields if field is not None)]
        self._writers = [field.write for field in all_fields if field.write is not _nothing]
        self._readers = [field.read for field in all_fields if field.read is not _nothing]

    def _derive_field(self, field: Any) -> Field | None:
        """Derive a converter from the field's type. Return None if no conversion is needed."""
        name, hint = field.name, field.type
        wire_fields = self.message_class.DESCRIPTOR.fields_by_name
        wire_name = next(
            (alias for alias in (name, *TIKV_NAMES.get(name, ())) if alias in wire_fields), ""
        )
        if not wire_name:
            message_name = self.message_class.DESCRIPTOR.full_name
            raise TypeError(
                f"internal error: cannot convert the attribute {name} of {self.kind.__name__}, "
                f"because the protobuf message {message_name} has no matching field"
            )
        is_tuple = get_origin(hint) is tuple
        inner = next((arg for arg in get_args(hint) if arg is not type(None)), hint)
        if wire_fields[wire_name].message_type is not None:
            inner_codec = codec_for(inner, class_of(wire_fields[wire_name].message_type))
            if is_tuple:
                return repeated(name, inner_codec, wire_name)
            return nested(name, inner_codec, wire_name, required=field.required)
        if isinstance(inner, type) and issubclass(inner, enum.IntEnum):
            make_field = _repeated_enum_field if is_tuple else _enum_field
            return make_field(name, inner, wire_name)
        if is_tuple:
            return Field(
                lambda struct, _: {wire_name: getattr(struct, name)},
                lambda wire, _: {name: tuple(getattr(wire, wire_name))},
            )
        self._plain_fields.append((name, wire_name))
        return None

    def to_wire(self, struct: Any, names: Names) -> Any:
        """Convert a struct to a protobuf message."""
        if self._error_field is not None and (error := self._error_field.write(struct, names)):
            return self.message_class(**error)
        fields = {wire_name: getattr(struct, name) for name, wire_name in self._plain_fields}
        for write in self._writers:
            fields.update(write(struct, names))
        return self.message_class(**fields)

    def from_wire(self, wire: Any, names: Names) -> Any:
        """Convert a protobuf message to a struct.

        Raises:
            UnsupportedMessage: the message uses a feature that minitikv does not support.
        """
        if self._error_field is not None and (error := self._error_field.read(wire, names)):
            return self.kind(**error)
        fields = {name: getattr(wire, wire_name) for name, wire_name in self._plain_fields}
        for read in self._readers:
            fields.update(read(wire, names))
        return self.kind(**fields)


@functools.cache
def codec_for(kind: Any, message_class: Any) -> Codec:
    """Return the codec for a struct and a message that differ only in field names."""
    return Codec(kind, message_class)


def class_of(message_type: Any) -> Any:
    """Return the protobuf message class for a descriptor."""
    return message_type._concrete_class


class Method(NamedTuple):
    """One method of a gRPC service.

    Attributes:
        path: the method's full path.
        batch_name: its name in a BatchCommands stream, or empty if it is never batched.
    """

    path: str
    request: Codec
    reply: Codec
    batch_name: str = ""


# -- fields --------------------------------------------------------------------------------------


def _enum_field(name: str, kind: type[enum.IntEnum], wire_name: str) -> Field:
    """Convert an enum that has the same numbers in protobuf."""
    return Field(
        lambda struct, _: {wire_name: int(getattr(struct, name))},
        lambda wire, _: {name: enum_member(kind, getattr(wire, wire_name))},
    )


def _repeated_enum_field(name: str, kind: type[enum.IntEnum], wire_name: str) -> Field:
    return Field(
        lambda struct, _: {wire_name: [int(item) for item in getattr(struct, name)]},
        lambda wire, _: {
            name: tuple(enum_member(kind, item) for item in getattr(wire, wire_name))
        },
    )


def enum_member(kind: type[enum.IntEnum], number: int) -> enum.IntEnum:
    """Return the enum member with this number.

    Raises:
        UnsupportedMessage: there is no such member.
    """
    try:
        return kind(number)
    except ValueError:
        raise UnsupportedMessage(
            f"minitikv does not support the value {number} for the enum {kind.__name__}"
        ) from None


def nested(name: str, inner: Codec, wire_name: str = "", *, required: bool = False) -> Field:
    """Convert a nested struct. If it is absent and not ``required``, use the default."""
    wire_name = wire_name or name

    def write(struct: Any, names: Names) -> Fields:
        value = getattr(struct, name)
        return {} if value is None else {wire_name: inner.to_wire(value, names)}

    def read(wire: Any, names: Names) -> Fields:
        if not wire.HasField(wire_name):
            if required:
                raise UnsupportedMessage(
                    f"{type(wire).__name__} is missing the required field {wire_name}"
                )
            return {}
        return {name: inner.from_wire(getattr(wire, wire_name), names)}

    return Field(write, read, (name,))


def repeated(name: str, inner: Codec, wire_name: str = "") -> Field:
    """Convert between a tuple of structs and a repeated message."""
    wire_name = wire_name or name
    return Field(
        lambda struct, names: {
            wire_name: [inner.to_wire(item, names) for item in getattr(struct, name)]
        },
        lambda wire, names: {
            name: tuple(inner.from_wire(item, names) for item in getattr(wire, wire_name))
        },
        (name,),
    )


def repeated_pairs(
    name: str, message_class: Any, first: str, second: str, wire_name: str = ""
) -> Field:
    """Convert between a tuple of pairs and a repeated message with two fields."""
    wire_name = wire_name or name
    return Field(
        lambda struct, _: {
            wire_name: [
                message_class(**{first: a, second: b}) for a, b in getattr(struct, name)
            ]
        },
        lambda wire, _: {
            name: tuple(
                (getattr(pair, first), getattr(pair, second))
                for pair in getattr(wire, wire_name)
            )
        },
        (name,),
    )


def custom(
    field_names: str, write: Callable[[Any], Fields], read: Callable[[Any], Fields]
) -> Field:
    """Convert fields with custom functions that do not need node names.

    Args:
        field_names: the struct's field names, separated by spaces.
    """
    return Field(
        lambda struct, _: write(struct), lambda wire, _: read(wire), tuple(field_names.split())
    )


def constant(wire_name: str, value: Any) -> Field:
    """Declare a message field that is always written with this value and never read."""
    return Field(lambda _, __: {wire_name: value}, _nothing)


def unsupported_field(wire_name: str, reason: str) -> Field:
    """Declare an unsupported message field. Messages that set it are rejected."""

    def read(wire: Any, _: Names) -> Fields:
        value = getattr(wire, wire_name)
        if any(value) if hasattr(value, "append") else value:  # a repeated field, or one value
            raise UnsupportedMessage(reason)
        return {}

    return Field(_nothing, read)


def omitted(*field_names: str) -> Field:
    """Declare struct fields that only minitikv's nodes use and that TiKV's protocol omits."""
    return Field(_nothing, _nothing, field_names)
