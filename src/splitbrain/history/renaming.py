"""Applies a ``FieldMap`` to the records of a file. See ``field_map`` for the notation.

An update with an unexplained error gets an unknown outcome, unless the file says that it failed. A
checker assumes that a failed update had no effect, so a wrong guess would turn a later read of its
value into a false anomaly.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.history.edn_ops import MARK
from splitbrain.history.error_texts import meaning_of, stated_meaning
from splitbrain.history.field_map import CONDITIONS, FieldMap
from splitbrain.history.functions import NEEDS_KEY, READS, WITH_ARGUMENT, WITHOUT_VALUE
from splitbrain.history.op import NEMESIS, Op

Found = dict[str, list[Any]]
"""For each standard name, the values of the fields that hold it, in the order of the option."""

OUTCOMES: Final = {
    **dict.fromkeys(("ok", "true", "success", "succeeded", "committed"), "ok"),
    **dict.fromkeys(("fail", "false", "failed", "failure", "aborted", "rejected"), "fail"),
    **dict.fromkeys(("info", "null", "unknown", "timeout", "error"), "info"),
    **dict.fromkeys(("200", "201", "204"), "ok"),
    **dict.fromkeys(("500", "502", "503", "504"), "info"),
    **dict.fromkeys(
        ("absent", "404", "not_found", "not-found", "not found", "notfound"), "absent"
    ),
}
_PLAIN_OUTCOMES: Final = {
    word for word in OUTCOMES if OUTCOMES[word] == "ok" or word.startswith(("fail", "false"))
}
PRESENCE_FLAGS: Final = ("found", "exists", "existed")
_FALSE_OUTCOME: Final = "outcome is false"
"""The error of a read with a false flag, which in Go often means that it found nothing."""
_HAS_VALUE: Final = re.compile(r":value(?![\w?!*+<>=./-])")
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
_SAME_FOR_BOTH_EVENTS: Final = ("process", "f", "key", "index", "node")


def word_of(value: Any) -> str:
    """Return a value as it is typed in an option, such as ``true``, ``0`` or ``timeout``."""
    if isinstance(value, str):
        return value.strip().removeprefix(":")
    return msgspec.json.encode(value).decode()


def flags(*options: str) -> str:
    """Return these values of ``--field`` as they are typed in a shell."""
    return " ".join(f"--field {shlex.quote(option)}" for option in dict.fromkeys(options))


def unit_suffix(name: str) -> str:
    """Return the unit in the name of a time field, such as ``_ms`` for ``StartMs``, or ""."""
    match = re.search(
        r"[-_](ns|us|ms|s|nanos|micros|millis)$|[a-z](Ns|Us|Ms|Nanos|Micros|Millis)$", name
    )
    return "" if match is None else f"_{(match[1] or match[2]).lower()}"


class _Source(msgspec.Struct, frozen=True):
    """The fields that hold ``target``, for one function or for all."""

    target: str
    function: str
    names: tuple[str, ...]


class _Plan(msgspec.Struct, frozen=True):
    """How to read the records that have the same fields and the same function.

    Attributes:
        rivals: a role, the field that fills it by default, and another field that could.
    """

    sources: list[_Source]
    others: list[str]
    rivals: list[tuple[str, str, str]]


class FieldFinder:
    """Separates the fields of a record that have a standard meaning from the others.

    Args:
        defaults: for each standard name that ``fields`` does not map, patterns for the field that
            holds it. They see names in lower case, without hyphens and underscores.
        nested: the fields, in lower case, whose members count as separate fields.
        numbered: the names by which an option may refer to the functions 0, 1 and so on.

    Attributes:
        roles: for each standard name, the first field that held it by default.
    """

    def __init__(
        self,
        fields: FieldMap,
        defaults: Mapping[str, Sequence[str]] = {},
        nested: Sequence[str] = (),
        numbered: Sequence[str] = (),
    ) -> None:
        self.roles: dict[str, str] = {}
        self._numbered = {str(number): name for number, name in enumerate(numbered)}
        self._ignored = fields.ignored
        self._words = fields.words
        self.derives_types = fields.derives_types
        self._defaults = defaults
        self.time_name = "timestamp" + unit_suffix(fields.sources.get("time", [""])[0])
        """The field for mapped times, from whose name and values the reader infers their unit."""
        self._given: list[_Source] = []
        for target, texts in {**fields.sources, "ignore": fields.removed}.items():
            for text in () if target in CONDITIONS else texts:
                function, _, names = text.rpartition(":")
                self._given.append(_Source(target, function, tuple(names.split("+"))))
        paths = {name for source in self._given for name in source.names}
        self._parents = {
            path[: dot.start()] for path in paths for dot in re.finditer(r"\.", path)
        }
        self._nested = set(nested) - {path.lower() for path in (*paths, *fields.ignored)}
        self._plans: dict[tuple[tuple[str, ...], str], _Plan] = {}
        self._has_specific = any(source.function for source in self._given)

    def split(self, record: Mapping[str, Any]) -> tuple[Found, dict[str, Any]]:
        """Return the values with a standard meaning, and the other fields by their paths.

        Raises:
            ValueError: two fields could fill one role.
        """
        flat: dict[str, Any] = {}
        self._flatten(record, "", flat)
        plan = self._plan(tuple(flat), "")
        if self._has_specific:
            plan = self._plan(tuple(flat), self._function_name(plan, flat))
        for role, name, rival in plan.rivals:
            if flat[rival] and flat[rival] != flat[name]:
                _reject_rival(role, name, rival, flat, self._function_name(plan, flat))
        standard: Found = {}
        for source in plan.sources:
            names = source.names
            value = flat[names[0]] if len(names) == 1 else [flat[name] for name in names]
            standard.setdefault(source.target, []).append(value)
        return standard, {name: flat[name] for name in plan.others}

    def function_of(self, record: Mapping[str, Any]) -> str:
        """Return the function of a record, as an option names it."""
        flat: dict[str, Any] = {}
        self._flatten(record, "", flat)
        return self._function_name(self._plan(tuple(flat), ""), flat)

    def _function_name(self, plan: _Plan, flat: Mapping[str, Any]) -> str:
        names = (source.names[0] for source in plan.sources if source.target == "f")
        word = word_of(self.function({"f": [flat.get(next(names, "f"))]}, flat))
        return self._numbered.get(word, word)

    def name_of(self, record: Mapping[str, Any], target: str, f: str = "") -> str | None:
        """Return the path of the field that holds a standard name, for ``f`` if it is given."""
        flat: dict[str, Any] = {}
        self._flatten(record, "", flat)
        sources = self._plan(tuple(flat), f).sources
        return next((source.names[0] for source in sources if source.target == target), None)

    def function(self, standard: Found, others: Mapping[str, Any]) -> Any:
        """Return the function of a record, which is not a string if it has no standard name."""
        f = standard["f"][0] if "f" in standard else others.get("f")
        translated = self.translated("f", f)
        return word_of(f).lower() if translated is f and isinstance(f, str) else translated

    def translated(self, target: str, value: Any) -> Any:
        words = self._words.get(target)
        return words.get(word_of(value), value) if words else value

    def completion(
        self, standard: Found, f: Any, result: Any, *, needs_key: bool = False
    ) -> tuple[str, str | None]:
        """Return ok, absent, fail or info for a completion, and its error.

        Only reads, and updates with ``needs_key``, are ``absent``. An update fails only if the file
        or the user says so, and even then not if its error shows that the request was interrupted.

        Raises:
            ValueError: the outcome has an unknown meaning.
        """
        type_ = self._outcome(standard)
        stated = self._words.get("error", {})
        is_read = isinstance(f, str) and f in READS
        texts = map(word_of, standard.get("error", ()))
        error = next((text for text in texts if meaning_of(text, stated) != "ok"), None)
        is_unexplained_read = is_read and type_ == "fail" and error is None
        if is_unexplained_read and any(flag is False for flag in standard.get("outcome", ())):
            error = _FALSE_OUTCOME
        if error is not None:
            meaning = meaning_of(error, stated)
            may_be_absent = (is_read and not result) or (needs_key and type_ != "info")
            if chosen := stated_meaning(error, stated):
                type_ = chosen
            elif meaning == "absent" and may_be_absent:
                type_ = "absent"
            elif type_ == "ok" or (type_ == "fail" and meaning == "info"):
                type_ = "fail" if meaning == "fail" else "info"
        if type_ == "absent" and not is_read and not needs_key:
            type_ = "ok" if f == "delete" else "fail"
        if type_ in ("ok", "absent"):
            return type_, None
        if type_ == "fail" and error is None and f == "cas":
            error = _failure_word(standard)
        return type_, error

    def flags_absence(self, record: Mapping[str, Any], standard: Found, f: str) -> bool:
        """Return whether the outcome is a false flag with a name such as ``found``."""
        if standard.get("outcome") != [False]:
            return False
        flag = self.name_of(record, "outcome", f) or ""
        return flag.lower().rpartition(".")[2] in PRESENCE_FLAGS

    def is_stated(self, error: Any) -> bool:
        """Return whether an option gives the meaning of an error."""
        return stated_meaning(word_of(error), self._words.get("error", {})) is not None

    def _outcome(self, standard: Found) -> str:
        type_ = "ok"
        for outcome in standard.get("outcome", ()):
            word = word_of(self.translated("type", outcome))
            if word.lower() not in OUTCOMES:
                raise ValueError(
                    f"the meaning of the outcome {word[:40]} is unknown. Specify it with --field "
                    f"type:ok={word[:40]}, or with type:absent, type:fail or type:info"
                )
            if type_ == "ok":
                type_ = OUTCOMES[word.lower()]
        failed = standard.get("failed", ())
        if type_ == "ok" and any(meaning_of(word_of(flag)) != "ok" for flag in failed):
            return "fail"
        return type_

    def _flatten(self, record: Mapping[str, Any], prefix: str, flat: dict[str, Any]) -> None:
        if not prefix and _SCALARS.issuperset(map(type, record.values())):
            flat.update(record)
            return
        for name, value in record.items():
            path = prefix + name
            if isinstance(value, dict) and (
                path in self._parents or path.lower() in self._nested
            ):
                self._flatten(value, f"{path}.", flat)
            elif isinstance(value, list) and path in self._parents:
                self._flatten({str(n): item for n, item in enumerate(value)}, f"{path}.", flat)
            else:
                flat[path] = value

    def _plan(self, names: tuple[str, ...], f: str) -> _Plan:
        if (names, f) not in self._plans:
            self._plans[names, f] = self._make_plan(names, f)
        return self._plans[names, f]

    def _make_plan(self, names: tuple[str, ...], f: str) -> _Plan:
        """An option for the function or for several fields wins over a general one or a default."""
        present = [source for source in self._given if set(source.names) <= set(names)]
        given = [source for source in present if source.function in ("", f)]
        sources = [source for source in given if source.function or len(source.names) > 1]
        taken = {source.target for source in sources}
        sources += [source for source in given if source.target not in taken]
        used = {name for source in given for name in source.names}
        used |= {n for source in present for n in source.names if n.startswith("value.")}
        others = [name for name in names if name not in used]
        mapped = {source.target for source in sources}
        chosen = {}
        for target, patterns in self._defaults.items():
            name = None if target in mapped else matching_name(others, patterns)
            if name is not None:
                chosen[target] = name
                others.remove(name)
        self.roles = chosen | self.roles
        rivals = [
            (target, name, other)
            for target, name in chosen.items()
            for other in others
            if other not in self._ignored and matching_name([other], self._defaults[target])
        ]
        if chosen.keys() >= {"output", "value"} and chosen["value"] not in self._ignored:
            rivals.append(("output", chosen["output"], chosen["value"]))
        sources += [_Source(target, "", (name,)) for target, name in chosen.items()]
        return _Plan(sources, others, rivals)


def _failure_word(standard: Found) -> str | None:
    """Return an outcome that may be the reason for a failure, such as 409 or ``aborted``."""
    words = map(word_of, standard.get("outcome", ()))
    return next((word for word in words if word.lower() not in _PLAIN_OUTCOMES), None)


def _reject_rival(role: str, name: str, rival: str, flat: Mapping[str, Any], f: str) -> None:
    """Raise a ValueError, unless the rival's value does not suit the role or cannot matter."""
    word, rival_word = (word_of(flat[path]).lower() for path in (name, rival))
    competes = {
        "f": rival_word in (READS | WITH_ARGUMENT | WITHOUT_VALUE) - {word}
        and not (f in READS and rival_word == "read")
        and not (f not in READS and rival_word == "write"),
        "output": f in READS,
        "process": f == "txn",
        # The verdict is compared with and without a second outcome, as for any unused field.
        **dict.fromkeys(("node", "outcome", "error"), False),
    }
    if not competes.get(role, True):
        return
    prefix = f"{role}={f}:" if role == "output" else f"{role}="
    choices = {path: [prefix + path] for path in (rival, name)}
    if role == "output" and word in OUTCOMES.keys() - {"null"}:
        choices[rival] = [f"outcome={name}"]
    elif role == "output" and rival_word in OUTCOMES:
        choices[name] = [f"outcome={rival}"]
    elif role == "output" and word.isalnum() and word != "null" and name.lower() == "result":
        choices[rival] = [f"outcome={name}", f"type:ok={word_of(flat[name])}"]
    advice = [f'If it is "{path}", add {flags(*options)}' for path, options in choices.items()]
    noun = {"f": "function", "call": "call time", "return": "return time"}.get(role, role)
    problem = f'both "{rival}" and "{name}" could be the {noun} of this {f}'
    raise ValueError(". ".join([problem, *advice]))


def matching_name(names: Sequence[str], patterns: Sequence[str]) -> str | None:
    """Return the name that matches the earliest pattern, whatever its case and separators."""
    for pattern in patterns:
        for name in names:
            if re.fullmatch(pattern, re.sub("[-_ ]", "", name.lower())):
                return name
    return None


def renamed_event(record: Mapping[str, Any], finder: FieldFinder) -> dict[str, Any]:
    """Return the record of an invocation or a completion with the standard field names.

    Raises:
        ValueError: the outcome has an unknown meaning.
    """
    standard, event = finder.split(record)
    members = {name: event.pop(name) for name in list(event) if name.startswith("value.")}
    if members and not standard.keys() & {"value", "input", "output"}:
        event["value"] = {name.removeprefix("value."): item for name, item in members.items()}
    else:
        event |= members
    for target in _SAME_FOR_BOTH_EVENTS:
        if target in standard:
            event[target] = standard[target][0]
    if "f" in standard:
        f = finder.function(standard, event)
    else:
        original_f = event.get("f")
        f = finder.translated("f", original_f)
    if f is not None:
        event["f"] = f
    type_ = finder.translated(
        "type", standard["type"][0] if "type" in standard else event.get("type")
    )
    if type_ is None:
        return event
    event["type"] = type_
    is_invocation = word_of(type_).lower() == "invoke"
    if "time" in standard:
        event.pop("time", None)
        event[finder.time_name] = standard["time"][0 if is_invocation else -1]
    if is_invocation:
        if values := standard.get("input") or standard.get("value"):
            event["value"] = values[0]
        return event
    if values := standard.get("output") or standard.get("value"):
        event["value"] = values[-1]
    own_type = word_of(type_).lower()
    if finder.derives_types and own_type in ("ok", "fail", "info"):
        _set_outcome(event, record, standard, finder, own_type)
    return event


def _set_outcome(
    event: dict[str, Any],
    record: Mapping[str, Any],
    standard: Found,
    finder: FieldFinder,
    own_type: str,
) -> None:
    """Apply the error and the outcome. Only an option overrides the types fail and info.

    A delete or cas that found no key has failed, and has observed that the key is absent.
    """
    if word_of(event.get("process")).lower() in ("nemesis", str(NEMESIS)):
        return
    if "error" not in standard and finder.is_stated(event.get("error")):
        standard = standard | {"error": [event.pop("error")]}
    f = word_of(event.get("f"))
    needs_key = f == "cas" or (f == "delete" and not event.get("value"))
    type_, error = finder.completion(standard, f, event.get("value"), needs_key=needs_key)
    if needs_key and error is None and finder.flags_absence(record, standard, f):
        type_ = "absent"
    if error is not None:
        event["error"] = error
    may_override = own_type == "ok" or any(map(finder.is_stated, standard.get("error", ())))
    has_failed = needs_key if may_override else (own_type == "fail" and f in NEEDS_KEY)
    if type_ == "absent" and has_failed:
        event["type"] = "fail"
        event["observed"] = None
        return
    if not may_override:
        return
    event["type"] = "ok" if type_ == "absent" else type_
    if type_ == "absent":
        event["value"] = None


def omits_value(op: Op) -> bool:
    """Return whether an event was read from an EDN map without ``:value``."""
    if op.value is not None or op.ext is None:
        return False
    text = op.ext.get(MARK)
    return isinstance(text, str) and not _HAS_VALUE.search(text)


def record_of(op: Op) -> dict[str, Any]:
    """Return an event as the record of a file, with the entries of ``ext`` as fields."""
    standard = {
        "index": op.index, "time_ns": None if op.time_ns == -1 else op.time_ns,
        "process": op.process, "type": op.type, "f": op.f, "key": op.key, "value": op.value,
        "node": op.node, "error": op.error,
    }  # fmt: skip
    record = {name: value for name, value in (op.ext or {}).items() if name != MARK}
    if op.process == NEMESIS or not omits_value(op):
        record["value"] = None
    return record | {name: value for name, value in standard.items() if value is not None}
