"""The records in the ``operations.json`` files of etcd's robustness reports.

An unknown field or request is rejected, because it could change what the request writes.
"""

from __future__ import annotations

from typing import Any, Literal

import msgspec
from msgspec import field


class _Strict(msgspec.Struct, rename="pascal", forbid_unknown_fields=True, frozen=True):
    pass


class EtcdValue(_Strict, frozen=True):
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


class EtcdRange(_Strict, frozen=True):
    start: str = ""
    end: str = ""
    limit: int = 0
    keys_only: bool = False
    revision: int = 0


class EtcdPut(_Strict, frozen=True):
    key: str = ""
    value: EtcdValue = EtcdValue()
    lease_id: int = field(default=0, name="LeaseID")


class EtcdDelete(_Strict, frozen=True):
    key: str = ""


class EtcdOperation(_Strict, frozen=True):
    """One operation of a transaction."""

    type: Literal["range-operation", "put-operation", "delete-operation"]
    range: EtcdRange = EtcdRange()
    put: EtcdPut = EtcdPut()
    delete: EtcdDelete = EtcdDelete()

    @property
    def key(self) -> str:
        if self.type == "range-operation":
            return self.range.start
        return self.put.key if self.type == "put-operation" else self.delete.key


class EtcdCondition(_Strict, frozen=True):
    key: str = ""
    expected_revision: int = 0
    expected_version: int = 0


class EtcdTxn(_Strict, frozen=True):
    conditions: list[EtcdCondition] | None = None
    on_success: list[EtcdOperation] | None = field(default=None, name="OperationsOnSuccess")
    on_failure: list[EtcdOperation] | None = field(default=None, name="OperationsOnFailure")


class EtcdLease(_Strict, frozen=True):
    lease_id: int = field(default=0, name="LeaseID")


class EtcdRequest(_Strict, frozen=True):
    type: Literal["range", "txn", "leaseGrant", "leaseRevoke", "defragment", "compact"]
    range: EtcdRange | None = None
    txn: EtcdTxn | None = None
    lease_grant: EtcdLease | None = None
    lease_revoke: EtcdLease | None = None
    defragment: Any = None
    compact: Any = None

    def __post_init__(self) -> None:
        bodies = {"range": self.range, "txn": self.txn, "leaseRevoke": self.lease_revoke}
        if any((body is None) == (name == self.type) for name, body in bodies.items()):
            raise ValueError(f"the fields of the request do not match its type, {self.type}")


class EtcdPair(_Strict, frozen=True):
    key: str
    value: EtcdValue = EtcdValue()
    revision: int = field(default=0, name="ModRevision")
    version: int = 0


class EtcdResult(_Strict, frozen=True):
    pairs: list[EtcdPair] | None = field(default=None, name="KVs")
    count: int = 0
    deleted: int = 0


class EtcdTxnResponse(_Strict, frozen=True):
    failure: bool = False
    results: list[EtcdResult] | None = None


class EtcdResponse(_Strict, frozen=True):
    range: EtcdResult | None = None
    txn: EtcdTxnResponse | None = None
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


class EtcdRecord(_Strict, frozen=True):
    """A request and its response. ``metadata`` is a copy of the response."""

    input: EtcdRequest
    output: EtcdResponse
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
    def accesses(self) -> list[EtcdOperation]:
        """The operations that the transaction performed, or may have performed."""
        txn = self.input.txn or EtcdTxn()
        if self.is_unknown:
            return [*(txn.on_success or ()), *(txn.on_failure or ())]
        branch = txn.on_failure if self.took_failure_branch else txn.on_success
        return branch or []

    @property
    def results(self) -> list[EtcdResult]:
        if self.output.txn is not None:
            return self.output.txn.results or []
        return [] if self.output.range is None else [self.output.range]

    @property
    def may_write(self) -> bool:
        writes = (access.type != "range-operation" for access in self.accesses)
        return self.input.lease_revoke is not None or any(writes)
