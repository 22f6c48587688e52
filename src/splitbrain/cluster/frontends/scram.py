"""The server's side of SCRAM-SHA-256 (RFC 5802), the login of MongoDB's drivers."""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
from typing import Final

from pymongo.saslprep import saslprep

_ITERATIONS: Final = 15_000


class Password:
    """One password, as a server stores it."""

    def __init__(self, password: str) -> None:
        self.salt = secrets.token_bytes(28)
        prepared = str(saslprep(password)).encode()
        salted = hashlib.pbkdf2_hmac("sha256", prepared, self.salt, _ITERATIONS)
        self.stored_key = hashlib.sha256(_sign(salted, b"Client Key")).digest()
        self.server_key = _sign(salted, b"Server Key")


class Login:
    """The login of one connection.

    Attributes:
        is_proven: the client knows the password.
    """

    def __init__(self, password: Password) -> None:
        self._password = password
        self._messages = b""
        self._nonce = b""
        self.is_proven = False

    def start(self, first: bytes) -> bytes:
        """Answer the client's first message, ``n,,n=USER,r=NONCE``.

        Raises:
            ValueError: it is malformed.
        """
        _, _, bare = first.split(b",", 2)
        self._nonce = _fields(bare)[b"r"] + secrets.token_hex(16).encode()
        salt = base64.b64encode(self._password.salt)
        answer = b"r=%b,s=%b,i=%d" % (self._nonce, salt, _ITERATIONS)
        self._messages = bare + b"," + answer
        return answer

    def finish(self, final: bytes) -> bytes:
        """Check the proof, ``c=biws,r=NONCE,p=PROOF``; the answer proves that the server knows it, too.

        Raises:
            ValueError: the proof is wrong, or the message is malformed.
        """
        fields, (without_proof, _, _) = _fields(final), final.rpartition(b",p=")
        messages = self._messages + b"," + without_proof
        signature = _sign(self._password.stored_key, messages)
        proof = base64.b64decode(fields.get(b"p", b""))
        key = bytes(a ^ b for a, b in zip(proof, signature, strict=True))
        is_right = hmac.compare_digest(hashlib.sha256(key).digest(), self._password.stored_key)
        if not self._nonce or fields.get(b"r") != self._nonce or not is_right:
            raise ValueError("the password is wrong")
        self.is_proven = True
        return b"v=" + base64.b64encode(_sign(self._password.server_key, messages))


def _sign(key: bytes, message: bytes) -> bytes:
    return hmac.digest(key, message, "sha256")


def _fields(message: bytes) -> dict[bytes, bytes]:
    """The parts of ``a=1,b=2`` by name; ValueError if one has no name."""
    return dict(part.split(b"=", 1) for part in message.split(b","))
