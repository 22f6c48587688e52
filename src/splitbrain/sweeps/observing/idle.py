"""Learns an application's idle calls, such as polls and heartbeats. It does no I/O.

A heartbeat may have the same signature as a write, so idle calls are recognized by their values. As
much of the values is compared as has stayed the same while the application was watched. See
``digests_of`` for what can be ignored.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.substrates.proxy import Likeness
from splitbrain.substrates.proxy.digests import WORDS
from splitbrain.sweeps.calls import Observed


class _Sample(NamedTuple):
    """The digests of one request or reply, the most exact one first."""

    attempt: int
    digests: tuple[str, ...]


class IdleCalls:
    """The calls that the application makes by itself.

    Attributes:
        writing: the names of those that may write. A call that only blocks is not among them.
        blocking: the names of those that have waited for their reply, such as long polls.
    """

    def __init__(self) -> None:
        self.writing: set[Name] = set()
        self.blocking: set[Name] = set()
        self._attempt = 0
        self._requests = defaultdict[Name, list[_Sample]](list)
        self._replies = defaultdict[tuple[Name, str], list[_Sample]](list)
        self._likenesses: dict[tuple[Name, str], Likeness | None] = {}

    def begin_attempt(self) -> None:
        """The programs have restarted, so values such as process IDs may have changed."""
        self._attempt += 1

    def learn(self, call: Observed) -> None:
        """Add an idle call. One that is still waiting for its reply has no outcome."""
        self._requests[call.name].append(_Sample(self._attempt, call.request_digests))
        self._replies[call.kind].append(_Sample(self._attempt, call.reply_digests))
        if call.has_reply and not call.outcome:
            self.blocking.add(call.name)
        elif call.may_write:
            self.writing.add(call.name)
        self._likenesses.clear()

    def includes(self, call: Observed) -> bool:
        """Whether a call resembles an idle one, as far as it has got."""
        likeness = self.likeness(*call.kind)
        if likeness is None:
            return False
        return likeness.includes(call.request_digests, call.reply_digests)

    def likeness(self, name: Name, outcome: str) -> Likeness | None:
        """Describe the idle calls with this outcome, or for "" their requests, if there are any."""
        if (name, outcome) not in self._likenesses:
            self._likenesses[name, outcome] = self._describe(name, outcome)
        return self._likenesses[name, outcome]

    def _describe(self, name: Name, outcome: str) -> Likeness | None:
        if name not in self._requests:
            return None
        requests = _accepted(self._requests[name])
        # A blocking pop that times out is as idle as one that is still waiting.
        has_timed_out = outcome == "empty" and name in self.blocking
        if not outcome or has_timed_out:
            return Likeness(requests=requests)
        if (name, outcome) not in self._replies:
            return None
        if name not in self.writing:  # a poll remains one when the data that it reads changes
            return Likeness(requests=requests)
        return Likeness(requests=requests, replies=_accepted(self._replies[name, outcome]))


def _accepted(samples: Sequence[_Sample]) -> frozenset[str] | None:
    """Return the digests by which these values are recognized, or None if they are too varied."""
    if not all(sample.digests for sample in samples):
        return None
    for level in range(WORDS, len(samples[0].digests)):
        by_digest = defaultdict[str, list[_Sample]](list)
        for sample in samples:
            by_digest[sample.digests[level]].append(sample)
        groups = list(by_digest.values())
        if not _are_random(samples, groups):
            return frozenset(digest for group in groups for digest in _most_exact(group, level))
    return None


def _are_random(samples: Sequence[_Sample], groups: Sequence[Sequence[_Sample]]) -> bool:
    """Whether the groups are due to values that differ between calls, or between attempts."""
    if sum(len(group) == 1 for group in groups) > 1:
        return True
    return _attempts(samples) > 1 and all(_attempts(group) == 1 for group in groups)


def _attempts(samples: Sequence[_Sample]) -> int:
    return len({sample.attempt for sample in samples})


def _most_exact(group: Sequence[_Sample], common_level: int) -> set[str]:
    """Return the most exact digests that recur both within an attempt and in another one."""
    for level in range(common_level):
        by_attempt = defaultdict[int, Counter[str]](Counter)
        for sample in group:
            by_attempt[sample.attempt][sample.digests[level]] += 1
        first, *others = by_attempt.values()
        is_same = bool(others) and all(other.keys() == first.keys() for other in others)
        if is_same and all(map(_recur, by_attempt.values())):
            return set(first)
    return {group[0].digests[common_level]}


def _recur(digests: Counter[str]) -> bool:
    """A sequence number is the same in each attempt, but never repeats within one."""
    return len(digests) == 1 or 2 * len(digests) <= digests.total()
