"""What the bundled objects have in addition to a custom model."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.checkers.linearizable.model import Action
from splitbrain.checkers.linearizable.responses import excerpt
from splitbrain.checkers.linearizable.sequential_object import ANY, SequentialObject
from splitbrain.errors import RequestError
from splitbrain.history.history import History


class BundledObject(SequentialObject):
    """The checker does not call ``for_file`` or ``observes`` of a custom subclass.

    A subclass may give a meaning to values that its base class would reject.

    Attributes:
        versions_all_calls: for ``--order``, the version of a call counts even if it returns a result.
    """

    versions_all_calls = False

    def for_file(self, history: History) -> BundledObject:
        """The model that uses every value of a history file.

        Raises:
            BadOperation: a value would be ignored.
        """
        raise NotImplementedError

    def observes(self, action: Action) -> bool:
        """Whether a completed call with this action depends on the state."""
        return action[2] is not ANY

    def initial_elements(self) -> tuple[Any, ...]:
        """The initial state of a container."""
        elements = self.initial
        if isinstance(elements, Mapping | str) or not hasattr(elements, "__iter__"):
            raise self.bad_initial("a list of elements")
        return tuple(map(self.as_value, elements))

    def bad_initial(self, expected: str) -> RequestError:
        """The error for an initial state of the wrong type."""
        return RequestError(
            f"the first state of {self.name} (--initial) is {expected}, not {excerpt(self.initial)}"
        )
