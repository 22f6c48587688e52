"""The requests of the workloads for object stores, which are the values of their invocations."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final, Literal, TypeVar, get_args

import msgspec

from splitbrain.checkers.result_text import unknown_function
from splitbrain.errors import BadOperation
from splitbrain.history.op import Op

T = TypeVar("T")

ObjectVariant = Literal[
    "put-cut", "put-empty", "multipart-aborted", "multipart-resent",
    "copy-onto-itself", "copy-escaped", "get-suffix", "get-open-range", "delete-batch",
]  # fmt: skip
RequestKind = Literal[
    "put-if-absent", "put-if-match",
    "multipart", "multipart-if-absent", "multipart-if-match",
    "copy", "copy-if-absent", "copy-if-match", "copy-from",
    "delete", "delete-if-match",
    "get-if-match", "get-if-none-match", "get-range", "get-range-if-match",
    "head", "head-if-match", "head-if-none-match",
    "list-pages", "list-delimiter", "list-start-after", "list-prefix",
    "list-partial-prefix", "list-start-before-prefix", "list-large", "put-slash-key",
    ObjectVariant,
]  # fmt: skip
"""The kinds of requests that a test can do without. It always needs plain writes and reads."""
OPTIONAL_KINDS: Final[tuple[str, ...]] = get_args(RequestKind)
VARIANTS: Final = {
    "put-cut": ("put",),
    "put-empty": ("put",),
    "put-slash-key": ("put",),
    "multipart-aborted": ("multipart",),
    "multipart-resent": ("multipart",),
    "copy-onto-itself": ("copy",),
    "copy-escaped": ("copy",),
    "get-suffix": ("get-range",),
    "get-open-range": ("get-range",),
    "delete-batch": ("delete",),
    "list-partial-prefix": ("list-prefix",),
    "list-start-before-prefix": ("list-prefix", "list-start-after"),
    "list-large": ("list-pages",),
}
"""The kinds that are special cases of others, and are skipped together with those."""
PAGE_MAX: Final = 1000
"""The largest page that S3 returns. A listing with more entries has the kind ``list-large``."""

PART_BYTES: Final = 5 * 2**20
"""The smallest part of an upload that S3 accepts, unless it is the last one."""
SEVERAL_PARTS: Final = "several-parts"
"""Uploads that exceed one part also count as this kind."""

NOT_MODIFIED: Final = "not-modified"
NO_SUCH_KEY: Final = "no-such-key"
INVALID_RANGE: Final = "invalid-range"
PRECONDITION_FAILED: Final = "precondition-failed"
REJECTIONS: Final = frozenset({NOT_MODIFIED, NO_SUCH_KEY, INVALID_RANGE, PRECONDITION_FAILED})
"""The error codes that make a claim about the object."""
UNSUPPORTED: Final = "unsupported"
NO_ETAG: Final = "no-etag"
"""The error code of a request that was not sent. A shrunk script may refer to an unwritten version."""
ABANDONED: Final = "abandoned"
"""The error code of a write that the client deliberately left unfinished."""
CONFLICT: Final = "conflict"
THROTTLED: Final = "throttled"
TRUNCATED: Final = "incomplete-body"
ANSWERS: Final = REJECTIONS | {UNSUPPORTED, NO_ETAG, ABANDONED, CONFLICT, THROTTLED}
"""The error codes that are normal results."""
CORRUPT: Final = "corrupt-object"
MISSING_COPY: Final = "stale-read"
DESTRUCTIVE_UPLOAD: Final = "destructive-upload"
MALFORMED: Final = "malformed-listing"
"""The workloads' clients use these four kinds of anomalies as error codes."""


class ObjectRequest(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    forbid_unknown_fields=True,
    rename="kebab",
):
    """A ``put``, ``get``, ``head`` or ``delete`` of the workload ``objects``.

    A read completes with the number of a version, or with None. The ETag is in ``ext``.

    Attributes:
        version: the number of the version that a put writes, which is unique for its key. In a get
            through a copy, it names the copy.
        size: the size of that version in bytes.
        via: how a put or get is made, if not with one plain request.
        if_match, if_none_match: the version whose ETag the request sends.
        byte_range: the first and the last byte to read. The first lies within version ``within``.
        tail: the first byte of a range without an end. If negative, it counts from the end.
        variant: the kind of a request that is a special case. It has no condition.
    """

    version: int | None = None
    size: int | None = None
    via: Literal["multipart", "copy", "copy-from"] | None = None
    if_match: int | None = None
    if_none_match: int | None = None
    if_absent: bool = False
    byte_range: tuple[int, int] | None = None
    within: int | None = None
    tail: int | None = None
    variant: ObjectVariant | None = None

    @staticmethod
    def of(invoke: Op) -> ObjectRequest:
        request = _decode(invoke, ObjectRequest, ("put", "get", "head", "delete"))
        if invoke.f == "put" and None in (request.version, request.size):
            raise BadOperation(invoke, "a put needs a version and a size")
        return request

    @property
    def condition(self) -> str:
        if self.if_match is not None:
            return "if-match"
        if self.if_none_match is not None:
            return "if-none-match"
        return "if-absent" if self.if_absent else ""

    def method(self, f: str) -> str:
        return "get-range" if self.byte_range or self.tail is not None else self.via or f

    def kind(self, f: str) -> str:
        return f"{self.method(f)}-{self.condition}" if self.condition else self.method(f)

    def kinds(self, f: str) -> list[str]:
        if self.variant:
            return [self.variant]
        if self.via == "multipart" and (self.size or 0) > PART_BYTES:
            return [self.kind(f), SEVERAL_PARTS]
        return [self.kind(f)]


class ListingRequest(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    forbid_unknown_fields=True,
    rename="kebab",
):
    """A ``put``, ``delete`` or ``list`` of the workload ``listing``, whose keys are directories.

    A list completes with sorted pairs of a name and a version, which is None for a common prefix.
    ``ext`` has their ETags, the number of pages, and any pair of names that came in the wrong order.

    Attributes:
        name: the object that a put or delete changes.
        others: further objects that it changes, each at its own time.
        version: the number of the version that a put writes. It is also the object's size, because
            a listing has no metadata, and the ETag of a write that timed out is not available.
            An object whose name ends with a slash is always empty.
    """

    name: str = ""
    others: tuple[str, ...] = ()
    version: int | None = None
    prefix: str = ""
    delimiter: str | None = None
    start_after: str | None = None
    page_size: int | None = None

    @staticmethod
    def of(invoke: Op) -> ListingRequest:
        request = _decode(invoke, ListingRequest, ("put", "delete", "list"))
        if invoke.f != "list" and not request.name:
            raise BadOperation(invoke, f"a {invoke.f} needs a name")
        if invoke.f == "put" and request.version is None:
            raise BadOperation(invoke, "a put needs a version")
        return request

    @property
    def names(self) -> tuple[str, ...]:
        return (self.name, *self.others) if self.name else ()

    def kinds(self, f: str) -> list[str]:
        if f == "delete" and self.others:
            return ["delete-batch"]
        if f == "put" and self.name.endswith("/"):
            return ["put-slash-key"]
        starts_early = self.start_after is not None and self.start_after < self.prefix
        parameters = {
            "list-pages": self.page_size,
            "list-delimiter": self.delimiter,
            "list-start-before-prefix": starts_early,
            "list-start-after": self.start_after and not starts_early,
            "list-prefix": self.prefix.endswith("/") and not starts_early,
            "list-partial-prefix": self.prefix and not self.prefix.endswith("/"),
        }
        return [kind for kind, value in parameters.items() if value] or [f]

    def is_grouped(self, name: str) -> bool:
        """Whether this listing shows a name in its range as a common prefix."""
        return bool(self.delimiter and self.delimiter in name.removeprefix(self.prefix))

    def entry_for(self, name: str) -> str | None:
        """Return the entry under which this listing shows an object, or None if it is out of range.

        >>> request = ListingRequest(prefix="b", delimiter="/")
        >>> [request.entry_for(name) for name in ("a", "b0", "b/c/d")]
        [None, 'b0', 'b/']
        """
        if not name.startswith(self.prefix) or name <= (self.start_after or ""):
            return None
        if not self.delimiter:
            return name
        first_part, delimiter, _ = name.removeprefix(self.prefix).partition(self.delimiter)
        return self.prefix + first_part + delimiter


def error_code(end: Op | None) -> str:
    """Return the code of a definite failure, or ""."""
    if end is None or end.type != "fail":
        return ""
    return (end.error or "").partition(":")[0]


def error_detail(end: Op) -> str:
    return (end.error or "").partition(": ")[2]


def _decode(invoke: Op, kind: type[T], functions: Collection[str]) -> T:
    if invoke.f not in functions:
        raise unknown_function(invoke, "an object store", functions)
    value: Any = {} if invoke.value is None else invoke.value
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        raise BadOperation(invoke, f"invalid request: {error}") from None
