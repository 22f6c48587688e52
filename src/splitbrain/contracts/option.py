"""What ``--option NAME=VALUE`` may be.

The module that uses an option declares it:

    OPTIONS = {"accounts": Option(words="bank: number of accounts", default=6, between=(2, MOST))}
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from splitbrain.errors import RequestError, UnknownName

MOST = 1_000_000.0
"""The upper bound of all numeric options."""

_NAMES: Final = """
    accounts answered-share assertions-off balance-leaders balance-regions check
    check-seconds clients commit-path compose containers converge-seconds cpus cut-mode
    drift election-timeouts endpoints entries-per-append first-stores follow-leader gc-keys
    gc-life-s gc-poll-s group-size hosts id-block image inflight isolation joint-changes
    keep-data key-life keys leader-tolerance lease-reads linearizable location-labels
    lock-ttl-ms locking-reads max-entry-bytes max-pending memory merge-bytes merge-keys
    merge-pause-s op-timeout opening ops-per-key-max ops-per-key-min overdraft packets pd
    pd-snapshot-every port port-base promise proxies publish quiet read-from read-share
    ready-seconds recovery-seconds region-heartbeat-s region-tolerance remote-dir replicas
    route safe-ts-s scale shapes share-client sim-delay-ms sim-fsync-ms sim-jitter-ms
    sim-order site-delay-ms slow-apply-ms slow-commit-ms snapshot-every snapshot-tail spares
    split-bytes split-keys staleness-bound store-down-s targets tries tso-window-s
    txn-length txn-limit-s txn-mode unproven-share values
"""
FIRST: Final = frozenset(_NAMES.split())
"""The options that splitbrain has had from the first release on.

If a plug-in declares one of them, it replaces the description, and splitbrain still uses the value.
Plug-ins may have taken any other name before splitbrain did, so only the plug-in uses such an option.
"""


def words_of(value: object) -> tuple[str, ...]:
    """The parts of a comma-separated option.

    >>> words_of("leader, minority"), words_of(3)
    (('leader', 'minority'), ('3',))
    """
    return tuple(word for word in (part.strip() for part in str(value).split(",")) if word)


class Option(msgspec.Struct, frozen=True, kw_only=True):
    """One option and the values that it accepts; without any restriction it accepts every value.

    Attributes:
        words: what it does, in one line.
        default: its value where it is not given; None if there is none, or if ``words`` explain it.
        between: it must be a number from the first to the second of these.
        whole: that number must be an integer.
        one_of: it must be one of these; true and false may be among them.
        some_of: it must be one or more of these, separated by commas.
        alone: the value of ``some_of`` that cannot be combined with others.
        kind: what a value of ``some_of`` is called in the message about an unknown one.
    """

    words: str
    default: Any = None
    between: tuple[float, float] | None = None
    whole: bool = False
    one_of: tuple[str, ...] = ()
    some_of: tuple[str, ...] = ()
    alone: str = ""
    kind: str = "word"

    def by_default(self, value: Any) -> Option:
        """The same option with another default."""
        return msgspec.structs.replace(self, default=value)

    def told(self) -> str:
        """The description, with the default in brackets.

        >>> Option(words="keys in use at once", default=6).told()
        'keys in use at once (6)'
        """
        if self.default in (None, ""):
            return self.words
        value = self.default
        default_text = f"{value:g}" if isinstance(value, float) else str(value).lower()
        return f"{self.words} ({default_text})"

    def check(self, name: str, value: Any) -> None:
        """Refuse (RequestError) a value that this option, called ``name``, does not accept."""
        if self.some_of:
            self._check_choices(name, value)
        if (
            self.one_of
            and (str(value).lower() if isinstance(value, bool) else value) not in self.one_of
        ):
            allowed = ", ".join(self.one_of)
            raise RequestError(f"option {name}={value}: one of {allowed} is needed")
        if self.between is not None:
            least, most = self.between
            number = value if isinstance(value, int | float) else math.nan
            fits = isinstance(value, int) or not self.whole
            if isinstance(value, bool) or not fits or not least <= number <= most:
                noun = "a whole number" if self.whole else "a number"
                raise RequestError(
                    f"option {name}={value}: {noun} from {least:.7g} to {most:.7g} is needed"
                )

    def _check_choices(self, name: str, value: Any) -> None:
        choices = words_of(value)
        if not choices:
            allowed = ", ".join(self.some_of)
            raise RequestError(f"option {name}={value}: one or more of {allowed} are needed")
        if self.alone in choices and len(choices) > 1:
            raise RequestError(
                f"option {name}={value}: {self.alone} cannot be joined with others"
            )
        for choice in choices:
            if choice not in self.some_of:
                problem = UnknownName(self.kind, choice, self.some_of)
                raise RequestError(f"option {name}={value}: {problem}")


def values_of(declared: Mapping[str, Option], given: Mapping[str, Any]) -> dict[str, Any]:
    """The given options, with the defaults of the declared options that are not given."""
    return {name: option.default for name, option in declared.items()} | dict(given)
