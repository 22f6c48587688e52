"""The allowlist of MongoDB commands, their fields and the permitted values."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import bson

from splitbrain.cluster.frontends.mql.errors import (
    BAD_VALUE,
    INVALID_OPTIONS,
    MongoError,
    Unsupported,
    bad_operand,
    not_among,
)
from splitbrain.cluster.frontends.mql.values import as_integer, depth_of, encoded, plain

Command: TypeAlias = Mapping[str, Any]

WRITE_BATCH_MAX: Final = 10_000
WRITES: Final = {"insert": "documents", "update": "updates", "delete": "deletes"}
"""Maps each write command to the field that holds its items."""

_SCRIPTS: Final = "system.js"
"""The only system collection that MongoDB lets clients write and drop like any other."""
_DEPTH_MAX: Final = 190
_DATABASE_BYTES_MAX: Final = 63
_NAMESPACE_BYTES_MAX: Final = 255
_UNAUTHORIZED, _COMMAND_NOT_FOUND, _NOT_IN_TRANSACTION, _UNKNOWN_FIELD = 13, 59, 263, 40415


class _Rule(NamedTuple):
    """The values that a field accepts.

    Attributes:
        description: describes the values in error messages. It is empty for an unsupported option,
            which accepts only its default value.
        accepts: tests a value, and may raise a more specific error.
        is_nullable: whether null is the same as omitting the field.
    """

    description: str
    accepts: Callable[[Any], object]
    is_nullable: bool = False


_Fields: TypeAlias = Mapping[str, _Rule]


def _check(subject: str, document: Any, fields: _Fields, required: Sequence[str] = ()) -> bool:
    """Check the fields of a document, and remove those whose null value means that they are unset."""
    if not isinstance(document, dict):
        raise bad_operand(subject, document, "a document")
    for name, value in [*document.items()]:
        rule = fields.get(name)
        if rule is not None and rule.is_nullable and value is None:
            del document[name]
            continue
        if rule is not None and rule.accepts(value):
            continue
        if rule is not None and rule.description:
            raise bad_operand(f"{name} in {subject}", value, rule.description)
        names = (
            other for other in fields if fields[other].description and other not in _COMMON
        )
        raise not_among(f"the field {name!r:.40} in {subject}", names, _UNKNOWN_FIELD)
    for name in required:
        if name not in document:
            raise Unsupported(
                f"{subject} without the field {name!r}", "add the missing field", BAD_VALUE
            )
    return True


def _one_of(*values: Any) -> _Rule:
    allowed = set(map(encoded, values))
    return _Rule(" or ".join(map(repr, values)), lambda value: encoded(value) in allowed)


def _default_only(*values: Any) -> _Rule:
    return _Rule("", _one_of(*values).accepts)


def _nullable(rule: _Rule) -> _Rule:
    return rule._replace(is_nullable=True)


def _count(end: int) -> _Rule:
    return _Rule(
        f"an integer from 0 to {end - 1}",
        lambda value: (
            not isinstance(value, bson.Decimal128)
            and (number := as_integer(value)) is not None
            and 0 <= number < end
        ),
    )


def _document(subject: str, fields: _Fields, *required: str) -> _Rule:
    return _Rule("a document", lambda value: _check(subject, value, fields, required))


def _batch(item: _Rule, least: int = 1) -> _Rule:
    return _Rule(
        f"an array of {least} to {WRITE_BATCH_MAX:,} documents",
        lambda items: (
            isinstance(items, list)
            and least <= len(items) <= WRITE_BATCH_MAX
            and all(map(item.accepts, items))
        ),
    )


_ANY: Final = _Rule("any value", lambda _: True)
_DOCUMENT: Final = _Rule("a document", lambda value: isinstance(value, dict))
_ARRAY: Final = _Rule("an array", lambda value: isinstance(value, list))
_BOOLEAN: Final = _one_of(True, False)
_FALSE, _EMPTY, _NO_ITEMS = _default_only(False), _default_only({}), _default_only([])
_NULL, _NULL_OR_EMPTY = _nullable(_default_only()), _nullable(_EMPTY)
_OFF: Final = _nullable(_default_only(False, 0))
_FLAG: Final = _nullable(_one_of(True, False, 1, 0))
_ONE: Final = _Rule("1", lambda value: as_integer(value) == 1)
_COLLECTION: Final = _Rule("a name", lambda name: type(name) is str)
_UUID: Final = _Rule(
    "a UUID", lambda value: getattr(value, "subtype", 0) == 4 and len(value) == 16
)
_SESSION: Final = _document("lsid", {"id": _UUID}, "id")
_CURSOR: Final = _document("cursor", {"batchSize": _count(2**31)})


def _read_concern(*levels: str) -> _Rule:
    def accepts(value: Any) -> bool:
        if isinstance(value, dict) and "atClusterTime" in value:
            raise Unsupported(
                "reading in a snapshot session (atClusterTime)",
                "use a transaction to get a consistent snapshot",
            )
        return _check("readConcern", value, {"level": _one_of(*levels)})

    return _Rule("a document", accepts, is_nullable=True)


_READ_LEVELS: Final = ("local", "available", "majority", "linearizable")
_WRITE_CONCERN: Final = _nullable(
    _document(
        "writeConcern",
        {
            "w": _Rule(
                "0, 1 or 'majority' (every write is replicated to a majority)",
                lambda value: _count(2).accepts(value) or _one_of("majority").accepts(value),
            ),
            "j": _FLAG,
            "fsync": _FLAG,
            "wtimeout": _nullable(
                _Rule(
                    "a number of milliseconds",
                    lambda value: (
                        type(value) in (int, float, bson.Int64) and 0 <= value < 2**31
                    ),
                )
            ),
        },
    )
)
_READ_PREFERENCE: Final = _document(
    "$readPreference",
    {
        "mode": _one_of(
            "primary", "primaryPreferred", "secondary", "secondaryPreferred", "nearest"
        ),
        "tags": _ARRAY,
        "hedge": _document("hedge", {"enabled": _BOOLEAN}),
        "maxStalenessSeconds": _Rule(
            "at least 90", lambda value: (as_integer(value) or 0) >= 90
        ),
    },
    "mode",
)
_COMMON: Final[_Fields] = {
    "$db": _Rule("a name", lambda name: type(name) is str),
    "lsid": _SESSION,
    "txnNumber": _Rule("a long", lambda value: type(value) is bson.Int64 and value >= 0),
    "autocommit": _one_of(False),
    "startTransaction": _one_of(True),
    "$readPreference": _nullable(_READ_PREFERENCE),
    "$clusterTime": _document(
        "$clusterTime", {"clusterTime": _ANY, "signature": _DOCUMENT}, "clusterTime"
    ),
    "readConcern": _read_concern("local"),
    "maxTimeMS": _nullable(_count(2**31)),
    "comment": _ANY,
    "apiVersion": _nullable(_one_of("1")),
    "apiStrict": _nullable(_BOOLEAN),
    "apiDeprecationErrors": _nullable(_BOOLEAN),
}
_WRITE: Final[_Fields] = {
    "ordered": _nullable(_BOOLEAN),
    "bypassDocumentValidation": _OFF,
    "bypassEmptyTsReplacement": _FALSE,
    "writeConcern": _WRITE_CONCERN,
}
_NO_OPTIONS: Final[_Fields] = {"hint": _EMPTY, "collation": _NULL_OR_EMPTY}
_UPDATE: Final = _document(
    "an update",
    {
        "q": _DOCUMENT,
        "u": _Rule("a document", lambda value: isinstance(value, dict | list)),
        "upsert": _nullable(_BOOLEAN),
        "multi": _nullable(_BOOLEAN),
        "arrayFilters": _nullable(_NO_ITEMS),
        "sort": _NULL_OR_EMPTY,
        "c": _NULL,
        **_NO_OPTIONS,
    },
    "q",
    "u",
)
_DELETE: Final = _document(
    "a delete", {"q": _DOCUMENT, "limit": _count(2), **_NO_OPTIONS}, "q", "limit"
)

_COMMANDS: Final[Mapping[str, _Fields]] = {
    "find": {
        "find": _COLLECTION,
        **dict.fromkeys(("filter", "projection", "sort"), _DOCUMENT),
        **dict.fromkeys(("skip", "limit", "batchSize"), _nullable(_count(2**63))),
        "singleBatch": _BOOLEAN,
        "readConcern": _read_concern(*_READ_LEVELS, "snapshot"),
        **dict.fromkeys(("allowDiskUse", "allowPartialResults", "noCursorTimeout"), _FALSE),
        **dict.fromkeys(("tailable", "awaitData", "returnKey", "showRecordId"), _FALSE),
        **dict.fromkeys(("oplogReplay", "readOnce"), _FALSE),
        **dict.fromkeys(("hint", "collation", "min", "max"), _EMPTY),
        "writeConcern": _NULL,
        "let": _NULL_OR_EMPTY,
    },
    "aggregate": {
        "aggregate": _COLLECTION,
        "pipeline": _ARRAY,
        "cursor": _CURSOR,
        "allowDiskUse": _BOOLEAN,
        "bypassDocumentValidation": _OFF,
        "explain": _FALSE,
        "readConcern": _read_concern(*_READ_LEVELS, "snapshot"),
        "writeConcern": _WRITE_CONCERN,
        "let": _NULL_OR_EMPTY,
        **_NO_OPTIONS,
    },
    "count": {
        "count": _COLLECTION,
        "query": _Rule("a document", lambda value: value is None or isinstance(value, dict)),
        "skip": _Rule("", _count(1).accepts, is_nullable=True),
        "limit": _Rule("", _count(1).accepts),
        "fields": _Rule("", _ANY.accepts),  # MongoDB ignores it
        "readConcern": _read_concern(*_READ_LEVELS),
        **_NO_OPTIONS,
    },
    "insert": {"insert": _COLLECTION, "documents": _batch(_DOCUMENT), **_WRITE},
    "update": {
        "update": _COLLECTION,
        "updates": _batch(_UPDATE),
        "let": _NULL_OR_EMPTY,
        **_WRITE,
    },
    "delete": {
        "delete": _COLLECTION,
        "deletes": _batch(_DELETE),
        "let": _NULL_OR_EMPTY,
        **_WRITE,
    },
    "create": {
        "create": _COLLECTION,
        "capped": _OFF,
        "clusteredIndex": _default_only(False, 0),
        "flags": _nullable(_default_only(0)),
        **dict.fromkeys(("validator", "storageEngine", "indexOptionDefaults"), _NULL_OR_EMPTY),
        **dict.fromkeys(
            ("size", "max", "collation", "timeseries", "viewOn", "pipeline"), _NULL
        ),
        **dict.fromkeys(
            ("validationLevel", "validationAction", "expireAfterSeconds", "temp"), _NULL
        ),
        "writeConcern": _WRITE_CONCERN,
    },
    "drop": {"drop": _COLLECTION, "writeConcern": _WRITE_CONCERN},
    "dropDatabase": {"dropDatabase": _ONE, "writeConcern": _WRITE_CONCERN},
    "listCollections": {
        "listCollections": _ANY,
        "filter": _nullable(_DOCUMENT),
        "cursor": _nullable(_CURSOR),
        **dict.fromkeys(("nameOnly", "authorizedCollections"), _nullable(_BOOLEAN)),
    },
    "listDatabases": {
        "listDatabases": _ANY,
        "filter": _DOCUMENT,
        **dict.fromkeys(("nameOnly", "authorizedDatabases"), _BOOLEAN),
    },
    "commitTransaction": {"commitTransaction": _ANY, "writeConcern": _WRITE_CONCERN},
    "abortTransaction": {"abortTransaction": _ANY, "writeConcern": _WRITE_CONCERN},
    "endSessions": {"endSessions": _batch(_SESSION, 0), "writeConcern": _WRITE_CONCERN},
    "ping": {"ping": _ANY},
    **{name: {name: _ANY, "apiStrict": _FALSE} for name in ("buildInfo", "buildinfo")},
}
_ENDS: Final = ("commitTransaction", "abortTransaction")
_REQUIRED: Final = {
    "aggregate": ("pipeline", "cursor"),
    **{name: (items,) for name, items in WRITES.items()},
    **dict.fromkeys(_ENDS, ("autocommit",)),
}
_DEPENDENCIES: Final = {
    "txnNumber": "lsid",
    "autocommit": "txnNumber",
    "startTransaction": "autocommit",
    "apiStrict": "apiVersion",
    "apiDeprecationErrors": "apiVersion",
}
_TRANSACTION_LEVELS: Final = _read_concern("local", "majority", "snapshot")


def validated(command: Command) -> Command:
    """Check a command's fields and return it with plain values.

    Queries and updates are checked later, when they are compiled.

    Raises:
        MongoError: the command is invalid or not supported.
    """
    name = next(iter(command), "")
    if name not in _COMMANDS:
        raise MongoError(
            _COMMAND_NOT_FOUND,
            f"no such command: {name!r:.60}; the supported commands are {', '.join(_COMMANDS)}",
        )
    if depth_of(command) > _DEPTH_MAX:
        raise Unsupported(f"a command with more than {_DEPTH_MAX} levels of nesting")
    command = dict(plain(command))
    fields = {**_COMMON, **_COMMANDS[name]}
    if "startTransaction" in command:
        fields["readConcern"] = _TRANSACTION_LEVELS
    _check(name, command, fields, ("$db", *_REQUIRED.get(name, ())))
    for field, needed in _DEPENDENCIES.items():
        if field in command and needed not in command:
            raise Unsupported(f"setting {field!r} without also setting {needed!r}")
    if any("sort" in item and item.get("multi") for item in command.get("updates", ())):
        raise Unsupported("setting both sort and multi in an update", "remove sort")
    _check_namespace(command, name)
    _check_concerns(command)
    if "autocommit" in command:
        _check_in_transaction(command, name)
    elif "txnNumber" in command and name not in WRITES:
        raise Unsupported(f"passing txnNumber to the {name} command outside a transaction")
    return command


def _check_namespace(command: Command, name: str) -> None:
    database = command["$db"]
    if name in (*_ENDS, "listDatabases") and database != "admin":
        raise MongoError(
            _UNAUTHORIZED,
            f"the {name} command was sent to the wrong database; run it against the admin "
            "database",
        )
    if name == "dropDatabase" and database == "admin":
        raise Unsupported("dropping the admin database")
    if "autocommit" in command and (collection := collection_of(command)) is not None:
        if database == "admin":
            raise Unsupported("running a transaction in the admin database")
        if collection == _SCRIPTS:
            raise Unsupported(f"using the collection {_SCRIPTS} in a transaction")
        if error := name_error(database, collection):
            raise error


def collection_of(command: Command) -> str | None:
    """Return a validated command's collection, or None if it applies to a whole database."""
    name = next(iter(command))
    return command[name] if _COMMANDS[name][name] is _COLLECTION else None


def name_error(database: str, collection: str | None) -> Unsupported | None:
    """Return an error if MongoDB forbids or reserves the name, and otherwise None."""
    if (
        not re.fullmatch(r'[^/\\. "$\0]+', database)
        or len(database.encode()) > _DATABASE_BYTES_MAX
        or (database != "admin" and database.lower() in ("admin", "config", "local"))
    ):
        return Unsupported(
            f"the database name {database!r:.80}",
            f"a database name can have at most {_DATABASE_BYTES_MAX} bytes, cannot be config "
            'or local, and cannot contain spaces or any of these characters: /\\."$',
        )
    if collection is None:
        return None
    if collection != _SCRIPTS and not re.fullmatch(r"(?!\.|system\.)[^$\0]+", collection):
        return Unsupported(
            f"the collection name {collection!r:.80}",
            "a collection name cannot contain $, and cannot begin with '.' or 'system.'",
        )
    if len(f"{database}.{collection}".encode()) > _NAMESPACE_BYTES_MAX:
        return Unsupported(
            f"a combined database and collection name of more than {_NAMESPACE_BYTES_MAX} bytes"
        )
    return None


def _check_concerns(command: Command) -> None:
    concern, preference = command.get("writeConcern", {}), command.get("$readPreference", {})
    if concern.get("j") and concern.get("fsync"):
        raise Unsupported("setting both j and fsync in a write concern")
    if concern.get("w") == 0 and "txnNumber" in command:
        raise Unsupported(
            "an unacknowledged write (w: 0) in a transaction or as a retryable write"
        )
    if preference.get("mode") == "primary" and any(
        value != [] for name, value in preference.items() if name != "mode"
    ):
        raise Unsupported(
            "combining the read preference 'primary' with other read preference options"
        )


def _check_in_transaction(command: Command, name: str) -> None:
    if name not in (*WRITES, *_ENDS, "find", "aggregate", "create"):
        raise MongoError(_NOT_IN_TRANSACTION, f"{name} is not supported in a transaction")
    if "writeConcern" in command and name not in _ENDS:
        raise Unsupported(
            "setting a write concern on a single command inside a transaction",
            "set the write concern on the whole transaction instead",
            INVALID_OPTIONS,
        )
    if "readConcern" in command and "startTransaction" not in command:
        raise Unsupported(
            "setting a read concern after the first command of a transaction",
            code=INVALID_OPTIONS,
        )
    if "startTransaction" in command and name in _ENDS:
        raise Unsupported(f"starting a transaction with the {name} command")
