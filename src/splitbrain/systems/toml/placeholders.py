"""The values of the placeholders in a system file."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec

from splitbrain.contracts.testbed import Node
from splitbrain.systems.stack.templates import expand, words_of
from splitbrain.systems.toml.form import OTHER_NODE, Command


class Placeholders(msgspec.Struct, frozen=True, kw_only=True):
    """The placeholders of one node.

    Attributes:
        member: the template of an entry in ``{members}`` and ``{peers}``.
        address_of: takes a node and the name of a port, which is "" for the clients' port.
        second: the second node of an operation, by the prefix of its placeholders, such as ``via``.
    """

    node: Node
    nodes: Sequence[str]
    member: str
    settings: Mapping[str, str]
    address_of: Callable[[str, str], str]
    second: Mapping[str, str] = {}

    def argv(self, command: Command) -> list[str]:
        """Split a command before it is filled in, so that a value stays one argument."""
        return [self.text(word) for word in words_of(command)]

    def text(self, template: str) -> str:
        return expand(template, self._value)

    def _value(self, name: str) -> str:
        if name in self.settings:
            return self.settings[name]
        if name == "data":
            return self.node.data_dir
        if name == "config":
            return self.node.config_dir
        if name in ("members", "peers"):
            nodes = [each for each in self.nodes if name == "members" or each != self.node.name]
            return ",".join(expand(self.member, partial(self._field, each)) for each in nodes)
        if other := OTHER_NODE.fullmatch(name):
            return self._field(other[1], other[2])
        prefix, _, field = name.partition(".")
        if field and prefix in self.second:
            return self._field(self.second[prefix], field)
        return self._field(self.node.name, name)

    def _field(self, node: str, name: str) -> str:
        if name == "node":
            return node
        if name == "number":
            return str(self.nodes.index(node) + 1)
        port_name, _, part = name.rpartition(".")
        address = self.address_of(node, port_name)
        host, _, port = address.rpartition(":")
        return {"address": address, "host": host, "port": port}[part]
