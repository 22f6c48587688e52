"""Reads the report of one of etcd's robustness tests, as a history of one register per key.

A report has a directory ``client-N`` for each client, whose ``operations.json`` holds one record per
request. Each request becomes the reads and writes that it implies for single keys, all of which
span the request's interval:

- A value is ``text@revision``, so that a read must also return the right modification revision. It
  is only the text if a put of that text has an unknown outcome.
- The writes of a key, and the reads of their values, must take effect in the order of their revisions.
- A range reads each key that it returned, and reads nil from the other keys that it covered.
- A condition on a key's revision compares the key with the value of that revision.
- A transaction with an unknown outcome may perform the writes of either branch.
- Revoking a lease deletes each value that was put with it, if the key still has that value.

If the requests are linearizable, so are these operations, and an anomaly is therefore real. The
converse does not hold, so the verdict counts everything that this view of the report leaves out.
"""

from __future__ import annotations

import math
import os
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.errors import MalformedFile
from splitbrain.history.etcd_records import (
    EtcdOperation,
    EtcdRange,
    EtcdRecord,
    EtcdResult,
    EtcdTxn,
)
from splitbrain.history.file_events import FileEvents, Remarks
from splitbrain.history.foreign_json import entries
from splitbrain.history.operation_records import Operation, events_of
from splitbrain.history.text import plain_file, read_utf8

_NO_WRITES: Final = ("leaseGrant", "defragment", "compact")
_REVISION: Final = "revision"
_ASSUMED: Final = (
    "each request is checked as its reads and writes of single keys (values are text@revision)",
    "the cluster was empty at the start, and no lease expired",
)


def gather_etcd_report(path: str | os.PathLike[str]) -> FileEvents:
    """Read a report directory, or one file with the operations of all its clients.

    Raises:
        MalformedFile: a record is not in etcd's format, or the writes of a client are missing.
    """
    is_directory = Path(path).is_dir()
    files = sorted(Path(path).glob("client-*/operations.json")) if is_directory else [path]
    records = [record for file in files for record in _records(file)]
    _require_all_writes(records, path)
    report = _Report(records)
    for record in records:
        report.add(record)
    skipped = report.skipped
    skipped["responses were not checked for the revision of the whole store"] = sum(
        not record.is_unknown for record in records
    )
    if is_directory:
        for file in Path(path).glob("client-*/watch.json"):
            skipped["watches were not checked"] += read_utf8(file).count(b'"Request":')
    operations = report.operations()
    has_revisions = any(_REVISION in (op.ext or ()) for op in operations)
    remarks = Remarks(
        model="kv",
        options={"order": _REVISION} if has_revisions else {},
        used=(_REVISION,),
        assumed=_ASSUMED,
        skipped={text: count for text, count in skipped.items() if count},
    )
    return msgspec.structs.replace(events_of(operations, path), remarks=remarks)


def _records(path: str | os.PathLike[str]) -> Iterator[EtcdRecord]:
    with plain_file(path) as file:
        data = read_utf8(file)
    for line, value in entries(data, path):
        try:
            yield msgspec.convert(value, EtcdRecord)
        except msgspec.ValidationError as error:
            problem = (
                f"not an operation of an etcd robustness report: {error}. A request or field that "
                "splitbrain does not support could change the verdict, so remove it or convert "
                "the report"
            )
            raise MalformedFile(path, line, problem) from None


def _require_all_writes(records: Sequence[EtcdRecord], path: str | os.PathLike[str]) -> None:
    """Reject a report with more revisions than requests that can create one."""
    revision = max((record.output.revision for record in records), default=0)
    writes = sum(record.may_write for record in records)
    if revision - 1 > writes:  # an empty cluster is at revision 1
        raise MalformedFile(
            path,
            None,
            f"etcd reached revision {revision:,}, but only {writes:,} requests here can have "
            "written, so the writes of some clients are missing or the cluster was not empty. "
            "Specify the whole report directory, which contains client-1, client-2 and so on",
        )


class _Report:
    """Converts requests to operations on single keys.

    Attributes:
        skipped: for each kind of information that is left out, how often it occurs.
    """

    def __init__(self, records: Sequence[EtcdRecord]) -> None:
        self.skipped = Counter[str]()
        self._operations: list[Operation] = []
        self._ranges: list[tuple[EtcdRecord, str, str, set[str]]] = []
        """Each range's record, the keys that it covered (from and before), and those returned."""
        puts = [
            (record, access.put)
            for record in records
            for access in record.accesses
            if access.type == "put-operation"
        ]
        self._uncertain = {
            (put.key, put.value.text) for record, put in puts if record.is_unknown
        }
        self._by_revision: dict[tuple[str, int], str] = {}
        self._leased: dict[int, list[tuple[str, str]]] = defaultdict(list)
        for record, put in puts:
            value = self._value(put.key, put.value.text, record.output.revision)
            if not record.is_unknown:
                self._by_revision[put.key, record.output.revision] = value
            self._leased[put.lease_id].append((put.key, value))
        self._leased.pop(0, None)  # the puts without a lease
        for record in records:
            for result in record.results:
                for pair in result.pairs or ():
                    text = pair.value.text
                    if (pair.key, text) in self._uncertain:
                        self._by_revision.setdefault((pair.key, pair.revision), text)

    def _value(self, key: str, text: str, revision: int) -> str:
        return text if (key, text) in self._uncertain else f"{text}@{revision}"

    def add(self, record: EtcdRecord) -> None:
        request = record.input
        if request.type in _NO_WRITES:
            self.skipped["lease grants, compactions and defragmentations were not checked"] += 1
        elif request.lease_revoke is not None:
            for key, value in self._leased.get(request.lease_revoke.lease_id, ()):
                self._emit(record, "cas", key, [value, None], type_="info")
                if not record.is_unknown:
                    self._exclude(record, key, value)
        elif request.txn is not None:
            self._add_transaction(record, request.txn)
        elif request.range is not None and not record.is_unknown:
            if request.range.revision:
                self.skipped["reads at an earlier revision were not checked"] += 1
            else:
                self._add_range(record, request.range, record.results[0])

    def _add_transaction(self, record: EtcdRecord, txn: EtcdTxn) -> None:
        keys = {access.key for access in record.accesses}
        keys.update(condition.key for condition in txn.conditions or ())
        if len(keys) > 1:
            self.skipped["transactions on several keys were not checked for atomicity"] += 1
        expected = self._expected_values(txn)
        if record.is_unknown:
            for access in txn.on_success or ():
                self._add_write(record, access, expected)
            for access in txn.on_failure or ():
                self._add_write(record, access, {})
            return
        if record.took_failure_branch:
            if len(txn.conditions or ()) == len(expected) == 1:
                self._exclude(record, *expected.popitem())
            else:
                self.skipped["failed conditions were not checked"] += 1
            expected = {}
        for access, result in zip(record.accesses, record.results, strict=True):
            if access.type == "range-operation":
                self._add_range(record, access.range, result)
            elif access.type == "delete-operation" and not result.deleted:
                self._emit(record, "read", access.key)
            else:
                self._add_write(record, access, expected)
        for key, value in expected.items():
            self._emit(record, "read", key, result=value)

    def _expected_values(self, txn: EtcdTxn) -> dict[str, str | None]:
        """Return the value that each key must have for the conditions to hold, where it is known."""
        expected: dict[str, str | None] = {}
        for condition in txn.conditions or ():
            key = condition.key
            revision = condition.expected_revision  # 0 requires that the key is absent
            is_known = revision == 0 or (key, revision) in self._by_revision
            if is_known and not condition.expected_version:
                expected[key] = self._by_revision.get((key, revision))
            else:
                self.skipped[
                    "conditions on a version or an unseen revision were not checked"
                ] += 1
        return expected

    def _add_write(
        self, record: EtcdRecord, access: EtcdOperation, expected: dict[str, Any]
    ) -> None:
        """Add a put or a delete. It consumes the condition on its key, and becomes a cas."""
        if access.type == "range-operation":
            return
        key = access.key
        value = None
        revision = record.output.revision
        if access.type == "put-operation":
            value = self._value(key, access.put.value.text, revision)
        if key in expected:
            self._emit(record, "cas", key, [expected.pop(key), value], revision=revision)
        elif value is not None:
            self._emit(record, "write", key, value, revision=revision)
        else:
            self._emit(record, "delete", key, revision=revision)
            if not record.is_unknown:
                self._exclude(record, key, None)

    def _add_range(self, record: EtcdRecord, request: EtcdRange, result: EtcdResult) -> None:
        pairs = result.pairs or []
        for pair in pairs:
            value = self._value(pair.key, pair.value.text, pair.revision)
            if not request.keys_only:
                self._emit(record, "read", pair.key, result=value, revision=pair.revision)
            elif (pair.key, pair.revision) in self._by_revision:
                known = self._by_revision[pair.key, pair.revision]
                self._emit(record, "read", pair.key, result=known, revision=pair.revision)
            else:
                self._exclude(record, pair.key, None)
        if not request.end:
            if not pairs:
                self._emit(record, "read", request.start)
            return
        self.skipped["ranges were checked key by key, and not as snapshots or for counts"] += 1
        # In etcd, a range whose end is a single zero byte has no upper bound.
        end = chr(0x10FFFF) if request.end == "\0" else request.end
        if pairs and request.limit and len(pairs) >= request.limit:
            end = max(pair.key for pair in pairs)
        self._ranges.append((record, request.start, end, {pair.key for pair in pairs}))

    def _exclude(self, record: EtcdRecord, key: str, value: str | None) -> None:
        """Record that the key had another value at some time during the request."""
        if (key, value) not in self._uncertain:  # such a text may have several revisions
            self._emit(record, "cas", key, [value, value], type_="fail")

    def _emit(
        self,
        record: EtcdRecord,
        f: str,
        key: str,
        argument: Any = None,
        *,
        result: Any = None,
        type_: str = "ok",
        revision: int = 0,
    ) -> None:
        ext: dict[str, Any] | None = None
        if type_ == "fail":
            ext = {"mismatch": True}
        elif revision and not record.is_unknown:
            ext = {_REVISION: revision}
        operation = Operation(
            client=str(record.client_id),
            call=record.call,
            end=record.end if record.end >= record.call else None,
            type="info" if record.is_unknown else type_,
            f=f,
            key=key,
            argument=argument,
            result=result,
            error=record.output.error or None,
            ext=ext,
        )
        self._operations.append(operation)

    def operations(self) -> list[Operation]:
        """Return all operations, including the reads of the keys that ranges did not return."""
        self._ranges.sort(key=lambda entry: entry[0].call)
        calls = [record.call for record, *_ in self._ranges]
        longest_ns = max((record.end - record.call for record, *_ in self._ranges), default=0)
        for key, (first_ns, last_ns) in _lifetimes(self._operations).items():
            nearby = slice(
                bisect_left(calls, first_ns - longest_ns), bisect_right(calls, last_ns)
            )
            for record, start, end, returned in self._ranges[nearby]:
                if start <= key < end and key not in returned and record.end >= first_ns:
                    self._emit(record, "read", key)
        return self._operations


def _lifetimes(operations: Iterable[Operation]) -> dict[str, tuple[int, float]]:
    """Return for each written key the interval outside which a read of nil is certainly right.

    It ends with a successful delete that began after every put had returned, if there is one.
    """
    puts: dict[str, list[Operation]] = defaultdict(list)
    deletes: dict[str, list[Operation]] = defaultdict(list)
    for op in operations:
        if op.f != "read" and op.type != "fail":
            value = op.argument[1] if op.f == "cas" else op.argument
            if value is None:
                deletes[op.key].append(op)
            else:
                puts[op.key].append(op)
    lifetimes = {}
    for key, key_puts in puts.items():
        written_ns = max(op.end if op.type == "ok" else math.inf for op in key_puts)
        ends = (op.end for op in deletes[key] if op.type == "ok" and op.call > written_ns)
        lifetimes[key] = min(op.call for op in key_puts), min(ends, default=math.inf)
    return lifetimes
