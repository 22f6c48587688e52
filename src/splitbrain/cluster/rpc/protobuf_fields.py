"""Codecs between our structs and protobuf messages.

    >>> from splitbrain.cluster.messages.txn import Mutation, MutationKind
    >>> from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
    >>> codec = codec_for(Mutation, kvrpcpb.Mutation)
    >>> wire = codec.to_wire(Mutation(MutationKind.DELETE, b"k"), NO_NAMES)
    >>> wire.op, wire.key
    (1, b'k')
    >>> codec.from_wire(wire, NO_NAMES)
    Mutation(kind=<MutationKind.DELETE: 1>, key=b'k', value=b'', assertion=<Assertion.NONE: 0>)

Most of a codec is derived from the struct's types and the message's descriptor; :data:`TIKV_NAMES`
lists fields that have another name in TiKV.  A :class:`Field` converts fields that differ otherwise.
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
    """The names of stores by their ids, which count from 1.

    The i-th name of the configuration is store i:

    >>> names = Names(("n1", "n2"))
    >>> names.id_of("n2"), names.name_of(1), names.name_of(9)
    (2, 'n1', '')

    The first region's peer on a store has the store's id.

    Args:
        nodes: names in the configuration's order.
        addresses: advertised host:port of each node, for replies that contain addresses.
    """

    def __init__(
        self, nodes: tuple[str, ...], addresses: Mapping[str, str] | None = None
    ) -> None:
        self.nodes = nodes
        self._addresses = addresses or {}
        self._ids = {node: store_id for store_id, node in enumerate(nodes, start=1)}

    def id_of(self, node: str) -> int:
        """A node's store id; 0 for a name that is not in the configuration."""
        return self._ids.get(node, 0)

    def name_of(self, store_id: int) -> str:
        """A store's name; empty for an id that is not in the configuration."""
        return self.nodes[store_id - 1] if 1 <= store_id <= len(self.nodes) else ""

    def address_of(self, node: str) -> str:
        """A store's advertised host:port, or empty."""
        return self._addresses.get(node, "")

    def peer(self, node: str) -> metapb.Peer | None:
        """The first region's peer on a store; None for a name that is not in the configuration."""
        store_id = self.id_of(node)
        return metapb.Peer(id=store_id, store_id=store_id) if store_id else None

    def region(
        self, conf_version: int = m.CONF_VERSION, version: int = m.REGION_VERSION
    ) -> metapb.Region:
        """The region before the first split, over all keys and all stores."""
        store_ids = range(1, len(self.nodes) + 1)
        return metapb.Region(
            id=m.REGION_ID,
            region_epoch=metapb.RegionEpoch(conf_ver=conf_version, version=version),
            peers=[metapb.Peer(id=store_id, store_id=store_id) for store_id in store_ids],
        )


class NumberedNames(Names):
    """Names for a cluster that assigns store ids itself, also to stores that join later.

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
"""Our field's name -> its names in TiKV's messages, if they do not use ours."""

Fields = Mapping[str, Any]


class UnsupportedMessage(Exception):
    """A message that minitikv cannot convert, usually because it lacks the requested feature."""


class Field(NamedTuple):
    """Converts fields that differ between struct and message.

    Attributes:
        write: (struct, names) -> fields of the protobuf message.
        read: (protobuf message, names) -> fields of the struct; may raise UnsupportedMessage.
        struct_fields: names of the struct's fields that it converts.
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
        error_field: converter for errors; a message with an error contains nothing else.

    Raises:
        TypeError: the message lacks one of the struct's fields.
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
        """(struct's field, message's field) for values that are equal on both sides."""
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
        """The converter that follows from the field's type; None if both sides have the same value."""
        name, hint = field.name, field.type
        wire_fields = self.message_class.DESCRIPTOR.fields_by_name
        wire_name = next(
            (alias for alias in (name, *TIKV_NAMES.get(name, ())) if alias in wire_fields), ""
        )
        if not wire_name:
            message_name = self.message_class.DESCRIPTOR.full_name
            raise TypeError(f"{self.kind.__name__}.{name} has no place in {message_name}")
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
        """The protobuf message for ``struct``."""
        if self._error_field is not None and (error := self._error_field.write(struct, names)):
            return self.message_class(**error)
        fields = {wire_name: getattr(struct, name) for name, wire_name in self._plain_fields}
        for write in self._writers:
            fields.update(write(struct, names))
        return self.message_class(**fields)

    def from_wire(self, wire: Any, names: Names) -> Any:
        """The struct for the protobuf message ``wire``.

        Raises:
            UnsupportedMessage: minitikv lacks a feature that it uses.
        """
        if self._error_field is not None and (error := self._error_field.read(wire, names)):
            return self.kind(**error)
        fields = {name: getattr(wire, wire_name) for name, wire_name in self._plain_fields}
        for read in self._readers:
            fields.update(read(wire, names))
        return self.kind(**fields)


@functools.cache
def codec_for(kind: Any, message_class: Any) -> Codec:
    """The codec of a struct and a message that differ only in the names of fields."""
    return Codec(kind, message_class)


def class_of(message_type: Any) -> Any:
    """The class of a protobuf message, by its descriptor."""
    return message_type._concrete_class


class Method(NamedTuple):
    """One method of a gRPC service.

    Attributes:
        path: its full path.
        batch_name: its name in a BatchCommands stream; empty if it is never sent there.
    """

    path: str
    request: Codec
    reply: Codec
    batch_name: str = ""


# -- fields --------------------------------------------------------------------------------------


def _enum_field(name: str, kind: type[enum.IntEnum], wire_name: str) -> Field:
    """An enumeration that has the same numbers in protobuf."""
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
    """The enumeration's member with this number.

    Raises:
        UnsupportedMessage: there is none.
    """
    try:
        return kind(number)
    except ValueError:
        raise UnsupportedMessage(f"minitikv has no {kind.__name__} number {number}") from None


def nested(name: str, inner: Codec, wire_name: str = "", *, required: bool = False) -> Field:
    """A nested struct.  If the message has none, the struct's default is used, unless ``required``."""
    wire_name = wire_name or name

    def write(struct: Any, names: Names) -> Fields:
        value = getattr(struct, name)
        return {} if value is None else {wire_name: inner.to_wire(value, names)}

    def read(wire: Any, names: Names) -> Fields:
        if not wire.HasField(wire_name):
            if required:
                raise UnsupportedMessage(f"a {type(wire).__name__} must have {wire_name}")
            return {}
        return {name: inner.from_wire(getattr(wire, wire_name), names)}

    return Field(write, read, (name,))


def repeated(name: str, inner: Codec, wire_name: str = "") -> Field:
    """A tuple of structs, which is a repeated message."""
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
    """A tuple of pairs, which is a repeated message with two fields."""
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
    """Fields with a conversion of their own, which needs no node names.

    ``field_names``: the struct's fields, separated by blanks.
    """
    return Field(
        lambda struct, _: write(struct), lambda wire, _: read(wire), tuple(field_names.split())
    )


def constant(wire_name: str, value: Any) -> Field:
    """A field that is always written, and never read."""
    return Field(lambda _, __: {wire_name: value}, _nothing)


def refuse(wire_name: str, reason: str) -> Field:
    """A field that is never written; messages that set it are refused."""

    def read(wire: Any, _: Names) -> Fields:
        value = getattr(wire, wire_name)
        if any(value) if hasattr(value, "append") else value:  # a repeated field, or one value
            raise UnsupportedMessage(reason)
        return {}

    return Field(_nothing, read)


def omitted(*field_names: str) -> Field:
    """Fields that only minitikv's own nodes use, and that TiKV's protocol does not have."""
    return Field(_nothing, _nothing, field_names)
