"""The ``predicate`` workload, which selects rows by a condition while others write them.

``checkers.isolation.rows`` defines the steps of a transaction. Rows belong to groups, and a select
covers one group. Groups are retired like the keys of other workloads, so results stay small. An
update or a delete must name the row's current value, which the generator tracks from completions.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Literal

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.isolation.checker import PredicateChecker
from splitbrain.checkers.isolation.rows import write_of
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.checkers.workloads.durability import Access, DataType, KeyHistory, Write
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.option import option
from splitbrain.contracts.shared_options import PredicateIndexOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.witness_keys import WitnessOperations, WitnessRequest
from splitbrain.contracts.workload import ROW_CHANGED, ClientState, Transactions, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import RequestError
from splitbrain.history.op import Op
from splitbrain.workloads.durability import with_durability
from splitbrain.workloads.keys import hot_key_count
from splitbrain.workloads.txn_client import ANSWERS, Guarantee, TxnClient, txn_options
from splitbrain.workloads.txn_keys import FINAL, FinalTxns
from splitbrain.workloads.txn_micros import MicroOptions
from splitbrain.workloads.txn_rounds import in_rounds
from splitbrain.workloads.witness_keys import with_witness_keys

_VALUES: Final = 10
"""The number of values. A row gets each at most once, which bounds its number of versions."""
_WRITES: Final = ("insert", "insert", "update", "update", "delete")


class PredicateOptions(MicroOptions, PredicateIndexOptions, owner="workloads"):
    keys = 2
    key_life = 20
    predicate_conditions: tuple[Literal["equality", "range", "modulo"], ...] = option(
        ("equality", "range", "modulo"),
        "The kinds of WHERE conditions that the predicate workload uses.",
        kind="condition",
    )


OPTIONS = PredicateOptions.declarations()


class _Row(msgspec.Struct, frozen=True):
    """A row that may exist.

    Attributes:
        values: all values that were ever sent for the row, in order.
        committed: the latest acknowledged value, if any.
        expected: the value if the transactions in flight commit, or None if it is being deleted.
    """

    group: int
    values: tuple[int, ...]
    committed: int | None
    expected: int | None


class _RowTxns(msgspec.Struct, frozen=True):
    """Generates endless random transactions on the groups in use."""

    options: PredicateOptions
    count: int = 0
    next_row: int = 1
    rows: Mapping[int, _Row] = {}

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        process = ctx.some_free_process()
        if process is None:
            return PENDING
        options, stream, next_row = self.options, ctx.random, self.next_row
        first = self.count // options.key_life
        rows = {number: row for number, row in self.rows.items() if row.group >= first}
        width = hot_key_count(options.keys, options.key_skew, stream)
        steps: list[list[Any]] = []
        for _ in range(stream.randint(1, options.txn_length)):
            group = first + stream.randrange(width)
            if stream.random() < options.read_share:
                kind = stream.choice(options.predicate_conditions)
                steps.append(["select", [group, *_condition(kind, stream)], None])
            elif (change := _change(rows, group, stream)) is not None:
                steps.append(change)
            else:
                value = stream.randrange(_VALUES)
                steps.append(["insert", [group, next_row], value])
                rows[next_row] = _Row(group, (value,), None, value)
                next_row += 1
        op = Op(time_ns=ctx.time_ns, process=process, type="invoke", f="txn", value=steps)
        return Emit(op, _RowTxns(options, self.count + 1, next_row, rows))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Record the outcome of writes. A row is left alone after a write with an unknown outcome."""
        if event.type == "invoke" or event.f != "txn":
            return self
        rows = dict(self.rows)
        for _, _, (number, old, new) in _writes(event):
            row = rows.pop(number, None)
            if row is None or event.type == "info":
                continue
            if event.type == "fail" and old is not None:
                rows[number] = replace(row, expected=row.committed)
            elif event.type == "ok" and new in row.values:
                known = (value for value in (row.committed, new) if value is not None)
                rows[number] = replace(row, committed=max(known, key=row.values.index))
        return replace(self, rows=rows)

    def starting_at(self, key: int) -> _RowTxns:
        return replace(self, count=key * self.options.key_life)


def _condition(kind: str, stream: Stream) -> list[Any]:
    if kind == "equality":
        return ["=", stream.randrange(_VALUES)]
    if kind == "range":
        return ["between", *sorted(stream.sample(range(_VALUES), 2))]
    divisor = stream.randint(2, 3)
    return ["mod", divisor, stream.randrange(divisor)]


def _change(rows: dict[int, _Row], group: int, stream: Stream) -> list[Any] | None:
    """Draw an update or a delete, and record it in ``rows``. Return None to insert instead.

    If a write of the row is in flight, the step either competes with that write or builds on it.
    """
    f = stream.choice(_WRITES)
    numbers = [number for number, row in rows.items() if row.group == group]
    if f == "insert" or not numbers:
        return None
    idle = [number for number in numbers if rows[number].committed == rows[number].expected]
    number = stream.choice(idle if idle and stream.random() < 0.5 else numbers)
    row = rows[number]
    old = stream.choice((row.committed, row.expected))
    if old is None:
        return None
    unused = [value for value in range(_VALUES) if value not in row.values]
    if f == "delete" or not unused:
        rows[number] = replace(row, expected=None)
        return ["delete", [group, number], old]
    new = stream.choice(unused)
    rows[number] = replace(row, values=(*row.values, new), expected=new)
    return ["update", [group, number], [old, new]]


class _Group(DataType):
    """The rows of a group, for the durability check. A write is (row, old value, new value)."""

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        """Return the first acknowledged write after the version of each row that was read.

        An absent row has not been inserted, unless it may have been deleted.
        """
        present = dict(value)
        deleted = {write.value[0] for write in key.writes if write.value[2] is None}
        replacing: dict[tuple[int, int | None], list[Write]] = {}
        for write in key.writes:
            replacing.setdefault(write.value[:2], []).append(write)
        rows = dict.fromkeys(
            row for row, _ in replacing if row in present or row not in deleted
        )
        later = [write for row in rows for write in replacing.pop((row, present.get(row)), ())]
        for write in later:  # the list grows during the loop
            row, _, new = write.value
            if write.end is None and new is not None:
                later += replacing.pop((row, new), ())
        return [write for write in later if write.end]

    def newest_present(self, key: KeyHistory, value: Any) -> Write | None:
        present = set(map(tuple, value))
        writes = (write for write in key.writes if write.value[::2] in present)
        return max(writes, key=lambda write: write.invoke.index, default=None)

    def describe_loss(self, key: KeyHistory, write: Write, value: Any) -> tuple[str, str]:
        row, old, new = write.value
        change = f"deleted row {row}" if new is None else f"updated row {row} to v = {new}"
        found = dict(value).get(row)
        return (
            f"inserted row {row}" if old is None else change,
            f"did not return row {row}"
            if found is None
            else f"returned row {row} with v = {found}",
        )


def _writes(op: Op) -> list[Access]:
    """Return the well-formed writes of a transaction. The isolation checker rejects the rest."""
    if not isinstance(op.value, list):
        return []
    writes: list[Access] = []
    for step in op.value:
        try:
            group, *write = write_of(step)
        except ValueError:
            continue
        writes.append(("w", group, tuple(write)))
    return writes


def _accesses(op: Op) -> list[Access]:
    if not isinstance(op.value, list):
        return []
    accesses = _writes(op)
    for step in op.value:
        match step:
            case ["select", [group, "all"], list(rows)]:
                accesses.append(("r", group, sorted(rows)))
    return accesses


def _groups(op: Op) -> Iterable[int]:
    return {key[0] for _, key, _ in op.value or ()} if op.f == "txn" else ()


def _witness_operations(key: int) -> WitnessOperations:
    """Insert one row into a separate group."""
    return WitnessOperations(
        WitnessRequest("txn", None, [["insert", [key, key], 1]]),
        WitnessRequest("txn", None, [["select", [key, "all"], None]], FINAL),
        [["select", [key, "all"], [[key, 1]]]],
    )


def predicate(spec: TestSpec) -> Workload:
    """Checks for phantoms and predicate write skew (requires transactions with conditions).

    Random transactions select rows by a WHERE condition on a column that is not the key, while
    others insert, update and delete rows. The checker derives dependencies from the rows that each
    select returned and from those that it did not, and reports any cycle that the isolation level
    forbids.
    """
    options, guarantee = PredicateOptions.of(spec), Guarantee.of(spec)
    if not options.predicate_conditions:
        raise RequestError(
            "option predicate-conditions is empty; list equality, range or modulo",
            option="predicate-conditions",
        )
    if options.txn_mode != "optimistic":
        raise RequestError(
            f"option txn-mode={options.txn_mode} does not apply to the predicate workload, "
            "whose selects never request locks. Remove the option",
            option="txn-mode",
        )

    async def act(session: Transactions, op: Op, foot: Footprint) -> Any:
        transact_rows = getattr(session, "transact_rows", None)
        if transact_rows is not None:
            return await transact_rows(op.value)

        async def body(txn: Any) -> Any:
            return [[*step[:2], await txn.row_step(step)] for step in op.value]

        reads_only = all(f == "select" for f, _, _ in op.value)
        txn_opts = replace(txn_options(options, op), reads_only=reads_only)
        return await session.transact(body, txn_opts, foot)

    checks_durability = not guarantee.reads_are_current
    checker = PredicateChecker(guarantee.level).for_run(durability=checks_durability)
    final = FinalTxns(
        read=lambda groups: ("txn", None, [["select", [g, "all"], None] for g in groups]),
        keys_of=_groups,
        nodes=0,
    )
    generator, final_generator = in_rounds(spec, options, _RowTxns(options), final)
    workload = Workload(
        name="predicate",
        vocabulary="txn",
        extension="predicate",
        generator=generator,
        final_generator=final_generator,
        client=lambda opener: TxnClient(opener, act),
        checkers={"isolation": checker},
        functions=("txn",),
        client_state=ClientState.STATELESS,
        final_reads="any-node",
        answers=ANSWERS | {ROW_CHANGED},
        methods=("transact_rows",),
    )
    workload = with_witness_keys(workload, spec, _witness_operations)
    durable = with_durability(
        workload, spec, _Group(), _accesses, "group {}".format, key_noun="group"
    )
    return durable if checks_durability else replace(workload, durability=durable.durability)


WORKLOADS = {"predicate": predicate}
