"""MongoDB wire messages (OP_MSG and legacy OP_QUERY) and SCRAM-SHA-256 login (RFC 5802).

https://www.mongodb.com/docs/manual/reference/mongodb-wire-protocol/
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
import struct
from typing import Any, Final

import bson
import msgspec
from pymongo.saslprep import saslprep

# -- messages ----------------------------------------------------------------------------------


HEADER: Final = 16
MESSAGE_BYTES_MAX: Final = 48_000_000
_REPLY, _QUERY, _MSG = 1, 2004, 2013
_CHECKSUM, _MORE_TO_COME = 1, 2
_LENIENT: Final[bson.CodecOptions[dict[str, Any]]] = bson.CodecOptions(
    datetime_conversion=bson.DatetimeConversion.DATETIME_CLAMP,
    unicode_decode_error_handler="replace",
)


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A command from a client.

    Attributes:
        number: the request ID, which the reply echoes.
        code: the opcode, which determines the format of the reply.
        command: the command document, merged with the message's document sequences.
        wants_reply: False for an unacknowledged write.
        is_exact: False if decoding altered a value, in which case the command must be rejected.
    """

    number: int
    code: int
    command: dict[str, Any]
    wants_reply: bool = True
    is_exact: bool = True


def size_of(header: bytes) -> int:
    """Return the size of the message body that follows this header.

    Raises:
        ValueError: the header is invalid, or the message is too large.
    """
    size = int(struct.unpack_from("<i", header)[0])
    if not HEADER < size <= MESSAGE_BYTES_MAX:
        raise ValueError(f"invalid message size of {size} bytes")
    return size - HEADER


def request(header: bytes, body: bytes) -> Request:
    """Parse a message.

    Raises:
        ValueError: the message is malformed or has an unsupported opcode.
    """
    _, number, _, code = struct.unpack("<iiii", header)
    try:
        if code == _QUERY:
            end = body.index(b"\0", 4)
            [command], is_exact = _decode(body[end + 9 :])
            command.setdefault("$db", body[4:end].decode().partition(".")[0])
            return Request(number=number, code=code, command=command, is_exact=is_exact)
        if code == _MSG:
            flags = struct.unpack_from("<I", body)[0]
            end = len(body) - (4 if flags & _CHECKSUM else 0)
            command, is_exact = _sections(body[4:end])
            return Request(
                number=number,
                code=code,
                command=command,
                wants_reply=not flags & _MORE_TO_COME,
                is_exact=is_exact,
            )
    except (bson.errors.BSONError, struct.error, IndexError, RecursionError) as error:
        raise ValueError(f"malformed message: {error}") from None
    raise ValueError(f"unsupported opcode {code}")


def _decode(data: bytes) -> tuple[list[dict[str, Any]], bool]:
    """Decode consecutive documents, and return whether they re-encode to the same bytes.

    PyMongo drops duplicate fields, converts deprecated types, and clamps dates to the years 1 to
    9999.
    """
    documents = bson.decode_all(data, _LENIENT)
    # Each document is nested, because ``encode`` moves a top-level ``_id`` to the front.
    again = b"".join(bson.encode({"": document})[6:-1] for document in documents)
    return documents, again == data


def _sections(data: bytes) -> tuple[dict[str, Any], bool]:
    command: dict[str, Any] = {}
    sequences: dict[str, Any] = {}
    offset, all_exact = 0, True
    while offset < len(data):
        kind, size = data[offset], struct.unpack_from("<i", data, offset + 1)[0]
        section = data[offset + 1 : offset + 1 + size]
        if size < 5 or len(section) < size or kind > 1:
            raise ValueError("malformed message section")
        if kind == 0:
            [command], is_exact = _decode(section)
        else:
            name, _, documents = section[4:].partition(b"\0")
            sequences[name.decode()], is_exact = _decode(documents)
        all_exact &= is_exact
        offset += 1 + size
    return {**command, **sequences}, all_exact and command.keys().isdisjoint(sequences)


def reply(to: Request, document: dict[str, Any]) -> bytes:
    """Encode the reply to a request."""
    data = bson.encode(document)
    if to.code == _QUERY:
        code, body = _REPLY, struct.pack("<iqii", 8, 0, 0, 1) + data
    else:
        code, body = _MSG, struct.pack("<IB", 0, 0) + data
    return struct.pack("<iiii", HEADER + len(body), 0, to.number, code) + body


# -- SCRAM-SHA-256 -----------------------------------------------------------------------------


_ITERATIONS: Final = 15_000


class Password:
    """The salted SCRAM credentials for a password."""

    def __init__(self, password: str) -> None:
        self.salt = secrets.token_bytes(28)
        prepared = str(saslprep(password)).encode()
        salted = hashlib.pbkdf2_hmac("sha256", prepared, self.salt, _ITERATIONS)
        self.stored_key = hashlib.sha256(_sign(salted, b"Client Key")).digest()
        self.server_key = _sign(salted, b"Server Key")


class Login:
    """The SCRAM exchange on one connection.

    Attributes:
        is_proven: whether the client has authenticated.
    """

    def __init__(self, password: Password) -> None:
        self._password = password
        self._messages = b""
        self._nonce = b""
        self.is_proven = False

    def start(self, first: bytes) -> bytes:
        """Return the response to the client-first message, ``n,,n=USER,r=NONCE``.

        Raises:
            ValueError: the message is malformed.
        """
        _, _, bare = first.split(b",", 2)
        self._nonce = _fields(bare)[b"r"] + secrets.token_hex(16).encode()
        salt = base64.b64encode(self._password.salt)
        response = b"r=%b,s=%b,i=%d" % (self._nonce, salt, _ITERATIONS)
        self._messages = bare + b"," + response
        return response

    def finish(self, final: bytes) -> bytes:
        """Verify the client's proof (``c=biws,r=NONCE,p=PROOF``) and return the server signature.

        Raises:
            ValueError: the proof is incorrect, or the message is malformed.
        """
        fields, (without_proof, _, _) = _fields(final), final.rpartition(b",p=")
        messages = self._messages + b"," + without_proof
        signature = _sign(self._password.stored_key, messages)
        proof = base64.b64decode(fields.get(b"p", b""))
        key = bytes(a ^ b for a, b in zip(proof, signature, strict=True))
        is_right = hmac.compare_digest(hashlib.sha256(key).digest(), self._password.stored_key)
        if not self._nonce or fields.get(b"r") != self._nonce or not is_right:
            raise ValueError("incorrect password")
        self.is_proven = True
        return b"v=" + base64.b64encode(_sign(self._password.server_key, messages))


def _sign(key: bytes, message: bytes) -> bytes:
    return hmac.digest(key, message, "sha256")


def _fields(message: bytes) -> dict[bytes, bytes]:
    """Parse ``a=1,b=2`` into a dict. Raise ValueError if a part has no name."""
    return dict(part.split(b"=", 1) for part in message.split(b","))
