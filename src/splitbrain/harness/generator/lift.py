"""Converts ("lifts") plain Python values to generators.

- ``None`` yields nothing.
- A mapping yields a single operation, whose missing fields are filled in from the context.
- A callable that takes ``()`` or ``(test, ctx)`` is called repeatedly. Each result is lifted and
  exhausted before the next call.
- An iterable yields its lifted elements in order. A list is copied, and an iterator is read on
  demand and cached. The generator thus remains a value that always returns the same operation.

There are two ways to define a generator later. A :class:`Promise` is pending until its generator is
set, and :func:`lazily` calls a function when the generator is first used.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSequence, Set
from operator import length_hint
from typing import Any, Final, Literal

import msgspec

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.errors import HarnessError, describe_origin
from splitbrain.harness.validate import check_offer, check_update
from splitbrain.history.op import Op

_FIELDS = frozenset(Op.__struct_fields__) - {"index"}
_TupleIterator = type(iter(()))
_EMPTY_LIMIT = 10_000
"""After this many consecutive exhausted elements, a sequence is assumed to be an infinite loop."""


class Done(msgspec.Struct, frozen=True):
    """An exhausted generator."""

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        return None

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return self


DONE: Final = Done()


class One(msgspec.Struct, frozen=True):
    """A single operation, whose missing fields are filled in from the context.

    If a process is given, the operation waits until that process is free. If a time is given, it
    waits until that time.
    """

    f: str
    key: Any = None
    value: Any = None
    process: int | None = None
    time_ns: int = -1
    type: Literal["invoke", "ok", "fail", "info"] = "invoke"
    node: str | None = None
    ext: Mapping[str, Any] | None = None

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the operation, on a random free process unless one is given."""
        process = self.process
        if process is None:
            process = ctx.some_free_process()
            if process is None:
                return PENDING
        elif not (ctx.free_mask >> (ctx.thread(process) + 1)) & 1:
            return PENDING
        now = ctx.time_ns
        return Emit(
            Op(
                time_ns=max(self.time_ns, now),
                process=process,
                type=self.type,
                f=self.f,
                key=self.key,
                value=self.value,
                node=self.node,
                ext=self.ext,
            ),
            DONE,
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return self


class Wrapper(msgspec.Struct, frozen=True):
    """The base class of generators that transform another's offers and forward events to it."""

    generator: Generator

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        offer = self.generator.op(test, ctx)
        return offer if offer is None or offer is PENDING else self._transform(offer, ctx)

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        """Return the offer to use in place of the wrapped generator's."""
        raise NotImplementedError

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        next_generator = self.generator.update(test, ctx, event)
        if next_generator is self.generator:
            return self
        return msgspec.structs.replace(self, generator=next_generator)


class Calls(msgspec.Struct, frozen=True):
    """Calls a function whenever its last result is exhausted, until it returns None."""

    function: Callable[..., Any]
    takes_context: bool

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Call the function, and return the first operation of its result.

        The function is not called while all threads are busy, because its result would be
        discarded.
        """
        if not ctx.free_mask:
            return PENDING
        for _ in range(_EMPTY_LIMIT):
            value = self.function(test, ctx) if self.takes_context else self.function()
            if value is None:
                return None
            offer = self._lift(value).op(test, ctx)
            if offer is PENDING:
                return PENDING
            if offer is not None:
                if offer.next is DONE:
                    return Emit(offer.op, self)
                return Emit(offer.op, Concat(offer.next, Lazy(iter((self,)))))
        raise HarnessError(
            f"the generator function {describe_origin(self.function)} returned {_EMPTY_LIMIT} "
            "empty generators in a row. Make it return None when it has no more operations"
        )

    def _lift(self, value: Any) -> Generator:
        try:
            return lift(value)
        except HarnessError as exc:
            raise HarnessError(
                f"{describe_origin(self.function)} returned an invalid value: {exc}"
            ) from exc

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return self


class Lazy:
    """An immutable sequence whose elements are read from an iterator on demand and cached."""

    __slots__ = ("_head", "_iterator", "_tail")

    def __init__(self, iterator: Iterator[Any]) -> None:
        self._iterator: Iterator[Any] | None = iterator
        self._head: Any = None
        self._tail: Lazy | None = None

    @property
    def is_known_empty(self) -> bool:
        """Whether the sequence is known to be empty without reading from the iterator."""
        iterator = self._iterator
        if iterator is None:
            return self._tail is None
        return type(iterator) is _TupleIterator and length_hint(iterator) == 0

    def split(self) -> tuple[Any, Lazy] | None:
        """Return the first element and the rest of the sequence, or None if it is empty."""
        iterator = self._iterator
        if iterator is not None:
            self._iterator = None
            try:
                self._head = next(iterator)
            except StopIteration:
                return None
            self._tail = Lazy(iterator)
        return None if self._tail is None else (self._head, self._tail)


class Concat(msgspec.Struct, frozen=True):
    """Runs ``first``, and then each generator in ``rest``."""

    first: Generator
    rest: Lazy

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the next operation of the first generator that is not exhausted."""
        first, rest = self.first, self.rest
        for _ in range(_EMPTY_LIMIT):
            offer = first.op(test, ctx)
            if offer is PENDING:
                return PENDING
            if offer is not None:
                # Dropping an empty rest prevents unbounded nesting when a callable returns several
                # operations.
                if rest.is_known_empty:
                    return offer
                return Emit(offer.op, Concat(offer.next, rest))
            head_and_tail = rest.split()
            if head_and_tail is None:
                return None
            first, rest = lift(head_and_tail[0]), head_and_tail[1]
        raise HarnessError(
            f"{_EMPTY_LIMIT} items in a row from a list or iterator produced no operations. "
            "Make the list or iterator end when it has no more operations"
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to the first generator only."""
        first = self.first.update(test, ctx, event)
        return self if first is self.first else Concat(first, self.rest)


class Promise:
    """A placeholder that yields nothing until you supply a generator with ``keep(generator)``.

    Use a ``Promise`` when operations depend on information that becomes available only during the
    test. For example, the final reads may depend on which keys were written.

    >>> from splitbrain.harness.generator import any_of, invocations, map
    >>> reads = Promise()
    >>> read_back = lambda op: reads.keep({"f": "read", "key": op.key}) or op
    >>> [op.f for op in invocations(any_of(reads, map(read_back, {"f": "write", "key": "x"})))]
    ['write', 'read']
    """

    __slots__ = ("_generator",)

    def __init__(self) -> None:
        self._generator: Generator | None = None

    def keep(self, generator: Any) -> None:
        """Set the generator.

        Raises:
            HarnessError: the generator is already set. Replacing it would contradict the operations
                that it has yielded.
        """
        if self._generator is not None:
            raise HarnessError(
                "keep() was called twice on the same Promise, but it can be called only "
                "once. Create a new Promise for each generator"
            )
        self._generator = lift(generator)

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the generator's next operation, or PENDING if it has not been set."""
        return PENDING if self._generator is None else self._generator.op(test, ctx)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to the generator, if it is set. Its successor replaces this object."""
        return self if self._generator is None else self._generator.update(test, ctx, event)


class Lazily:
    """A generator that is created by a function when its first operation is requested."""

    __slots__ = ("_function", "_generator")

    def __init__(self, function: Callable[[], Any]) -> None:
        self._function = function
        self._generator: Generator | None = None

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        if self._generator is None:
            self._generator = lift(self._function())
        return self._generator.op(test, ctx)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to the generator, if it exists. Its successor replaces this object."""
        return self if self._generator is None else self._generator.update(test, ctx, event)


def lazily(function: Callable[[], Any]) -> Generator:
    """Create a generator by calling ``function()`` once, when its first operation is needed.

    >>> from splitbrain.harness.generator import invocations, map, phases
    >>> written = []
    >>> record = lambda op: written.append(op.key) or op
    >>> final = lazily(lambda: [{"f": "read", "key": key} for key in written])
    >>> gen = phases(map(record, [{"f": "write", "key": key} for key in "ab"]), final)
    >>> [(op.f, op.key) for op in invocations(gen)]
    [('write', 'a'), ('write', 'b'), ('read', 'a'), ('read', 'b')]
    """
    return Lazily(function)


def _with_check(generator: Generator) -> Generator:
    """Wrap a generator in ``Checked``, unless it is part of splitbrain."""
    is_builtin = type(generator).__module__.startswith("splitbrain.")
    return generator if is_builtin else Checked(generator)


class Checked(msgspec.Struct, frozen=True):
    """Checks that a custom generator returns a well-formed Emit, PENDING or None.

    Without this check, an invalid offer would fail one step later, as an AttributeError inside the
    combinator that uses it. The operation itself is checked only after all combinators have run,
    because one of them may fill in missing fields.
    """

    generator: Generator

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the generator's offer, with its successor also wrapped in ``Checked``."""
        offer = self.generator.op(test, ctx)
        if offer is None or offer is PENDING:
            return offer
        if (
            isinstance(offer, Emit)
            and isinstance(offer.op, Op)
            and hasattr(offer.next, "op")
            and hasattr(offer.next, "update")
        ):
            return Emit(offer.op, _with_check(offer.next))
        check_offer(offer, self.generator, ctx)
        raise AssertionError(
            f"internal error: a generator returned the invalid result {offer!r}, and "
            "validation did not reject it"
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        next_generator = self.generator.update(test, ctx, event)
        if next_generator is self.generator:
            return self
        return _with_check(check_update(next_generator, self.generator, event))


def elements_of(elements: Iterable[Any]) -> Lazy:
    """Return an immutable sequence. A list is copied, and other iterables are read on demand."""
    if isinstance(elements, Set):
        raise HarnessError(
            f"cannot use the set {elements!r} as a generator: a set has no fixed order, so "
            "the run would not be reproducible. Convert it to a list with sorted()"
        )
    if isinstance(elements, MutableSequence):
        elements = tuple(elements)
    return Lazy(iter(elements))


def _from_elements(elements: Iterable[Any]) -> Generator:
    head_and_tail = elements_of(elements).split()
    return DONE if head_and_tail is None else Concat(lift(head_and_tail[0]), head_and_tail[1])


def concat(*generators: Any) -> Generator:
    """Run the generators in sequence, starting each one when the previous one is exhausted.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.f for op in invocations(concat({"f": "a"}, [{"f": "b"}, {"f": "c"}]))]
    ['a', 'b', 'c']
    """
    return _from_elements(generators)


def _single_operation(fields: Mapping[str, Any]) -> One:
    unknown_fields = sorted(str(name) for name in fields if name not in _FIELDS)
    if unknown_fields or not isinstance(fields.get("f"), str):
        problem = (
            f"the unknown field {unknown_fields[0]!r}"
            if unknown_fields
            else "no string field 'f'"
        )
        raise HarnessError(
            f"operation {dict(fields)!r} has {problem}. Valid fields: "
            f"{', '.join(sorted(_FIELDS))}"
        )
    return One(**fields)


def _from_callable(function: Callable[..., Any]) -> Calls:
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):  # a builtin without a signature
        return Calls(function, False)
    required_parameters = [
        parameter
        for parameter in parameters
        if parameter.default is parameter.empty
        and parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD)
    ]
    if len(required_parameters) not in (0, 2):
        raise HarnessError(
            f"{describe_origin(function)} takes {len(required_parameters)} arguments, but a "
            "generator function must take either no arguments or (test, ctx)"
        )
    return Calls(function, len(required_parameters) == 2)


def lift(source: Any) -> Generator:
    """Convert None, a mapping, a callable or an iterable to a generator.

    If ``source`` is already a generator, the result behaves in the same way. You rarely need to
    call ``lift``, because every function that takes a generator, such as ``limit``, calls it for
    you.

    >>> from splitbrain.harness.generator import invocations
    >>> ops = invocations([{"f": "write", "value": 1}, None, {"f": "read"}])
    >>> [(op.f, op.value) for op in ops]
    [('write', 1), ('read', None)]

    Raises:
        HarnessError: the value cannot be converted.
    """
    if source is None:
        return DONE
    if isinstance(source, Mapping):
        return _single_operation(source)
    if isinstance(source, Op):
        return One(
            source.f, source.key, source.value, source.process, source.time_ns,
            source.type, source.node, source.ext,
        )  # fmt: skip
    if hasattr(source, "op") and hasattr(source, "update"):
        return _with_check(source)
    if callable(source):
        return _from_callable(source)
    if isinstance(source, Iterable) and not isinstance(source, str | bytes):
        return _from_elements(source)
    raise HarnessError(
        f"cannot convert {source!r} to a generator: expected None, a mapping, a callable, an "
        "iterable or a generator"
    )
