"""Finds the writes that only the first attempt makes, which show that state has leaked. It does no I/O.

Such a write can never get a fault. The usual cause is a file or a variable that is not reset, and
makes later attempts skip work that the first one has done.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.idle import IdleCalls


class FirstCalls:
    """Compares the calls of the first attempt with those of all later ones."""

    def __init__(self, calls: Sequence[Observed], idle: IdleCalls) -> None:
        self._calls = calls
        self._idle = idle
        self._names: set[Name] = set()
        self._requests: set[tuple[Name, str, tuple[str, ...]]] = set()
        self._fingerprints: set[tuple[Name, str]] = set()
        self._most = Counter[tuple[Name, str]]()

    def compare(self, calls: Sequence[Observed]) -> None:
        """Add all calls of a later attempt."""
        self._names.update(call.name for call in calls)
        self._requests.update(map(_request, calls))
        self._fingerprints.update(call.fingerprint for call in calls)
        self._most |= Counter(
            call.kind for call in calls if self._is_work(call) and not call.follows_fault
        )

    def surplus(self) -> list[Observed]:
        """Return the calls of those kinds that no later attempt has made as often by itself."""
        work = [call for call in self._calls if self._is_work(call)]
        counts = Counter(call.kind for call in work)
        return [call for call in work if counts[call.kind] > self._most[call.kind]]

    def leaked(self) -> list[Observed]:
        """Return the possible writes that no later attempt has made, even after a fault.

        A cold start can cause a harmless retry, whose request is then known from other attempts.
        The end of a startup varies, so its calls are compared only by their names.
        """
        started = [
            call
            for call in self._calls
            if call.is_startup and not call.is_file and call.name not in self._names
            if not self._idle.includes(call)
        ]
        tested = [call for call in self.surplus() if not self._has_recurred(call)]
        return [call for call in (*started, *tested) if call.needs_fault]

    def _has_recurred(self, call: Observed) -> bool:
        """The numbers in telemetry differ in every attempt, so only its words are compared."""
        if call.is_file:
            return call.name in self._names or self._has_masked_twin(call)
        if not call.request_digests:
            return False
        if self._idle.likeness(*call.kind) is not None:
            return call.fingerprint in self._fingerprints
        return _request(call) in self._requests

    def _has_masked_twin(self, call: Observed) -> bool:
        """Whether later attempts make such a change to a file with an ID instead.

        In the first attempt, an ID that happens to look like a word is not masked.
        """
        first = Counter(each.kind for each in self._calls if self._is_work(each))
        return any(
            "?" in name.signature and _without_path(name) == _without_path(call.name)
            for name, _ in self._most - first
        )

    def _is_work(self, call: Observed) -> bool:
        is_swept = bool(call.before or call.after) and not call.is_startup
        return is_swept and not self._idle.includes(call)


def _without_path(name: Name) -> tuple[str, str, str]:
    return name.caller, name.callee, name.signature.partition(" ")[0]


def _request(call: Observed) -> tuple[Name, str, tuple[str, ...]]:
    """Identify a request apart from its IDs and timestamps."""
    return (*call.kind, call.request_digests[1:])
