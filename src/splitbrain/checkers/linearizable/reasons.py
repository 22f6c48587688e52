"""The reason why an engine rejects some calls, which is printed both with and without times.

>>> read = Op(process=1, type="ok", f="read", time_ns=1_500_000_000)
>>> reason = Reason("process 1 read 7", read, ", but the sum was 5").adding("no add was open")
>>> reason.sentence()
'process 1 read 7 at 1.500 s, but the sum was 5; no add was open'
>>> reason.conclusions()
('process 1 read 7, but the sum was 5', 'no add was open')
"""

from __future__ import annotations

from splitbrain.checkers.time_text import TimeFormat
from splitbrain.history.op import Op


class Reason:
    """A clause that refers to the times of events, followed by remarks.

    Args:
        parts: pieces of text, other reasons, and events.  An event stands for " at TIME".
    """

    def __init__(self, *parts: str | Op | Reason) -> None:
        self._parts: list[str | Op] = []
        self._remarks: list[str] = []
        for part in parts:
            if isinstance(part, Reason):
                self._parts += part._parts
                self._remarks += part._remarks
            else:
                self._parts.append(part)

    def adding(self, remark: str) -> Reason:
        """Return this reason with one more remark."""
        extended = Reason(self)
        extended._remarks.append(remark)
        return extended

    def sentence(self) -> str:
        """Return the whole reason with its times, for an explanation."""
        times = TimeFormat.of(*(part for part in self._parts if not isinstance(part, str)))
        clause = "".join(
            part if isinstance(part, str) else f" at {times.when(part)}" for part in self._parts
        )
        return "; ".join([clause, *self._remarks])

    def conclusions(self) -> tuple[str, ...]:
        """Return the lines that conclude the evidence, which already shows the times."""
        clause = "".join(part for part in self._parts if isinstance(part, str))
        return clause, *self._remarks
