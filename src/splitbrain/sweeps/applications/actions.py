"""Starts the commands of actions under the tracer, and collects what the verdict states of them."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping, Sequence

from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.sandbox import attach, inside
from splitbrain.sweeps.applications.application import (
    SweptApplication,
    unrecorded_files_remark,
)
from splitbrain.sweeps.calls import CLIENT
from splitbrain.sweeps.remarks import Remark


def reason_not_to_trace(program: str, variables: Mapping[str, str]) -> str:
    if variables.get(attach.SWITCH) == "0":
        return f"{attach.SWITCH} is 0"
    if os.path.basename(program) in attach.TRACERS:
        return f"{program} traces its own processes"
    return ""


class ActionCommands:
    """Belongs to one application.

    Attributes:
        is_tracing: whether commands start under the tracer.
        has_tracer: whether a command has started under it.
        has_leftovers: whether a command has left background processes, which were killed.
        has_rerun: whether a command has been run again after a kill or a lock.
        failed_rerun: the error of the first one that then failed.
    """

    def __init__(self, application: SweptApplication) -> None:
        self._application = application
        self._gap = ""
        self.is_tracing = True
        self.has_tracer = False
        self.has_leftovers = False
        self.has_rerun = False
        self.has_racing_commands = False
        self.failed_rerun = ""

    def traced(self, argv: Sequence[str]) -> Sequence[str]:
        """Return the arguments with which a command reports its changes to files, if they are calls."""
        files = self._application.action_files
        if not (files and self.is_tracing and shutil.which(argv[0])):
            return argv
        if reason := reason_not_to_trace(argv[0], os.environ):
            self._gap = reason
            return argv
        prefix = inside.current().tracing_prefix(CLIENT, files, is_keeper=False)
        self.has_tracer |= bool(prefix)
        return [*prefix, *argv]

    def remarks(self) -> list[Remark]:
        remarks = []
        if self._gap:
            remarks.append(unrecorded_files_remark("the action", self._gap))
        if self.has_leftovers:
            text = (
                "the action left background processes, which were killed when it exited; "
                "to test their work, make it wait for them"
            )
            remarks.append(Remark(Label.WARNING, text))
        if self.has_racing_commands and self._application.action_files is not None:
            remarks.append(Remark(Label.UNTESTED, "kills at the files of racing commands"))
        if self.has_rerun:
            text = "the files between a kill and the next run of the action"
            remarks.append(Remark(Label.UNCHECKED, text))
        if self.failed_rerun:
            text = (
                f"the action failed when it was run again after its fault: {self.failed_rerun}"
            )
            remarks.append(Remark(Label.WARNING, text))
        return remarks
