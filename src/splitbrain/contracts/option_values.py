"""Parses option values that have a syntax of their own."""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.errors import RequestError


def milliseconds_by_node(name: str, text: str, nodes: Collection[str]) -> dict[str, float]:
    """Parse the value of an option that assigns milliseconds to nodes.

    >>> milliseconds_by_node("slow-disks", "n1=20,n3=5", ("n1", "n2", "n3"))
    {'n1': 20.0, 'n3': 5.0}
    """
    numbers: dict[str, float] = {}
    for pair in filter(None, text.split(",")):
        node, _, number = pair.partition("=")
        try:
            numbers[node.strip()] = float(number)
        except ValueError:
            raise invalid_value(
                name,
                text,
                "expected a comma-separated list of NODE=MILLISECONDS pairs, such as "
                "n1=20,n3=5",
            ) from None
        if node.strip() not in nodes or not 0 <= numbers[node.strip()] <= 60_000:
            expected = (
                f"NODE=MILLISECONDS, with one of the nodes {', '.join(nodes)} and 0 to 60000 "
                "milliseconds"
            )
            raise invalid_value(name, pair, f"expected {expected}")
    return numbers


def invalid_value(name: str, value: object, problem: str) -> RequestError:
    text = str(value).lower() if isinstance(value, bool) else str(value) or "''"
    return RequestError(f"invalid value {text} for option {name}: {problem}", option=name)
