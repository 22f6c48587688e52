"""The call sites and findings in the record of a sweep of a project's existing tests."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Annotated, Final, Literal

import msgspec

from splitbrain.results.findings.known import KnownFinding
from splitbrain.results.text import plural, shorten

SYSTEM: Final = "tests"
"""That of their known findings."""
_FAULT_TEXTS: Final = {
    "lost-reply": "a lost reply to",
    "dropped-request": "a reset connection before",
    "deadlock": "a deadlock at",
    "serialization-failure": "a serialization failure at",
    "read-only": "a read-only error at",
}
_HARMS: Final = {"failed": "failed", "hung": "hung", "state": "passed, but left other data"}
_ROUTE_MAX: Final = 3
_TEXT_MAX: Final = 160

SiteResult = Literal[
    "failed", "unconfirmed", "obscured", "uncompared", "missed", "passed", "reported"
]


class SweptSite(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One kind of request that a line of the project sends.

    Attributes:
        place: the file and the number of the line.
        source: the text of the line.
        call: the request without its values, and its server.
        writes: whether the request seems to have a lasting effect.
        variant: describes the callers or the position of the call, unless it is the first in a test.
        results: that of each fault. ``reported`` means that the code has raised an error.
            ``obscured`` means that the test could not check the result, because its own calls then
            failed, and ``uncompared`` that it has passed, but that its data could not be compared.
        skipped: why it gets no faults, if it gets none.
    """

    place: str
    source: str
    call: str
    writes: bool = False
    variant: str = ""
    results: Mapping[str, SiteResult | Literal["not run", "beyond depth"]] = {}
    skipped: str = ""


class SiteFailure(msgspec.Struct, frozen=True, kw_only=True):
    """A test that has gone wrong in every repetition of a fault.

    Attributes:
        path: the file of the call site, relative to the project.
        line: its number.
        function: the qualified name of its function.
        source: its text.
        fault: the name of the fault.
        call: the server and the signature of the call that got the fault.
        kind: that signature without Redis's keys.
        is_repeated: whether the same request was then sent again.
        is_repeated_by_driver: whether the driver did that, without any handler in the project's code.
        is_logged: whether the code logged the driver's error, as a warning or worse.
        route: the project's lines that led to the call, from the innermost.
        callers: the function and the text of each of those lines.
        test: the ID of the test.
        harm: ``state`` means that the test has passed, but has left other data than usual.
        text: one line about the harm.
        details: pytest's report, or the further differences.
        command: repeats the fault in that test.
    """

    path: str
    line: int
    function: str
    source: str
    fault: str
    call: str
    kind: str
    is_repeated: bool
    is_repeated_by_driver: bool
    is_logged: bool
    route: tuple[str, ...]
    callers: tuple[str, ...] = ()
    test: str
    harm: Literal["failed", "hung", "state"]
    text: str
    details: str
    command: str

    @property
    def place(self) -> str:
        return f"{self.path}:{self.line}"

    @property
    def symptom(self) -> str:
        """It omits the numbers of lines, which change with every edit above them."""
        site = f"{self.fault} of {self.kind} at {self.path}, {self.function}: {self.source}"
        return ", from ".join([site, *self.callers])

    def explanation(self) -> Iterator[str]:
        """Yield one line each for the fault, the callers and the harm."""
        if self.is_repeated_by_driver:
            reaction = f"the driver sent the request of {self.place} again"
        elif self.is_repeated:
            reaction = "the same request was sent again"
        elif self.is_logged:
            reaction = "the code logged the error, but did not raise it"
        else:
            reaction = "the code did not raise the error"
        yield f"after {_FAULT_TEXTS.get(self.fault, self.fault)} {self.call}, {reaction}"
        if self.route:
            yield f"that line was called from {', from '.join(self.route[:_ROUTE_MAX])}"
        yield f"{self.test} {_HARMS[self.harm]}: {shorten(self.text, _TEXT_MAX)}"


class SiteFinding(msgspec.Struct, frozen=True, kw_only=True):
    """All failures at one line of the project, or all that the retries of one driver cause.

    Attributes:
        id: names it for ``known`` and ``verify``.
        failures: the clearest one comes first.
        is_known: whether the file of known findings covers all of them.
    """

    id: str
    failures: Annotated[tuple[SiteFailure, ...], msgspec.Meta(min_length=1)]
    is_known: bool = False

    @property
    def places(self) -> list[str]:
        return list(dict.fromkeys(failure.place for failure in self.failures))

    @property
    def title(self) -> str:
        first = self.failures[0]
        if first.is_repeated_by_driver:
            places = plural(len(self.places), "call site")
            return f"{self.id}: the driver repeats requests that have taken effect, at {places}"
        return f"{self.id}, at {first.place}: {first.source}"

    def as_known(self, reason: str = "") -> KnownFinding:
        symptoms = tuple(sorted({failure.symptom for failure in self.failures}))
        return KnownFinding(id=self.id, system=SYSTEM, symptoms=symptoms, reason=reason)
