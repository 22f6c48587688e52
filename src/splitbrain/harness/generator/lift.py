"""Plain Python values as generators.

- ``None`` yields nothing.
- A mapping yields ONE operation, whose missing fields are filled in from the context.
- A callable of ``()`` or ``(test, ctx)`` is called for ever.  Each result is lifted, and exhausted
  before the next call.
- An iterable yields its elements, lifted, one after the other.  A list is copied; an iterator is read
  on demand and its elements are remembered.  So the generator stays a value: it always returns the
  same operation.

A generator that is known only later is a :class:`Promise`, pending until it is kept, or made by
:func:`lazily`, which calls a function once, when the generator is first used.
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
"""After so many exhausted elements in a row, a sequence is assumed never to yield an operation."""


class Done(msgspec.Struct, frozen=True):
    """An exhausted generator."""

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        return None

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return self


DONE: Final = Done()


class One(msgspec.Struct, frozen=True):
    """One operation, whose missing fields are filled in from the context.

    If it has a process, it waits until that process is free; if it has a time, it waits until then.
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
        """The operation, for a free process drawn at random."""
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
    """Base class of generators that transform another one's offers and pass events on to it."""

    generator: Generator

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        offer = self.generator.op(test, ctx)
        return offer if offer is None or offer is PENDING else self._transform(offer, ctx)

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        """The offer to return in place of the wrapped generator's offer."""
        raise NotImplementedError

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        next_generator = self.generator.update(test, ctx, event)
        if next_generator is self.generator:
            return self
        return msgspec.structs.replace(self, generator=next_generator)


class Calls(msgspec.Struct, frozen=True):
    """A callable that is called again whenever its last result is exhausted, until it returns None."""

    function: Callable[..., Any]
    takes_context: bool

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The first operation of a new result.

        The function is not called while no thread is free, because its side effects would be lost.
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
            f"{describe_origin(self.function)} gave {_EMPTY_LIMIT} generators in a row that yield nothing; "
            f"return None to end"
        )

    def _lift(self, value: Any) -> Generator:
        try:
            return lift(value)
        except HarnessError as exc:
            raise HarnessError(f"what {describe_origin(self.function)} gave: {exc}") from exc

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return self


class Lazy:
    """An immutable sequence whose elements are read from an iterator on demand and remembered."""

    __slots__ = ("_head", "_iterator", "_tail")

    def __init__(self, iterator: Iterator[Any]) -> None:
        self._iterator: Iterator[Any] | None = iterator
        self._head: Any = None
        self._tail: Lazy | None = None

    @property
    def is_known_empty(self) -> bool:
        """True if it is empty, and that is known without reading from the iterator."""
        iterator = self._iterator
        if iterator is None:
            return self._tail is None
        return type(iterator) is _TupleIterator and length_hint(iterator) == 0

    def split(self) -> tuple[Any, Lazy] | None:
        """The first element and the remaining sequence; None if it is empty."""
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
    """A generator, followed by those in a sequence."""

    first: Generator
    rest: Lazy

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The next operation of the first generator that still has one."""
        first, rest = self.first, self.rest
        for _ in range(_EMPTY_LIMIT):
            offer = first.op(test, ctx)
            if offer is PENDING:
                return PENDING
            if offer is not None:
                # Dropping an empty rest keeps callables that return several operations from nesting.
                if rest.is_known_empty:
                    return offer
                return Emit(offer.op, Concat(offer.next, rest))
            head_and_tail = rest.split()
            if head_and_tail is None:
                return None
            first, rest = lift(head_and_tail[0]), head_and_tail[1]
        raise HarnessError(
            f"a sequence gave {_EMPTY_LIMIT} generators in a row that yield nothing; end it instead"
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to the first generator only."""
        first = self.first.update(test, ctx, event)
        return self if first is self.first else Concat(first, self.rest)


class Promise:
    """A generator that is pending until ``keep`` says what it is.

    For what another part of the test finds out, such as the keys that were written: the final reads
    wait for it, and nothing else has to know of them.

    >>> from splitbrain.harness.generator import any_of, invocations, map
    >>> keys = Promise()
    >>> tell = lambda op: keys.keep({"f": "read", "key": op.key}) or op
    >>> [op.f for op in invocations(any_of(keys, map(tell, {"f": "write", "key": "x"})))]
    ['write', 'read']
    """

    __slots__ = ("_generator",)

    def __init__(self) -> None:
        self._generator: Generator | None = None

    def keep(self, generator: Any) -> None:
        """Set the generator.

        Raises:
            HarnessError: it is already set; another one would contradict operations yielded since.
        """
        if self._generator is not None:
            raise HarnessError(
                "a promise is kept once; make another Promise for what comes next"
            )
        self._generator = lift(generator)

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The generator's operation; pending until there is a generator."""
        return PENDING if self._generator is None else self._generator.op(test, ctx)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to the generator, if there is one; its successor replaces this object."""
        return self if self._generator is None else self._generator.update(test, ctx, event)


class Lazily:
    """A generator that a function makes when its first operation is requested."""

    __slots__ = ("_function", "_generator")

    def __init__(self, function: Callable[[], Any]) -> None:
        self._function = function
        self._generator: Generator | None = None

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The operation of the function's result."""
        if self._generator is None:
            self._generator = lift(self._function())
        return self._generator.op(test, ctx)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to the generator, if there is one; its successor replaces this object."""
        return self if self._generator is None else self._generator.update(test, ctx, event)


def lazily(function: Callable[[], Any]) -> Generator:
    """What ``function()`` gives, called once, when its turn has come; played to its end.

    >>> from splitbrain.harness.generator import invocations, map, phases
    >>> seen = []
    >>> note = lambda op: seen.append(op.key) or op
    >>> final = lazily(lambda: [{"f": "read", "key": key} for key in seen])
    >>> gen = phases(map(note, [{"f": "write", "key": key} for key in "ab"]), final)
    >>> [(op.f, op.key) for op in invocations(gen)]
    [('write', 'a'), ('write', 'b'), ('read', 'a'), ('read', 'b')]
    """
    return Lazily(function)


def _with_check(generator: Generator) -> Generator:
    """The generator itself if it is part of splitbrain, else wrapped in a check."""
    is_builtin = type(generator).__module__.startswith("splitbrain.")
    return generator if is_builtin else Checked(generator)


class Checked(msgspec.Struct, frozen=True):
    """Checks that a user's generator offers an Emit of an Op and a generator, or PENDING, or None.

    Without this check an invalid offer would fail one step later, as an AttributeError inside the
    combinator that uses it.  The operation itself is checked only after all combinators, because one
    of them may fill in missing fields.
    """

    generator: Generator

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The generator's offer, with the next generator wrapped in a check, too."""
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
        raise AssertionError(f"check_offer let {offer!r} pass")

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        next_generator = self.generator.update(test, ctx, event)
        if next_generator is self.generator:
            return self
        return _with_check(check_update(next_generator, self.generator, event))


def elements_of(elements: Iterable[Any]) -> Lazy:
    """The elements as an immutable sequence: a list is copied, other iterables are read on demand."""
    if isinstance(elements, Set):
        raise HarnessError(
            f"a set has no fixed order, so a run could not be repeated; give sorted(...) of "
            f"{elements!r}"
        )
    if isinstance(elements, MutableSequence):
        elements = tuple(elements)
    return Lazy(iter(elements))


def _from_elements(elements: Iterable[Any]) -> Generator:
    head_and_tail = elements_of(elements).split()
    return DONE if head_and_tail is None else Concat(lift(head_and_tail[0]), head_and_tail[1])


def concat(*generators: Any) -> Generator:
    """All operations of the first generator, then all of the second, and so on.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.f for op in invocations(concat({"f": "a"}, [{"f": "b"}, {"f": "c"}]))]
    ['a', 'b', 'c']
    """
    return _from_elements(generators)


def _single_operation(fields: Mapping[str, Any]) -> One:
    unknown_fields = sorted(str(name) for name in fields if name not in _FIELDS)
    if unknown_fields or not isinstance(fields.get("f"), str):
        problem = (
            f"unknown field {unknown_fields[0]!r}"
            if unknown_fields
            else "no field 'f' that is a string"
        )
        raise HarnessError(
            f"operation {dict(fields)!r} has {problem}; fields are {', '.join(sorted(_FIELDS))}"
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
            f"{describe_origin(function)} takes {len(required_parameters)} arguments; "
            f"as a generator it must take none, or (test, ctx)"
        )
    return Calls(function, len(required_parameters) == 2)


def lift(source: Any) -> Generator:
    """Make a generator of a plain value (see the module's text); a generator stays itself.

    >>> from splitbrain.harness.generator import invocations
    >>> ops = invocations([{"f": "write", "value": 1}, None, {"f": "read"}])
    >>> [(op.f, op.value) for op in ops]
    [('write', 1), ('read', None)]

    Raises:
        HarnessError: it cannot be made a generator.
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
        f"{source!r} cannot be made a generator; "
        f"give None, a mapping, a callable, an iterable or a generator"
    )
