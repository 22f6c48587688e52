"""What the sweep and the process of the tests send to each other.

The process first sends a ``Collection``. For each test, the exchange is::

    -> Order       run this test
    <- BODY        its setup has ended        -> None
    <- BODY_ENDED  its teardown comes next    -> None
    <- Ending

``Ending`` comes first if the body is not reached. None in place of an ``Order`` ends the session.
"""

from __future__ import annotations

import re
from typing import Final, Literal, NamedTuple

CONNECTION: Final = "SPLITBRAIN_SUITE_CONNECTION"
"""The environment variable with the descriptor of this exchange, and the socket for ``callers``."""
BODY: Final = "body"
BODY_ENDED: Final = "body ended"
FAULT: Final = "a fault follows"
REACTION: Final = "the reaction"
"""A second connection takes queries. Each is a verb, for its ``Caller``, or one of these two."""

Outcome = Literal["passed", "reported", "cut off", "failed", "hung", "skipped", "unprepared"]
"""``reported`` means that the project has passed a driver's error on to the test. ``cut off`` means
that another call has failed in a driver, and ``failed`` stands for any other failure."""


class Site(NamedTuple):
    """A line of code. The path is relative to the project."""

    path: str
    line: int
    function: str
    source: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}"


def verb_of(request: str) -> str:
    """Return the first word of a request or of its signature.

    >>> verb_of(" (select 1)")
    'SELECT'
    """
    word = re.search(r"\w+", request)
    return word[0].upper() if word else ""


class Likelihood(NamedTuple):
    """Orders the threads, tasks and processes that could have sent a request.

    Attributes:
        has_verb: whether the driver works on a request with the same first word.
        awaits_delegate: whether it waits for a future, while a bare task or thread has that request.
        is_in_process: false if it waits for a child process, which any other caller outranks.
        has_moved: whether the stack has changed since the previous request.
    """

    may_wait: bool = False
    has_verb: bool = False
    awaits_delegate: bool = False
    is_in_driver: bool = False
    is_in_process: bool = True
    has_moved: bool = False


class Caller(NamedTuple):
    """The code that waits for a call.

    Attributes:
        role: whether the innermost code outside libraries is the project's or a test's, or the
            project's on behalf of an assertion. ``child`` is a test that waits for a program, which
            may be the project's. ``library`` is a thread with neither, while the project is idle.
        route: the other lines of the project in the stack, from the innermost.
        handlers: those of them that could catch an exception.
        is_traced: whether an exception at the site would be observed.
    """

    site: Site
    role: Literal["project", "assertion", "child", "test", "library"]
    likelihood: Likelihood
    route: tuple[Site, ...] = ()
    handlers: tuple[Site, ...] = ()
    is_traced: bool = False

    @property
    def gets_faults(self) -> bool:
        return self.role in ("project", "assertion", "child")


class Collection(NamedTuple):
    """The ID of each test with the argument that selects it, and the files that failed to load."""

    tests: dict[str, str]
    errors: dict[str, str]


class Order(NamedTuple):
    """``renewal`` is the widest scope whose fixtures are new. A recording has ``function``."""

    test: str
    renewal: Literal["function", "class", "session"]


class Reaction(NamedTuple):
    """What has become of a driver's error since the fault, or else since the body began.

    Attributes:
        has_left_project: it has reached a library that the test has called, or a function of a test
            that the project has called, such as a job. Either may lead to a retry.
        has_test_continued: the test has gone on to another line since the fault.
        has_server_error: the last response that the test got before that has a status of 5xx.
        has_rejection: it has a status of 4xx. Without a fault, any response of the test counts.
        is_quoted: its body has the error's message.
        has_success: it has a status below 400, so that a handler has swallowed the error.
        is_swallowed: a function of the project has caught it and returned, as if it had succeeded.
        has_returned_to_driver: the driver has called the project, and has got the error back.
        is_logged: it was being handled when a warning or worse was logged.
        responded_ns: the monotonic time at which a response has reached the test itself, or 0.
    """

    has_reached_project: bool = False
    has_left_project: bool = False
    has_reached_test: bool = False
    has_test_continued: bool = False
    has_server_error: bool = False
    has_rejection: bool = False
    is_quoted: bool = False
    has_success: bool = False
    is_swallowed: bool = False
    has_returned_to_driver: bool = False
    is_logged: bool = False
    responded_ns: int = 0

    @property
    def has_error(self) -> bool:
        return self.has_reached_project or self.has_left_project or self.has_reached_test


class Ending(NamedTuple):
    """The result of a test's body.

    Attributes:
        text: one line about the failure, which pytest describes as ``details``.
        is_clean: whether the teardown has succeeded.
        has_given_up: whether the code that had the fault has reported it in its own way.
    """

    outcome: Outcome
    text: str = ""
    details: str = ""
    is_clean: bool = True
    has_given_up: bool = False
