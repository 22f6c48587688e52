"""The ``echo`` and ``unique-ids`` models for history files, which only compare responses.

Maelstrom records the whole body of the response to an echo:

    {:type :ok, :f :echo, :value {:type "echo_ok", :echo "Please echo 35", :in_reply_to 1}}
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from splitbrain.checkers.file_models.base import (
    Context,
    FileModel,
    bad_value,
    require_no_argument,
)
from splitbrain.checkers.result_text import acknowledged
from splitbrain.checkers.verdict import Result
from splitbrain.checkers.workloads.echo import EchoChecker
from splitbrain.checkers.workloads.unique_ids import UniqueIdsChecker
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op


class Echo(FileModel):
    """Every response equals its request."""

    noun = "echo"
    functions = ("echo",)
    has_keys = False
    has_structured_values = True
    handles_keys = True

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if invoke.value is None:
            raise bad_value(invoke, "the message that the server should send back")

    def _translate(self, history: History) -> Mapping[int, Op]:
        return {
            end.index: msgspec.structs.replace(end, value=end.value["echo"])
            for invoke, end in acknowledged(history, "echo")
            if isinstance(end.value, Mapping)
            and "echo" in end.value
            and end.value.get("type", "echo_ok") == "echo_ok"
            and freeze(end.value) != freeze(invoke.value)
        }

    def _check(self, history: History, context: Context) -> Result:
        return EchoChecker().check(history, {}, context.budget)


class UniqueIds(FileModel):
    """No ID is returned twice."""

    noun = "unique-ids"
    functions = ("generate",)

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        require_no_argument(invoke, ok)
        if ok is not None and (ok.value is None or isinstance(ok.value, bool)):
            raise bad_value(ok, "the generated ID")

    def _check(self, history: History, context: Context) -> Result:
        return UniqueIdsChecker().check(history, {}, context.budget)


FILE_MODELS = {"echo": Echo, "unique-ids": UniqueIds}
