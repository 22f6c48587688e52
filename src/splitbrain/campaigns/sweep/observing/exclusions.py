"""The setting ``exclude``, whose patterns select calls like those of trigger points."""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase

from splitbrain.campaigns.sweep.applications.application import Bypass
from splitbrain.nemesis.triggers.call_patterns import CallPattern, split_call
from splitbrain.nemesis.triggers.call_points import Name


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
            [
                text
                for text, pattern in self._patterns.items()
                if pattern.matches([name.caller], [name.callee], name.signature, "")
            ]
        )

    def includes_bypass(self, bypass: Bypass) -> bool:
        """Such calls have no known signature, so only a pattern for their whole link matches."""
        link = f"{bypass.caller}->{bypass.callee}"
        return self._use(
            [
                text
                for text, pattern in self._patterns.items()
                if pattern.glob.endswith(" *")
                and fnmatchcase(link, pattern.glob.removesuffix(" *"))
            ]
        )

    def _use(self, matching: Sequence[str]) -> bool:
        self.unused = [text for text in self.unused if text not in matching]
        return bool(matching)


def _with_wildcard(text: str) -> str:
    """Make a pattern that names only a link match all its calls."""
    _, callee, signature, _ = split_call(text)
    return f"{text} *" if callee and not signature else text
