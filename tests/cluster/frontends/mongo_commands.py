"""A seeded generator of MongoDB commands: supported, unsupported and invalid ones.

It avoids only results that MongoDB leaves unspecified, such as the order of ties in a sort.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any, NamedTuple

from bson import Binary, Code, Decimal128, Int64, MaxKey, MinKey, ObjectId, Regex, Timestamp

Command = dict[str, Any]

OBJECT_ID = ObjectId("0123456789abcdef01234567")
DATES = [datetime(2020, 2, 29, 13, 4, 5, 6000), datetime(1969, 12, 28), datetime(2001, 1, 1)]
IDS = [-3, 0, 1, 2.0, Int64(3), 4, 2**53 + 1, "", "a", "ab", b"a", OBJECT_ID, DATES[0]]
"""In ascending order."""
SMALL = [0, 1, 1, 2, 2, 3, -1, 5, 1.0, 2.5, Int64(1), Int64(2)]
NUMBERS = [
    *(2**31 - 1, -(2**31), 2**31, 2**53 + 1, float(2**53), 2**63 - 1, -(2**63), 2.0**63),
    *(0.1, 0.2, 0.3, -0.0, 0.0, -1.5, -0.5, 1e16, 1e308, 1234567.125, 1e-5, 100000.0),
    *(math.nan, math.inf, -math.inf),
    *map(Decimal128, ("1", "1.00", "0.1", "2.5", "-0", "NaN", "Infinity", "1E+3", "19.99")),
]
STRINGS = [
    "",
    "a",
    "a",
    "b",
    "ab",
    "Ab",
    "a b",
    "1",
    "-12",
    "é",
    "É",
    "a\n",
    "a\r\nb",
    "ß😀",
    "$a",
]
OTHERS = [
    *(True, False, None, None, True, b"a", b"", b"ab", Binary(b"a", 128), Binary(b"a", 2)),
    *(OBJECT_ID, *DATES, Timestamp(1, 2), Timestamp(0, 0), MinKey(), MaxKey()),
    *(Regex("a"), Regex("a", "i"), Code("a"), Code("a", {"b": 1}), {"$ref": "c", "$id": 1}),
]
PATTERN_PARTS = [
    *(
        "a",
        "b",
        "A",
        "é",
        "1",
        ".",
        "^",
        "$",
        " ",
        "|",
        "*",
        "+",
        "?",
        "*?",
        "{2}",
        "{1,}",
        "\n",
    ),
    *("[a-z]", "[^a]", r"[\w-]", r"[^\W]", "[É-é]", "(a|b)", "(?:a)", "(?=a)", "(?<!a)", r"\."),
    *(r"\w", r"\W", r"\d", r"\s", r"\S", r"\b", r"\B", r"\A", r"\Z", r"\z", r"\n", r"\xe9"),
    *(
        *(
            "(?P<n>a)",
            "(?P=n)",
            "(?>a|ab)",
            "(?#c)",
            "(?i:a)",
            "(?-i:a)",
            "[]a]",
            "[a[]",
            r"\012",
        ),
        "[[:alpha:]]",
        r"\p{L}",
        "{,2}",
        "(",
        "[]",
        r"\1",
        "(?i)",
        r"\Qa\E",
        "++",
        "#",
        r"\h",
        "{",
    ),
]
TYPES = ["int", "long", "double", "number", "string", "array", "object", "null", "bool", "date"]
TYPES += [
    "decimal",
    "binData",
    "regex",
    "minKey",
    "undefined",
    "missing",
    1,
    2.0,
    4,
    16,
    -1,
    99,
]
SIGNATURES = {
    "$abs $ceil $floor $trunc $sqrt $exp $ln $log10 $round $toDouble": "n",
    "$add $subtract $multiply $divide $mod $pow $log $sum $avg $min $max": "nn",
    "$add $multiply $sum $avg": "nnn",
    "$add $subtract": "dn",
    "$subtract": "dd",
    "$eq $ne $gt $gte $lt $lte $cmp $and $or $ifNull $min $max": "xx",
    "$not $isArray $isNumber $toString $toInt $toLong $type $and $sum $add": "x",
    "$cond $ifNull": "xxx",
    "$toLower $toUpper $strLenCP $toInt": "s",
    "$toString $toInt $toLong $toLower $toDecimal $multiply": "n",
    "$concat $split $strcasecmp": "ss",
    "$substr": "sii",
    "$size $first $last $sum $avg $min $max $reverseArray $arrayToObject": "l",
    "$concatArrays $setEquals": "ll",
    "$arrayElemAt $slice": "li",
    "$slice": "lii",
    "$in": "xl",
    "$objectToArray": "o",
    "$year $month $week $dayOfYear $dayOfMonth $dayOfWeek $hour $millisecond $toString": "d",
}
"""Expression operators by the kinds of their arguments; ``x`` is any kind, and ``i`` an index."""
FUNCTIONS = [(name, kinds) for names, kinds in SIGNATURES.items() for name in names.split()]
OPTIONS = {
    "readConcern": [
        *({"level": level} for level in ("local", "majority", "linearizable", "available")),
        *({"level": "snapshot"}, {"level": "no"}, {}, {"atClusterTime": Timestamp(1, 1)}),
    ],
    "writeConcern": [
        *({"w": w} for w in (0, 1, 1.0, 2, 5, "majority", "tag", -1, True)),
        *({"w": 0, "wtimeout": 9000}, {"w": 0, "j": True}),
        *({}, {"j": True}, {"w": 1, "wtimeout": 9000}, {"fsync": True, "j": True}, {"x": 1}),
    ],
    "$readPreference": [
        {"mode": "secondary"},
        {"mode": "nearest", "tags": [{}]},
        {"mode": "x"},
    ],
    "collation": [{}, {"locale": "en", "strength": 1}],
    "maxTimeMS": [0, 60_000, -1, "1"],
    "hint": [{}, {"a": 1}],
    "let": [{}, {"v": 1}],
    "apiVersion": ["1", "2"],
    "comment": ["text", {"a": 1}],
    "skip": [0, -1, 1.5, "1", None],
    "limit": [0, -1, True],
    "batchSize": [0, 2, -1],
    **{
        name: [False, True, 0]
        for name in (
            *("singleBatch", "ordered", "bypassDocumentValidation", "allowDiskUse", "tailable"),
            *("returnKey", "showRecordId", "explain", "apiStrict", "autocommit", "capped", "x"),
        )
    },
}


class Scenario(NamedTuple):
    """Commands to run against collection ``c``, which holds these documents in ``_id`` order."""

    documents: list[dict[str, Any]]
    commands: list[Command]


def scenarios(seed: int) -> Iterator[Scenario]:
    generator = Generator(seed)
    while True:
        yield generator.scenario()


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.documents: list[dict[str, Any]] = []
        self.oddness = 0.0
        """The probability of an unusual value. It varies, so that some scenarios are ordinary."""

    def pick(self, *choices: Any) -> Any:
        return self.random.choice(choices)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def odd(self, factor: float = 1.0) -> bool:
        return self.chance(self.oddness * factor)

    def several(self, make: Callable[[], Any], low: int = 0, high: int = 3) -> list[Any]:
        return [make() for _ in range(self.random.randint(low, high))]

    def weighted(self, *choices: tuple[float, Callable[[], Any]]) -> Any:
        weights, makers = zip(*choices, strict=True)
        return self.random.choices(makers, weights)[0]()

    # -- values -----------------------------------------------------------------------------

    def number(self) -> Any:
        return self.pick(*(NUMBERS if self.odd() else SMALL))

    def value(self, depth: int = 2) -> Any:
        return self.weighted(
            (4, self.number),
            (2, lambda: self.pick(*STRINGS)),
            (6 * self.oddness, lambda: self.pick(*OTHERS)),
            (depth, lambda: self.several(lambda: self.value(depth - 1))),
            (depth, lambda: self.fields(depth - 1)),
            (depth / 2, lambda: self.several(lambda: self.fields(depth - 1))),
        )

    def fields(self, depth: int) -> dict[str, Any]:
        def name() -> str:
            return (
                self.pick("0", "1", "$x", "a.b", "", "_id")
                if self.odd(0.2)
                else self.pick(*"ab")
            )

        return dict(self.several(lambda: (name(), self.value(depth))))

    def document(self) -> dict[str, Any]:
        """Generate a document. ``a`` and ``b`` have any type; other names abbreviate their type."""
        typed = {
            "n": self.number(),
            "s": self.pick(*STRINGS),
            "d": self.pick(*DATES),
            "l": self.several(lambda: self.value(1) if self.odd() else self.number(), 0, 4),
            "o": self.fields(1),
            "r": self.several(lambda: {"a": self.number(), "b": self.value(1)}),
        }
        fields = [*{**self.fields(2), **typed}.items()]
        self.random.shuffle(fields)
        return {name: value for name, value in fields if name != "_id" and not self.odd(0.4)}

    def id(self) -> Any:
        odd_ids = (
            1.0,
            2,
            -0.0,
            True,
            None,
            1.5,
            Decimal128("1.0"),
            Binary(b"a", 128),
            Code("a"),
        )
        return self.pick(*odd_ids, [1], {"a": 1}, Regex("a")) if self.odd() else self.pick(*IDS)

    def path(self) -> str:
        if self.odd(0.05):
            return self.pick("", "a.", "a..b", "$x", "a.$x", "l.00", "l.-1", "l.$[]", "a.$id")
        if self.chance(0.1):
            return self.pick("r.a", "r.b", "o.a", "l.0", "r.0.a", "l.5", "z", "z.y", "_id")
        parts = self.several(lambda: self.pick(*"aaabbb01"), 0, self.pick(0, 0, 1, 2))
        return ".".join((self.pick(*"aaabbnnsdllor"), *parts))

    def value_at(self, path: str) -> Any:
        """Pick a value that usually occurs at this path in a document, so that queries match."""
        if not self.documents or self.chance(0.2):
            return self.value()
        value = self.pick(*self.documents)
        for name in (*path.split("."), None):
            if isinstance(value, list) and value and self.chance(0.8):
                value = self.pick(*value)
            if isinstance(value, dict) and name is not None:
                value = value.get(name)
        return value

    def pattern(self) -> str:
        parts = PATTERN_PARTS if self.odd(2) else PATTERN_PARTS[:9]
        return "".join(self.several(lambda: self.pick(*parts), 1, 4))

    def regex(self) -> Regex[str]:
        return Regex(self.pattern(), self.pick("", "", "i", "m", "s", "x", "im", "u", "l"))

    def or_odd(self, value: Any) -> Any:
        return self.value() if self.odd(0.15) else value

    # -- queries and expressions ------------------------------------------------------------

    def operators(self, path: str, depth: int = 2) -> dict[str, Any]:
        def value() -> Any:
            return self.value_at(path)

        def values() -> list[Any]:
            return self.several(lambda: self.regex() if self.odd(0.2) else value())

        def item_query() -> Any:
            if self.chance(0.5):
                return self.operators(path, depth - 1)
            name = self.pick(*"aab0")
            return self.pick({name: self.value_at(f"{path}.{name}")}, self.query(0))

        def one() -> dict[str, Any]:
            return self.weighted(
                (8, lambda: {self.pick("$eq", "$ne", "$gt", "$gte", "$lt", "$lte"): value()}),
                (4, lambda: {self.pick("$in", "$nin", "$all"): self.or_odd(values())}),
                (1, lambda: {"$exists": self.or_odd(self.pick(True, False, 0, None))}),
                (
                    1,
                    lambda: {
                        "$type": self.pick(self.pick(*TYPES), self.random.sample(TYPES, 2))
                    },
                ),
                (1, lambda: {"$size": self.number()}),
                (1, lambda: {"$regex": self.pick(self.pattern(), self.regex())}),
                (1, lambda: {"$regex": self.pattern(), "$options": self.pick(*"imsxz", "")}),
                (depth, lambda: {"$elemMatch": self.or_odd(item_query())}),
                (depth / 6, lambda: {"$all": [{"$elemMatch": item_query()}]}),
                (depth / 2, lambda: {"$not": self.or_odd(self.operators(path, depth - 1))}),
                (0.2, lambda: {"$not": self.regex()}),
                (self.oddness, lambda: {self.pick("$mod", "$bitsAnySet", "$no", "a"): [2, 0]}),
            )

        return {**one(), **(one() if self.chance(0.2) else {})}

    def query(self, depth: int = 2) -> dict[str, Any]:
        def branches() -> Any:
            return self.or_odd(self.several(lambda: self.query(depth - 1), 1))

        def one() -> tuple[str, Any]:
            path = self.path()
            return self.weighted(
                (4, lambda: (path, self.value_at(path))),
                (8, lambda: (path, self.operators(path, depth))),
                (0.5, lambda: (self.pick("s", path), self.regex())),
                (1, lambda: ("_id", self.pick(self.id(), {"$in": self.several(self.id)}))),
                (depth, lambda: (self.pick("$and", "$or", "$or", "$nor"), branches())),
                (depth / 4, lambda: ("$expr", self.expression())),
                (self.oddness / 2, lambda: (self.pick("$comment", "$where", "$not"), "true")),
            )

        return dict(one() for _ in range(self.pick(0, 1, 1, 1, 1, 1, 2, 2)))

    def expression(self, kind: str = "x", depth: int = 2) -> Any:
        def inner(kind: str = "x") -> Any:
            return self.expression(kind, depth - 1)

        def function() -> Any:
            name, kinds = self.pick(*FUNCTIONS)
            arguments = [*map(inner, kinds), *([1] if self.odd(0.03) else [])]
            return {
                name: arguments[0] if len(arguments) == 1 and self.chance(0.7) else arguments
            }

        def form() -> Any:
            body = self.pick("$$this", "$$this.a", {"$gt": ["$$this", 1]}, "$$v", inner())
            date_format = self.pick("%Y-%m-%d %H:%M:%S.%L", "%j %U%%", "%G %V %u %b %B", "%")
            return self.pick(
                {"$map": {"input": inner("l"), "in": body}},
                {"$filter": {"input": self.pick("$r", inner("l")), "as": "this", "cond": body}},
                {"$let": {"vars": {"this": inner()}, "in": body}},
                {"$cond": {"if": inner(), "then": inner(), "else": inner()}},
                {"$switch": {"branches": [{"case": inner(), "then": 1}], "default": inner()}},
                {"$switch": {"branches": [{"case": inner(), "then": inner()}]}},
                {"$regexMatch": {"input": inner("s"), "regex": self.regex()}},
                {"$dateToString": {"date": inner("d"), "format": date_format}},
                {"$arrayToObject": {"$objectToArray": inner("o")}},
                {"a": inner(), "b": inner()},
                {"$size": {"$setUnion": [inner("l"), inner("l")]}},
                {"a": inner()},
                [inner(), inner()],
            )

        if kind == "i" and not self.odd(0.2):
            return self.pick(0, 1, 2, -1, -2, 5, -5, 1.0)
        if kind in "nsdlo" and not self.odd(0.3):
            constant = self.document().get(kind)
            return self.pick(f"${kind}", f"${kind}", {"$literal": constant})
        return self.weighted(
            (3, lambda: f"${self.path()}"),
            (1, lambda: {"$literal": self.value()}),
            (1, self.number),
            (0.3, lambda: self.pick("$$ROOT", "$$CURRENT.a", "$$REMOVE", "$$no", "a", None)),
            (depth**2 * 2, function),
            (depth**2 / 2, form),
        )

    # -- reads ------------------------------------------------------------------------------

    def sort(self) -> dict[str, Any]:
        fields = self.several(lambda: (self.path(), self.or_odd(self.pick(1, -1))), 1, 2)
        return {**dict(fields), "_id": self.pick(1, -1)}

    def projection(self, *, computes: bool) -> dict[str, Any]:
        flag = self.pick(0, 1, 1)

        def one() -> tuple[str, Any]:
            path = self.path()
            slices = (1, -1, 0, 2, [1, 1], [-2, 1], [-9, 2], [1, 0])
            return self.weighted(
                (4, lambda: (path, self.or_odd(self.pick(flag, bool(flag))))),
                (1, lambda: ("_id", self.pick(0, 0, 1))),
                (0.5, lambda: (path, {self.pick(*"ab"): flag})),
                (self.oddness, lambda: (self.pick(path, "l.$"), 1 - flag)),
                (
                    8 * flag * computes + 0.1,
                    lambda: (self.pick(path, *"xy"), self.expression()),
                ),
                (not computes, lambda: (path, {"$slice": self.pick(*slices)})),
                (not computes, lambda: (path, {"$elemMatch": self.operators(path, 0)})),
                (not computes, lambda: ("r", {"$elemMatch": {"a": self.number()}})),
            )

        return dict(self.several(one, 1))

    def find(self) -> Command:
        options = {
            "projection": lambda: self.projection(computes=False),
            "sort": self.sort,
            "skip": lambda: self.pick(0, 1, 2.0),
            "limit": lambda: self.pick(0, 1, 3, Int64(4)),
        }
        chosen = {name: make() for name, make in options.items() if self.chance(0.25)}
        return {
            "find": "c",
            "filter": {} if chosen and self.chance(0.6) else self.query(),
            **chosen,
        }

    def group(self) -> dict[str, Any]:
        def argument() -> Any:
            return self.pick(1, "$n", "$n", f"${self.path()}", self.expression(depth=1))

        names = (
            "$sum",
            "$sum",
            "$avg",
            "$min",
            "$max",
            "$first",
            "$last",
            "$push",
            "$stdDevPop",
        )
        fields = {name: {self.pick(*names): argument()} for name in "na"[: self.pick(0, 1, 2)]}
        if self.chance(0.2):
            fields["o"] = {"$mergeObjects": self.pick("$o", argument())}
        return {"_id": self.pick(None, "$n", argument(), {"a": argument()}), **fields}

    def unwind(self) -> Any:
        path = self.pick("$l", "$r", f"${self.path()}")
        options = {"preserveNullAndEmptyArrays": self.chance(0.7)}
        index = {"includeArrayIndex": self.pick("i", "n", "l", "o.i")}
        return self.pick(path, {"path": path, **options}, {"path": path, **options, **index})

    def aggregate(self) -> Command:
        def stage(is_ordered: bool) -> dict[str, Any]:
            return self.weighted(
                (3, lambda: {"$match": self.query()}),
                (6, lambda: {"$project": self.projection(computes=True)}),
                (2, lambda: {"$unwind": self.unwind()}),
                (0.5, lambda: {"$count": self.or_odd("n")}),
                (is_ordered, lambda: {self.pick("$skip", "$limit"): self.number()}),
                (self.oddness, lambda: {self.pick("$set", "$sortByCount", "$no"): {"a": 1}}),
            )

        pipeline = [{"$sort": self.sort()}] if self.chance(0.2) else []
        pipeline += self.several(lambda: stage(True), 0, 2)
        if self.chance(0.3):
            pipeline += [{"$group": self.group()}, *self.several(lambda: stage(False), 0, 1)]
        elif self.chance(0.05):
            pipeline += [{"$group": {"_id": "$s", "set": {"$addToSet": f"${self.path()}"}}}]
        elif self.chance(0.05):
            group = {"_id": {"s": "$s"}, "n": {"$sum": 1}}
            pipeline += [{"$group": group}, {"$sort": {"n": -1, "_id": 1}}, {"$limit": 2}]
        return {"aggregate": "c", "pipeline": pipeline, "cursor": {}}

    def read(self) -> Command:
        return self.weighted(
            (10, self.find),
            (9, self.aggregate),
            (1, lambda: {"count": "c", "query": self.query()}),
        )

    # -- writes -----------------------------------------------------------------------------

    def modification(self, path: str) -> tuple[str, str, Any]:
        array = path if self.odd(1.5) or "$" in path else self.pick(*"llr")

        def each() -> dict[str, Any]:
            clauses = {
                "$slice": self.pick(0, 2, -2, 1.5),
                "$position": self.pick(0, 1, -1, 9, -9),
                "$sort": self.pick(1, -1, {"a": 1}, {"b": -1, "a": 1}, {"b.a": 1}, {}),
            }
            chosen = {name: value for name, value in clauses.items() if self.chance(0.3)}
            return {"$each": self.or_odd(self.several(lambda: self.value_at(array))), **chosen}

        def removal() -> Any:
            conditions = (self.operators(array, 1), {"a": self.number()}, self.query(1))
            return self.pick(self.value_at(array), self.regex(), *conditions)

        return self.weighted(
            (5, lambda: ("$set", path, self.pick(self.value(), self.value_at(path)))),
            (2, lambda: (self.pick("$min", "$max", "$setOnInsert"), path, self.value())),
            (2, lambda: ("$unset", path, self.pick("", 0))),
            (3, lambda: ("$inc", self.pick("n", path), self.or_odd(self.number()))),
            (2, lambda: ("$rename", path, self.or_odd(self.path()))),
            (
                4,
                lambda: (
                    self.pick("$push", "$addToSet"),
                    array,
                    self.pick(self.value(), each()),
                ),
            ),
            (1, lambda: ("$pop", array, self.or_odd(self.pick(1, -1)))),
            (2, lambda: ("$pull", array, removal())),
            (1, lambda: ("$pullAll", array, self.several(lambda: self.value_at(array)))),
            (0.3, lambda: ("$currentDate", "now", self.pick(True, {"$type": "date"}, 1))),
            (self.oddness, lambda: (self.pick("$mul", "$bit", "$no", "a"), path, 2)),
        )

    def update_item(self) -> dict[str, Any]:
        query = self.pick({}, {"_id": self.id()}, self.query(), self.query())
        paths = self.several(self.path, 1, self.pick(1, 2, 4))
        if self.chance(0.15):
            field = self.pick("l", "r.a", "r.b", "r", self.path())
            condition = self.pick(self.value_at(field), self.operators(field))
            query = {field: self.pick(condition, self.value_at(field)), **self.pick({}, query)}
            paths[0] = field.partition(".")[0] + self.pick(".$", ".$", ".$.a", ".$.b")
        update: Any = {}
        for operator, path, operand in map(self.modification, paths):
            update.setdefault(operator, {})[path] = operand
        is_replacement = self.chance(0.12)
        if is_replacement:
            update = {**self.document(), **({"_id": self.id()} if self.chance(0.3) else {})}
        elif self.odd(0.1):
            update = self.pick([{"$set": {"a": 1}}], {"$set": {}}, {"$set": 1}, {})
        multi = self.chance(0.05 if is_replacement else 0.5)
        return {"q": query, "u": update, "multi": multi, "upsert": self.chance(0.35)}

    def write(self) -> Command:
        def document() -> dict[str, Any]:
            return {**self.document(), **({"_id": self.id()} if self.chance(0.9) else {})}

        def deletion() -> dict[str, Any]:
            return {"q": self.query(), "limit": self.pick(0, 1)}

        name, field, item = self.weighted(
            (2, lambda: ("insert", "documents", document)),
            (7, lambda: ("update", "updates", self.update_item)),
            (1, lambda: ("delete", "deletes", deletion)),
        )
        items = self.several(item, 1, self.pick(1, 1, 1, 3))
        return {
            name: "d" if self.chance(0.02) else "c",
            field: items,
            "ordered": self.chance(0.5),
        }

    # -- scenarios --------------------------------------------------------------------------

    def other(self) -> Command:
        name = self.pick("d", "d", "c", "a.b", "", "a$", "system.x", ".a", 1)
        names = self.pick({}, {"name": "c"}, {"name": Regex("^d")}, {"type": "view"})
        return self.pick(
            {"create": name},
            {"drop": name},
            {"find": name},
            {"listCollections": 1, "filter": names, "nameOnly": self.chance(0.5)},
            {
                "listDatabases": 1,
                "filter": {"name": "generated"},
                "nameOnly": True,
                "$db": "admin",
            },
            {"distinct": "c", "key": "a"},
            {"findAndModify": "c", "remove": True},
            {"insert": "c", "documents": []},
            {"ping": 1},
        )

    def with_option(self, command: Command) -> Command:
        name = self.pick(*OPTIONS, "readConcern", "writeConcern", "readConcern", "writeConcern")
        if name == "apiStrict":
            return {**command, "apiVersion": "1", name: True} if self.chance(0.1) else command
        return {**command, name: self.pick(*OPTIONS[name])} if self.chance(0.1) else command

    def session(self) -> list[Command]:
        """Generate one session's transactions and retryable writes."""
        lsid = {"id": Binary(self.random.randbytes(16), 4)}
        commands = []
        for number in range(1, self.pick(2, 3, 4)):
            fields = {"lsid": lsid, "txnNumber": Int64(number - 2 * self.odd(0.2) + 1)}
            if self.chance(0.3):
                write = {"update": "c", "updates": [{"q": {}, "u": {"$inc": {"z": 1}}}]}
                write = self.pick(write, {"insert": "c", "documents": [{"_id": 7}]})
                commands += [{**write, **fields}] * self.pick(1, 2)
                continue
            fields["autocommit"] = False
            steps = self.several(lambda: self.pick(self.read, self.write, self.write)(), 1)
            steps += [self.other()] * self.chance(0.3)
            self.random.shuffle(steps)
            level = self.pick("local", "majority", "snapshot", "snapshot", "linearizable")
            steps[0] |= {
                "startTransaction": True,
                **self.pick({}, {"readConcern": {"level": level}}),
            }
            ends = ("commitTransaction", "commitTransaction", "abortTransaction")
            steps += self.several(lambda: {self.pick(*ends): 1, "$db": "admin"}, 1, 2)  # noqa: B023
            commands += [{**self.with_option(step), **fields} for step in steps]
        return commands

    def scenario(self) -> Scenario:
        self.oddness = self.pick(0.0, 0.1, 0.3, 0.5)
        ids = [value for value in IDS if self.chance(0.5)] if self.chance(0.97) else []
        self.documents = [{"_id": value, **self.document()} for value in ids]
        for document in self.documents:  # MongoDB would replace these
            for name in [name for name in document if document[name] == Timestamp(0, 0)]:
                del document[name]
        if self.chance(0.06):
            return Scenario(self.documents, self.session())
        commands = [
            *self.several(self.read, 0, 3),
            self.other() if self.chance(0.05) else self.write(),
        ]
        return Scenario(self.documents, [*map(self.with_option, commands)])
