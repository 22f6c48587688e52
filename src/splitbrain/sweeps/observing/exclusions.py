"""The setting ``exclude``, whose patterns select calls like those of trigger points."""

from __future__ import annotations

import functools
import glob
import os
import re
import socket
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING

from splitbrain.nemesis.triggers.call_patterns import CallPattern, split_call
from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.substrates.sandbox.network import address_text

if TYPE_CHECKING:  # the process that only launches a sweep also imports this module
    from splitbrain.sweeps.applications.application import Bypass


class Exclusions:
    """The links and signatures that the user has excluded.

    >>> exclusions = Exclusions(["*->metrics", "web->db INSERT audit*"])
    >>> exclusions.includes(Name("web", "metrics", "POST /v1/traces"))
    True
    >>> exclusions.includes(Name("web", "db", "INSERT orders")), exclusions.unused
    (False, ['web->db INSERT audit*'])

    Attributes:
        unused: the patterns that have not matched anything yet.
    """

    def __init__(self, patterns: Sequence[str]) -> None:
        self.unused = list(dict.fromkeys(patterns))
        self._patterns = {text: CallPattern.parse(_with_wildcard(text)) for text in patterns}

    def includes(self, name: Name) -> bool:
        return self._use(
            [text for text, pattern in self._patterns.items() if _selects(pattern, name)]
        )

    def hidden_writes(
        self, writes: Sequence[Name], idle: Sequence[Name]
    ) -> Iterator[tuple[str, list[Name]]]:
        """Yield each pattern with those of the test's writes that it may select by accident.

        A write is excluded on purpose if a pattern names its table or path, and selects no idle call.
        """
        for text, pattern in self._patterns.items():
            is_for_idle_calls = any(_selects(pattern, name) for name in idle)
            hidden = [
                name
                for name in writes
                if _selects(pattern, name)
                and (is_for_idle_calls or not _names_target(text, name))
            ]
            if hidden:
                yield text, hidden

    def links(self) -> dict[str, str]:
        """Return the pattern behind each glob for a whole link. A host's name also gives its addresses.

        >>> "web->127.0.0.1:25" in Exclusions(["web->localhost:25", "web->db GET *a"]).links()
        True
        """
        links = {}
        for text, pattern in self._patterns.items():
            caller, callee, signature, _ = split_call(pattern.glob)
            if callee and signature == "*":
                for address in (callee, *_resolved(callee)):
                    links[f"{caller}->{address}"] = text
        return links

    def includes_bypass(self, bypass: Bypass) -> bool:
        """Such calls have no known signature, so only a pattern for their whole link matches."""
        names = [
            f"{bypass.caller}->{callee}" for callee in (bypass.callee, bypass.address) if callee
        ]
        links = self.links().items()
        return self._use(
            [text for link, text in links if any(fnmatchcase(name, link) for name in names)]
        )

    def _use(self, matching: Sequence[str]) -> bool:
        self.unused = [text for text in self.unused if text not in matching]
        return bool(matching)


def _selects(pattern: CallPattern, name: Name) -> bool:
    return pattern.matches([name.caller], [name.callee], name.signature, "")


def _names_target(text: str, name: Name) -> bool:
    """Whether a pattern has a word of a signature that is neither its verb nor an SQL keyword.

    >>> name = Name("web", "db", "INSERT INTO audit VALUES (?)")
    >>> [_names_target(text, name) for text in ("web->db", "INSERT INTO *", "* audit*")]
    [False, False, True]
    """
    _, _, signature, _ = split_call(text)
    verb = name.signature.partition(" ")[0]
    return any(
        word not in verb and not word.isupper() for word in re.findall(r"\w+", signature)
    )


@functools.cache
def _resolved(callee: str) -> list[str]:
    """Return the globs for the addresses of a host and a port, or for the real path of a socket."""
    if callee.startswith("/"):
        return [os.path.realpath(callee)]
    host, _, port = callee.rpartition(":")
    if not re.fullmatch(r"[\w.-]*[a-zA-Z][\w.-]*", host):
        return []
    try:
        addresses = socket.getaddrinfo(host, None)
    except (OSError, UnicodeError):
        return []
    return [glob.escape(address_text(str(each[0]), "")) + port for *_, each in addresses]


def _with_wildcard(text: str) -> str:
    """Make a pattern that names only a link match all its calls."""
    _, callee, signature, _ = split_call(text)
    return f"{text} *" if callee and not signature else text
