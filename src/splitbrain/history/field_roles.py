"""Finds the unused fields that could fill a role, such as the key or the outcome of an operation.

Each role has one function here, and one row in the reference ("Unused fields"). A function only
proposes ``--field`` options. No verdict comes from them unless the user passes them, so a wrong
proposal can cause a rejection, but never a wrong verdict.
"""

from __future__ import annotations

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise, product
from typing import Any, Final

import msgspec

from splitbrain.history.edn_ops import is_transaction
from splitbrain.history.error_texts import meaning_of
from splitbrain.history.field_sample import FIRST_EVENTS, Call
from splitbrain.history.foreign_json import date_ns
from splitbrain.history.functions import NEEDS_KEY, READS, WITH_ARGUMENT, WITHOUT_VALUE
from splitbrain.history.op import Op
from splitbrain.history.renaming import OUTCOMES, PRESENCE_FLAGS, flags, word_of

_WORDS: Final = {
    "value": "v|val|value|data|args?|new|to",
    "result": "result|output|observed|got|returned|val|value",
    "key": "key|reg|register|object|obj",
    "container": "table|bucket|collection|namespace|keyspace|database|db|schema|tenant|column",
    "server": "server|node|replica|host|endpoint",
    "location": r"leader|conn\w*|peer|addr\w*|zone|site|dc",
    "status": r"err\w*|status|code|exception|outcome|reason|result|rc|ret",
    "success": r"ok|succe\w+|swapped|applied|committed|ack|acked|acknowledged",
    "failure": r"fail\w*|abort\w*|reject\w*|refused|denied|declined|conflict|mismatch|rolled",
    "unknown": r"err\w*|exception|timed|timed?out|unknown|indeterminate",
    "presence": "found|exists?|present|absent|miss|missing|nil|null|empty|final",
    "retry": r"last|prev\w*|prior|first|earlier|retr[yi]\w*|recovered|count|attempts?",
    "condition": r"if|expect\w*|(pre)?cond\w*|compare|prev\w*|old|from|guard|nx|xx|only",
    "version": "ver|version|rev|revision|etag|cas|generation",
    "label": r"id|seq\w*|size|bytes|len|length|consistency|timeout|client|attempts?|retr[yi]\w*",
    "lifetime": r"ttl|expir\w*|exptime|ex|px|lease|lifetime",
}
"""The words by which the name of a field suggests a meaning."""
_MODE: Final = re.compile(r"(?i:nx|xx|create|overwrite)|(?i:if)[-_A-Z][-_a-zA-Z]+")
ANY_VERDICT: Final = ("valid", "invalid", "unknown")
_INVALID: Final = ("invalid",)
FEW_VALUES: Final = 4
_FEW_CALLS: Final = 20
"""So few operations on several keys may well be valid as operations on one object."""


class Reading(msgspec.Struct, frozen=True):
    """Another way to read a file.

    Attributes:
        op: an event that the reading changes.
        paths: the unused fields that it gives a role.
        options: the values of ``--field`` that select it.
        verdicts: the verdicts after which it is tried. With none, the file is rejected at once.
        advice: how to settle the file, if ``options`` and ``paths`` do not express it.
        errors, settings: the meanings of error texts, and the model options, that it also sets.
    """

    op: Op
    problem: str
    paths: Sequence[str] = ()
    options: Sequence[str] = ()
    verdicts: tuple[str, ...] = ()
    advice: str = ""
    errors: Mapping[str, str] = {}
    settings: Mapping[str, Any] = {}


def rejection(readings: Sequence[Reading]) -> str:
    """Return the message that lets the user select or rule out these readings."""
    sentences = ["; ".join(reading.problem for reading in readings[:3])]
    paths = dict.fromkeys(path for reading in readings for path in reading.paths)
    subject, pronoun = (
        ("these fields", "they are") if len(paths) > 1 else ("this field", "it is")
    )
    if options := [option for reading in readings for option in reading.options]:
        sentences.append(f"To use {subject}, add {flags(*options)}")
    sentences += [reading.advice for reading in readings if reading.advice]
    if paths:
        sentences.append(f"If {pronoun} harmless, add {flags('ignore=' + ','.join(paths))}")
    return ". ".join(sentences)


def is_named(path: str, *meanings: str) -> bool:
    """Return whether a word in the last part of a path suggests one of the meanings.

    >>> [is_named(path, "server") for path in ("Input.NodeId", "served_by_host", "inode")]
    [True, True, False]
    """
    words = re.findall("[A-Z]?[a-z]+|[A-Z]+(?![a-z])", path.rpartition(".")[2])
    pattern = "|".join(_WORDS[meaning] for meaning in meanings)
    return any(re.fullmatch(pattern, word.lower()) for word in words)


def _paths(records: Iterable[Mapping[str, Any]]) -> list[str]:
    return [*dict.fromkeys(path for record in records for path in record)]


def _scalars(value: Any) -> set[Any]:
    if isinstance(value, list | dict):
        return set().union(*map(_scalars, value.values() if isinstance(value, dict) else value))
    return {value} if value and value is not True else set()


def _news(call: Call, path: str) -> Any:
    """Return a field of the response, unless it only repeats the argument or the result."""
    value = call.response.get(path)
    return None if value in (call.invoke.value, call.end.value) else value


def _has_result(op: Op) -> bool:
    if op.f == "txn" and is_transaction(op.value):
        reads = [micro[2:] for micro in op.value if micro[:1] == ["r"]]
        return not reads or any(read != [None] for read in reads)
    return bool(op.value) or op.value is False


def as_time(value: Any) -> Any:
    if isinstance(value, str):
        return date_ns(value)
    return value if type(value) in (int, float) else None


class Roles:
    """Proposes readings for a sample of operations.

    Args:
        filled: for each role that a field of the file fills, that field.
        has_events: whether requests and responses are separate records.
    """

    def __init__(
        self, calls: Sequence[Call], filled: Mapping[str, str], *, has_events: bool
    ) -> None:
        self._calls = calls
        self._filled = filled
        self._has_events = has_events
        self._has_outcomes = has_events or "outcome" in filled
        self._ok = [call for call in calls if call.end.type == "ok"]
        self._functions: dict[str, list[Call]] = defaultdict(list)
        for call in self._ok:
            self._functions[call.f].append(call)
        arguments = [call.invoke.value for call in calls if call.invoke.value is not None]
        self._written = _scalars(arguments)
        self._written_types = set(map(type, arguments))

    def _sent(self, call: Call) -> Mapping[str, Any]:
        """Return the fields that may belong to the request. A flat record does not show which do."""
        if self._has_events:
            return call.request
        flat = {k: v for k, v in call.response.items() if not k.lower().startswith("output.")}
        return call.request | flat

    def arguments(self, functions: Iterable[str]) -> Iterator[Reading]:
        """A request without a value has a field that the complete requests do not have."""
        general = {
            path
            for call in self._calls
            if call.invoke.value is not None or call.f in READS | WITHOUT_VALUE
            if call.f != "cas"
            for path, value in self._sent(call).items()
            if value and value != call.invoke.value
            if path in call.request or not is_named(path, "value")
        }
        for f in functions:
            calls = [
                call for call in self._calls if call.f == f and lacks_argument(call.invoke)
            ]
            fields = {k: v for call in calls for k, v in self._sent(call).items()}
            paths = [path for path in fields if path not in general and path != "error"]
            paths.sort(
                key=lambda path: (
                    not is_named(path, "value"),
                    type(fields[path]) in (bool, dict),
                )
            )
            if not paths:
                continue
            sources = paths[:1]
            if f == "cas" and not isinstance(fields[paths[0]], list):
                old = next((path for path in paths if is_named(path, "condition")), paths[0])
                new = [path for path in paths if path != old]
                if any(call.invoke.value for call in calls):
                    new = [self._filled.get("input") or self._filled.get("value", "value")]
                sources = [old, *new[:1]]
            role = "value=" if self._has_events else f"input={f}:"
            if self._has_events and len(sources) > 1:
                role += "cas:"
            missing = "[old, new] pair" if calls[0].invoke.value else "value"
            problem = f'this {f} has no {missing}, but it has the field "{sources[0]}"'
            unused = [path for path in sources if path in paths]
            yield Reading(calls[0].invoke, problem, unused, [role + "+".join(sources)])

    def results(self) -> Iterator[Reading]:
        """A read without a result has a field that holds written values, or only reads have it."""
        for f, calls in self._functions.items():
            if f in (WITH_ARGUMENT | WITHOUT_VALUE) - {"txn", "contains", "echo"}:
                continue
            empty = [call for call in calls if not _has_result(call.end)]
            found = []
            for path in _paths(call.response for call in empty):
                own = [call for call in empty if path in call.response]
                if self._may_be_result(path, own, is_never_filled=len(empty) == len(calls)):
                    values = [call.response[path] for call in own]
                    is_foreign = self._written.isdisjoint(_scalars(values))
                    is_wrapper = isinstance(values[0], dict) and dict not in self._written_types
                    found.append(
                        ((is_foreign, is_wrapper, not is_named(path, "result")), path, own[0])
                    )
            if found:
                _, path, call = min(found, key=lambda entry: entry[0])
                if path.lower().startswith("output.") and dict in self._written_types:
                    path = path.partition(".")[0]  # the reader split the object
                is_shared = any(other.f != f and path in other.response for other in self._ok)
                option = f"output={f}:{path}" if is_shared else f"output={path}"
                problem = f'this {f} returned no value, but it has the field "{path}"'
                yield Reading(call.end, problem, [path], [option])

    def _may_be_result(
        self, path: str, calls: Sequence[Call], *, is_never_filled: bool
    ) -> bool:
        f, values = calls[0].f, [call.response[path] for call in calls]
        if f == "txn":
            return any(is_transaction(_news(call, path)) for call in calls)
        others = [c for c in self._ok if (c.f != f or _has_result(c.end)) and _news(c, path)]
        if path == "error" or calls[0].request.get(path) or any(c.f == f for c in others):
            return False
        is_written = not self._written.isdisjoint(_scalars(values))
        if others:  # updates may acknowledge in the field in which reads return values
            is_written &= _scalars(values) <= self._written and not is_named(
                path, "label", "version", "server"
            )
            is_constant = all(call.response[path] == values[0] for call in (*calls, *others))
            return (
                is_never_filled and not is_constant and (is_written or is_named(path, "result"))
            )
        types = {list, dict, *(self._written_types or (int, str))}
        is_value = f == "contains" or any(
            type(value) in types for value in filter(None, values)
        )
        return is_written or (is_value and is_never_filled)

    def second_results(self) -> Iterator[Reading]:
        """A read has a result, and another written value in a field that is named like one."""
        reads = [call for call in self._ok if call.f in READS]
        for path in _paths(call.response for call in reads):
            if is_named(path, "result") and not is_named(path, "condition"):
                rivals = (
                    c
                    for c in reads
                    if _scalars(_news(c, path)) & self._written - _scalars(c.end.value)
                )
                if (call := next(rivals, None)) and "output" not in self._filled:
                    problem = (
                        f'both the value and "{path}" could be the output of this {call.f}'
                    )
                    yield Reading(
                        call.end, problem, [path], [f"output={call.f}:{path}"], ANY_VERDICT
                    )

    def times(self) -> Iterator[Reading]:
        """Events without times have a field that grows in each process, but not in the file."""
        calls = [call for call in self._ok if call.invoke.time_ns == -1]
        if not calls:
            return
        fields = calls[0].response | calls[0].request
        names = [path for path, value in fields.items() if as_time(value) is not None][:8]
        for first, last in [*zip(names, names, strict=True), *product(names, repeat=2)]:
            events, clocks = [], defaultdict[int, list[float]](list)
            for call in calls:
                start = as_time(call.request.get(first, call.response.get(first)))
                end = as_time(call.response.get(last))
                if start is not None and end is not None:
                    events += [(call.invoke.index, start), (call.end.index, end)]
                    clocks[call.invoke.process] += [start, end]
            steps = [b - a for clock in clocks.values() for a, b in pairwise(clock)]
            lasting = sum(a[1] < b[1] for a, b in zip(events[::2], events[1::2], strict=True))
            grows = lasting > 10 * sum(step < 0 for step in steps)
            starts = {clock[0] for clock in clocks.values()}
            is_counter = len(starts) == 1 and 2 * steps.count(1) > len(steps)
            is_counter |= {b[1] - a[1] for a, b in pairwise(sorted(events[::2]))} == {1}
            is_proven = first == last or any(
                len(c) > 2 and c[2] > c[1] for c in clocks.values()
            )
            reorders = any(b[1] < a[1] for a, b in pairwise(sorted(events)))
            if grows and is_proven and reorders and not is_counter:
                paths = [*dict.fromkeys((first, last))]
                problem = (
                    f'the events have no times, and the field "{first}" would reorder them'
                )
                yield Reading(calls[0].invoke, problem, paths, [f"time={','.join(paths)}"])
                return

    def _groupings(self) -> Iterator[tuple[str, list[Any]]]:
        """Yield the numbers and texts that requests have and responses keep, with their values."""
        requests = [*map(self._sent, self._calls)]
        for path in _paths(requests):
            values = [request.get(path) for request in requests]
            pairs = zip(self._calls, values, strict=True)
            is_kept = all(call.response.get(path, value) == value for call, value in pairs)
            users = {c.f for c, r in zip(self._calls, requests, strict=True) if path in r}
            is_usual = users >= self._functions.keys()  # not every request: Go omits the key 0
            if is_kept and is_usual and set(map(type, values)) <= {int, str, type(None)}:
                yield path, values

    def processes(self) -> Iterator[Reading]:
        """Transactions without processes have a field that divides them into groups."""
        processes = {call.invoke.process for call in self._calls}
        if self._functions.keys() == {"txn"} and len(processes) == len(self._calls):
            for path, values in self._groupings():
                if len(set(values)) < len(values) and "process" not in self._filled:
                    problem = (
                        f'the transactions have no process, but they have the field "{path}"'
                    )
                    yield Reading(self._calls[0].invoke, problem, [path], [f"process={path}"])

    def keys(self) -> Iterator[Reading]:
        """A field divides the operations, or those on one key, into groups.

        A server is never a key, because a split brain looks like separate objects.

        A field may extend a key if it is named like a table. In an invalid history, it also may if
        several groups are written and read in turns, unless it is named like a location.
        """
        calls = self._calls
        has_keys = any(call.invoke.key is not None for call in calls)
        for path, values in self._groupings():
            if len(set(values)) == 1 or is_named(path, "server"):
                continue
            problem = f'the field "{path}" may name separate objects'
            if has_keys:
                option = f"key={self._filled.get('key', 'key')}+{path}"
                if is_named(path, "container"):
                    yield Reading(calls[0].invoke, problem, [path], [option], ANY_VERDICT)
                elif _are_used_side_by_side(calls, values) and not is_named(
                    path, "location", "retry"
                ):
                    yield Reading(calls[0].invoke, problem, [path], [option], _INVALID)
                continue
            reading = Reading(calls[0].invoke, problem, [path], [f"key={path}"])
            follows_process = _determines([call.invoke.process for call in calls], values)
            is_request = path in calls[0].request
            updated = {v for call, v in zip(calls, values, strict=True) if call.f not in READS}
            if path.rpartition(".")[2].lower() in ("k", "key"):
                yield reading
            elif len(set(values)) == len(values) or _determines([c.f for c in calls], values):
                continue
            elif is_named(path, "key") or (
                is_request and not follows_process and len(calls) < _FEW_CALLS
            ):
                yield msgspec.structs.replace(reading, verdicts=ANY_VERDICT)
            elif not follows_process or len(updated) > 1 or not self._has_events:
                yield msgspec.structs.replace(reading, verdicts=_INVALID)

    def conditions(self) -> Iterator[Reading]:
        """The requests of writes have a field that is named like a condition, or repeats.

        A field also fits if it holds a mode such as NX, or the key's earlier values. If reads have
        more than a placeholder in it, it must repeat, and either be named like a version or be
        greater in each read than in its write. A tag fits if it differs between each write and its
        reads.
        """
        writes = [call for call in self._ok if call.f in ("put", "write", "delete", "append")]
        reads = [call for call in self._calls if call.f in READS]
        for path in _paths(map(self._sent, writes)):
            own = [call for call in writes if path in call.request or path in call.response]
            values = [call.request.get(path, call.response.get(path)) for call in own]
            is_request = path in own[0].request
            in_reads = [self._sent(call).get(path) for call in reads]
            uses = {word_of([c.invoke.key, v]) for c, v in zip(own, values, strict=True)}
            repeats = len(uses) < len(own)
            is_version = is_named(path, "version")
            if is_named(path, "condition"):
                is_version &= any(in_reads)
            elif is_request:
                is_version = False
            pairs = self._sent_and_read(path, own, values)
            if is_version and _is_other_tag(pairs):
                fits = True
            elif is_version or _is_raised(pairs, len(own)):
                varies = len(set(map(word_of, values + in_reads))) > 1
                fits = repeats and varies and (any(values) or not any(in_reads))
            elif _has_mode(path, values):
                fits = True
            elif is_named(path, "server", "status"):
                fits = False
            elif any(in_reads):  # one value in all reads is a placeholder for no condition
                words = set(map(word_of, in_reads))
                has_others = len(words) == 1 and not words.issuperset(map(word_of, values))
                fits = has_others and is_named(path, "condition")
            elif is_named(path, "condition", "version"):
                fits = any(values) or (repeats and is_named(path, "version"))
            elif is_named(path, "label", "lifetime"):
                fits = False
            else:
                varies = len(set(map(word_of, values)) - {"true", "false"}) > 1
                fits = repeats and varies and is_request
                fits |= self._holds_other_writes(own, values)
            if fits:
                advice = self._condition_advice(path, own, values)
                problem = f'the field "{path}" of this {own[0].f} may be a condition'
                yield Reading(own[0].invoke, problem, [path], advice=advice)

    def _holds_other_writes(self, writes: Sequence[Call], values: Sequence[Any]) -> bool:
        """Return whether a field always holds the value of an earlier write to the same key."""
        first_index: dict[str, int] = {}
        for call in self._calls:
            first_index.setdefault(_entry(call.invoke), call.invoke.index)
        matches = [
            value != call.invoke.value
            and first_index.get(word_of([call.invoke.key, value]), math.inf) < call.end.index
            for call, value in zip(writes, values, strict=True)
            if value and call.end.index < FIRST_EVENTS
        ]
        return len(matches) > 1 and all(matches)

    def lifetimes(self, wrapper: Mapping[str, Any]) -> Iterator[Reading]:
        """A write or the wrapper has a field that is named like a lifetime."""
        # A lease in the configuration is usually the leader's.
        shared = {path: value for path, value in wrapper.items() if "lease" not in path.lower()}
        for call in self._calls:
            for path, value in {**self._sent(call), **shared}.items():
                if value and call.f in WITH_ARGUMENT and is_named(path, "lifetime"):
                    problem = f'the field "{path}" may make the value of this {call.f} expire'
                    advice = "Record each expiry as a delete with an unknown outcome"
                    yield Reading(call.invoke, problem, [path], advice=advice)

    def _sent_and_read(
        self, path: str, writes: Sequence[Call], values: Sequence[Any]
    ) -> list[tuple[Any, Any]]:
        """Pair the value of a field in each write with that in each read of the write."""
        sent = {_entry(c.invoke): v for c, v in zip(writes[::-1], values[::-1], strict=True)}
        return [
            (sent[_entry(call.end)], call.response.get(path))
            for call in self._ok
            if call.f in READS and _entry(call.end) in sent
        ]

    def _condition_advice(
        self, path: str, writes: Sequence[Call], values: Sequence[Any]
    ) -> str:
        """Suggest only the options that suit the values of the field."""
        if all(type(value) is bool for value in values) or _has_mode(path, values):
            return "Record a write that requires an absent key as a cas from null"
        advice = []
        counts = Counter(
            word_of(call.invoke.key) for call in self._calls if call.f not in READS
        )
        pairs = zip(writes, values, strict=True)
        if all(type(v) is int and v <= counts[word_of(c.invoke.key)] for c, v in pairs):
            option = flags(f"version={path}")
            advice.append(
                f"If it is the expected number of earlier writes to the key, add {option}"
            )
        if not any(values) or self._written & _scalars(values):
            advice.append(f"If it is the expected value, add {flags(f'expected={path}')}")
        advice.append(
            "No option supports a tag or a global revision, so record a write that requires one "
            "as a cas from the value that had it"
        )
        return ". ".join(advice)

    def outcomes(self) -> Iterator[Reading]:
        """A response has a flag, a field that is named like a status, or the text of an error.

        In updates, the field may also hold opposites (1 and 0, 200 and 409, X and NOT_X) or, in an
        invalid history, a few repeated values. A record of retries, such as ``last_error``, does not
        fit.
        """
        for path in _paths(call.response for call in self._calls):
            if any(is_named(part, "retry") for part in path.split(".")) and (
                self._has_events or not is_named(path, "status")
            ):
                continue
            calls = [
                call
                for call in self._calls
                if call.end.type != "info" and path in call.response
                if call.request.get(path) != call.response[path] or is_named(path, "success")
            ]
            if any(type(call.response[path]) is not bool for call in calls):
                yield from self._status(path, calls)
                yield from self._failures(path, calls)
            elif calls:
                if not is_named(path, "success"):
                    yield from self._true_flag(path)
                if not is_named(path, "failure", "unknown"):
                    yield from self._false_flag(path)

    def missed_deletes(self) -> Iterator[Reading]:
        """A delete has a false flag such as ``found``, which is not just Go's zero value."""
        deletes = self._functions.get("delete", [])
        for path in _paths(call.response for call in deletes):
            missed = [call for call in deletes if call.response.get(path) == 0]
            if not missed or path.lower().rpartition(".")[2] not in PRESENCE_FLAGS:
                continue
            is_shared = any(path in call.response for call in self._ok if call.f != "delete")
            if len(missed) < len(deletes) or not is_shared:
                options = [f"outcome=delete:{path}"]
                if missed[0].response[path] is not False:
                    options += ["type:absent=0", "type:ok=1"]
                yield self._outcome(path, missed[0], options, ANY_VERDICT)

    def _outcome(
        self,
        path: str,
        call: Call,
        options: Sequence[str],
        verdicts: tuple[str, ...],
        advice: str = "",
    ) -> Reading:
        """Return a reading in which the fields that already report outcomes still do so."""
        kept = [
            option.removesuffix(path) + self._filled[role]
            for option in options
            if (role := option.partition("=")[0]) in ("outcome", "error")
            and role in self._filled
        ]
        value = word_of(call.response[path]) if path in call.response else "missing"
        problem = (
            f'the field "{path}", which is {value:.60} in this {call.f}, may be its outcome'
        )
        return Reading(call.end, problem, [path], [*kept, *options], verdicts, advice)

    def _successes(self, path: str) -> set[str]:
        """Return the values of a field in the reads with a result, which cannot mean a failure."""
        reads = (call for call in self._ok if call.f in READS and call.end.value)
        return {word_of(call.response[path]) for call in reads if path in call.response}

    def _true_flag(self, path: str) -> Iterator[Reading]:
        raised = [c for c in self._calls if c.response.get(path) and c.end.type != "info"]
        if raised and is_named(path, "failure"):
            yield self._outcome(path, raised[0], [f"failed={path}"], ANY_VERDICT)
        if not is_named(path, "failure", "unknown"):
            if (
                self._has_outcomes
                or is_named(path, "presence")
                or "true" in self._successes(path)
            ):
                return
            functions = {call.f for call in raised}
            if len(raised) > 1 and len(raised) >= sum(call.f in functions for call in self._ok):
                return  # it is a constant of these functions
        if raised:
            yield self._outcome(path, raised[0], [f"error={path}", "error:info=true"], _INVALID)

    def _false_flag(self, path: str) -> Iterator[Reading]:
        """Go writes false for the functions that do not use a flag, or else omits every false."""
        users = {call.f for call in self._calls if call.response.get(path)}
        omits_false = not any(call.response.get(path) is False for call in self._calls)
        is_sure = is_named(path, "success") or users == {"cas"}
        functions = users - READS | {"cas"}
        if "false" in self._successes(path):
            functions = functions if is_sure else set()
        elif is_named(path, "success"):
            is_shared = users and path.lower().startswith("output.")
            functions |= (users if is_shared else {*self._functions}) - {"dequeue", "pop"}
        elif users & {"put", "write"} and not (
            self._has_outcomes or is_named(path, "presence")
        ):
            functions |= users
        omitting = users if omits_false and is_sure and not self._has_events else ()
        failed = {
            call.f: call
            for call in self._ok
            if call.f in functions and not call.response.get(path, call.f not in omitting)
        }
        if not failed:
            return
        call = next(iter(failed.values()))
        # Unlike a failure, the result false of a cas shows that it found another value.
        options = [f"{'output' if f == 'cas' else 'outcome'}={f}:{path}" for f in failed]
        unknown = [*(f"outcome={f}:{path}" for f in failed), "type:info=false"]
        lenient = self._outcome(path, call, unknown, _INVALID)
        advice = f"If false leaves the outcome unknown, add {flags(*lenient.options)} instead"
        verdicts: tuple[str, ...] = _INVALID
        if is_sure or (not users and "cas" in failed):
            verdicts = ANY_VERDICT if self._has_events else ()
        yield self._outcome(path, call, options, verdicts, advice)
        yield lenient

    def _failures(self, path: str, calls: Sequence[Call]) -> Iterator[Reading]:
        """A field of updates has few values, and those that no read has may mean a failure."""
        groups = defaultdict[str, list[Call]](list)
        for call in calls:
            if call.end.type == "ok" and call.f in WITH_ARGUMENT:
                groups[word_of(call.response[path])].append(call)
        if not 1 < len(groups) <= FEW_VALUES or is_named(path, "label", "version", "server"):
            return
        in_reads = {word_of(call.response[path]) for call in calls if call.f in READS}
        seen = {_entry(call.end) for call in self._ok if call.f in READS}
        negative = {word for word in groups for other in groups if _negates(word, other)}
        is_flag = groups.keys() == {"0", "1"} and not (in_reads or is_named(path, "status"))
        if is_flag and sum(_entry(call.invoke) in seen for call in groups["0"]) <= 1:
            negative = {"0"}
        repeated = [{word} for word in groups if len(groups[word]) > 1 and not in_reads]
        for failed in (
            [negative] if negative and not negative & self._successes(path) else repeated
        ):
            others = sorted((groups.keys() | self._successes(path)) - failed)
            options = [f"error={path}", *(f"error:fail={word}" for word in sorted(failed))]
            options += [f"error:ok={word}" for word in others if meaning_of(word) is None]
            if all(re.fullmatch(r"[\w -]+", word) for word in failed):
                verdicts = ANY_VERDICT if negative else _INVALID
                yield self._outcome(path, groups[min(failed)][0], options, verdicts)

    def _status(self, path: str, calls: Sequence[Call]) -> Iterator[Reading]:
        words = {call.end.index: word_of(call.response[path]) for call in calls}
        texts = {word for word in words.values() if word[:1].isalpha()}
        is_known = any(
            meaning_of(text) in ("fail", "info", "absent")
            or text.lower() in OUTCOMES.keys() - {"info", "true", "false"}
            or re.fullmatch(f"{_WORDS['failure']}|{_WORDS['unknown']}", text.lower())
            or re.match(r"[\w.]+(Error|Exception)\b", text)
            for text in texts
        )
        if not (is_known or is_named(path, "status") or (texts and is_named(path, "failure"))):
            return
        ok = [call for call in calls if call.end.type == "ok"]
        usual = self._successes(path)
        if 2 * len(ok) > len(self._ok) and "ok" not in map(meaning_of, words.values()):
            usual = usual or {Counter(words[c.end.index] for c in ok).most_common(1)[0][0]}
        usual = {word for word in usual if path != "error" and meaning_of(word) is None}
        for call in calls:
            word = words[call.end.index]
            if word == "404" or meaning_of(word) == "absent":
                matters = call.f in NEEDS_KEY and (
                    call.end.type == "fail" or call.f not in READS
                )
            elif call.end.type == "fail":
                matters = not self._has_events and meaning_of(word) == "info"
            else:
                matters = word not in usual and meaning_of(word) != "ok"
            if not matters or call.response[path] == call.end.value:
                continue
            options = [f"error={path}", *(f"error:ok={text}" for text in sorted(usual))]
            if "404" in words.values():
                options.append("error:absent=404")
            elif call.end.type == "ok" and all(w.lower() in OUTCOMES for w in words.values()):
                options = [f"outcome={path}"] if path != "error" else options
            is_sure = is_known or "404" in words.values()
            yield self._outcome(path, call, options, ANY_VERDICT if is_sure else _INVALID)
            return


def lacks_argument(op: Op) -> bool:
    return op.value is None or (op.f == "cas" and not isinstance(op.value, list | dict))


def _are_used_side_by_side(calls: Sequence[Call], groups: Sequence[Any]) -> bool:
    """Return whether several groups are both updated and read, and are not consecutive phases."""
    read = {group for call, group in zip(calls, groups, strict=True) if call.f in READS}
    updated = {group for call, group in zip(calls, groups, strict=True) if call.f not in READS}
    changes = sum(one != other for one, other in pairwise(groups))
    return len(read & updated) > 1 and changes >= len(set(groups))


def _is_raised(pairs: Sequence[tuple[Any, Any]], writes: int) -> bool:
    """Return whether a field counts from 0, and is greater in each read than in its write."""
    return (0, 1) in pairs and all(
        type(a) is type(b) is int and a < b <= writes for a, b in pairs
    )


def _is_other_tag(pairs: Sequence[tuple[Any, Any]]) -> bool:
    """Return whether writes have tags, but never those that their reads return."""
    tags = [(a, b) for a, b in pairs if a and type(a) is type(b) is str and not a.isdecimal()]
    return bool(tags) and all(sent != read for sent, read in tags)


def _has_mode(path: str, values: Sequence[Any]) -> bool:
    """Return whether a text, or the name of a flag that varies, is a mode of writing such as NX."""
    texts = [*map(word_of, _scalars([*values]))]
    if any(value is False for value in values) and any(values):
        texts.append(path.rpartition(".")[2])
    return any(map(_MODE.fullmatch, texts))


def _entry(op: Op) -> str:
    return word_of([op.key, op.value])


def _negates(word: str, other: str) -> bool:
    """Return whether two values are a failure and a success, as in HTTP or in NOT_X and X."""
    return bool(
        re.fullmatch(r"4[012]\d 20[0-4]|(not?|un)[-_ ]?(.+) \2", f"{word} {other}".lower())
    )


def _determines(causes: Sequence[Any], values: Sequence[Any]) -> bool:
    return len(set(zip(causes, values, strict=True))) == len(set(causes))
