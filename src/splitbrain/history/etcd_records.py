"""The records in the ``operations.json`` files of etcd's robustness reports.

An unknown field or request is rejected, because it could change what the request writes.
"""

from __future__ import annotations

from typing import Any, Literal

import msgspec
from msgspec import field


class _Strict(msgspec.Struct, rename="pascal", forbid_unknown_fields=True, frozen=True):
    pass


class Value(_Strict, frozen=True):
    """A short value, or the hash of a long one."""

    value: str = ""
    hash: int = 0

    @property
    def text(self) -> str:
        """The value in one form, although transactions record long values and reads hash them."""
        data = self.value.encode()
        if not self.hash and len(data) < 20:
            return self.value
        digest = 0x811C9DC5  # FNV-1a
        for byte in data:
            digest = (digest ^ byte) * 0x01000193 & 0xFFFFFFFF
        return f"#{self.hash or digest}"


class Range(_Strict, frozen=True):
    start: str = ""
    end: str = ""
    limit: int = 0
    keys_only: bool = False
    revision: int = 0


class Put(_Strict, frozen=True):
    key: str = ""
    value: Value = Value()
    lease_id: int = field(default=0, name="LeaseID")


class Delete(_Strict, frozen=True):
    key: str = ""


class Access(_Strict, frozen=True):
    """One operation of a transaction."""

    type: Literal["range-operation", "put-operation", "delete-operation"]
    range: Range = Range()
    put: Put = Put()
    delete: Delete = Delete()

    @property
    def key(self) -> str:
        if self.type == "range-operation":
            return self.range.start
        return self.put.key if self.type == "put-operation" else self.delete.key


class Condition(_Strict, frozen=True):
    key: str = ""
    expected_revision: int = 0
    expected_version: int = 0


class Txn(_Strict, frozen=True):
    conditions: list[Condition] | None = None
    on_success: list[Access] | None = field(default=None, name="OperationsOnSuccess")
    on_failure: list[Access] | None = field(default=None, name="OperationsOnFailure")


class Lease(_Strict, frozen=True):
    lease_id: int = field(default=0, name="LeaseID")


class Request(_Strict, frozen=True):
    type: Literal["range", "txn", "leaseGrant", "leaseRevoke", "defragment", "compact"]
    range: Range | None = None
    txn: Txn | None = None
    lease_grant: Lease | None = None
    lease_revoke: Lease | None = None
    defragment: Any = None
    compact: Any = None

    def __post_init__(self) -> None:
        bodies = {"range": self.range, "txn": self.txn, "leaseRevoke": self.lease_revoke}
        if any((body is None) == (name == self.type) for name, body in bodies.items()):
            raise ValueError(f"the fields of the request do not match its type, {self.type}")


class Pair(_Strict, frozen=True):
    key: str
    value: Value = Value()
    revision: int = field(default=0, name="ModRevision")
    version: int = 0


class Result(_Strict, frozen=True):
    pairs: list[Pair] | None = field(default=None, name="KVs")
    count: int = 0
    deleted: int = 0


class TxnResponse(_Strict, frozen=True):
    failure: bool = False
    results: list[Result] | None = None


class Response(_Strict, frozen=True):
    range: Result | None = None
    txn: TxnResponse | None = None
    lease_grant: Any = None
    lease_revoke: Any = None
    defragment: Any = None
    compact: Any = None
    revision: int = 0
    error: str = ""
    client_error: str = ""
    partial_response: bool = False
    persisted: bool = False
    persisted_revision: int = 0
    member: Any = field(default=None, name="member-id")


class Record(_Strict, frozen=True):
    """A request and its response. ``metadata`` is a copy of the response."""

    input: Request
    output: Response
    call: int
    end: int = field(name="Return")
    client_id: int = 0
    metadata: Any = None

    def __post_init__(self) -> None:
        if self.is_unknown:
            return
        if self.end < self.call:
            raise ValueError("the return time is before the call time")
        expected_results = 1 if self.input.range else len(self.accesses)
        if len(self.results) != expected_results:
            raise ValueError("the response does not have one result for each operation")

    @property
    def is_unknown(self) -> bool:
        output = self.output
        return bool(
            output.error or output.client_error or output.partial_response or output.persisted
        )

    @property
    def took_failure_branch(self) -> bool:
        return self.output.txn is not None and self.output.txn.failure

    @property
    def accesses(self) -> list[Access]:
        """The operations that the transaction performed, or may have performed."""
        txn = self.input.txn or Txn()
        if self.is_unknown:
            return [*(txn.on_success or ()), *(txn.on_failure or ())]
        branch = txn.on_failure if self.took_failure_branch else txn.on_success
        return branch or []

    @property
    def results(self) -> list[Result]:
        if self.output.txn is not None:
            return self.output.txn.results or []
        return [] if self.output.range is None else [self.output.range]

    @property
    def may_write(self) -> bool:
        writes = (access.type != "range-operation" for access in self.accesses)
        return self.input.lease_revoke is not None or any(writes)
