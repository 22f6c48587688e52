"""Runs a *companion* beside a program, connected to the program's standard input and output.

On a real node, such code is the program's parent process. A simulated node has only one process, so
the companion runs in a thread that ``threading`` does not list.
"""

from __future__ import annotations

import os
from importlib.util import module_from_spec, spec_from_file_location
from typing import Final

from splitbrain.guest import COMPANION, descriptors, scheduler
from splitbrain.guest.descriptors import PipeReader, PipeWriter

_DRAIN_S: Final = 0.0001


class _Output(PipeWriter):
    """A pipe that never blocks its writer.

    A blocked writer would hold the lock of ``sys.stdout``, for which other threads cannot wait.
    """

    def write(self, data: bytes) -> int:
        if self.reader is None:
            return super().write(data)
        self.reader.data += data
        self.reader.notify()
        return len(data)


def start() -> bool:
    """Start the companion, if the environment requests one. Return whether it does."""
    if COMPANION not in os.environ:
        return False
    path, *arguments = os.environ.pop(COMPANION).split("\n")
    spec = spec_from_file_location("__companion__", path)
    assert spec is not None, f"{path} is a Python file"
    assert spec.loader is not None, f"{path} is a Python file"
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    program_input, program_output = PipeReader(), PipeReader()
    input_fd = descriptors.open_descriptor(PipeWriter(program_input))
    output_fd = descriptors.open_descriptor(program_output)
    descriptors.open_descriptor(program_input, 0)
    descriptors.open_descriptor(_Output(program_output), 1)
    scheduler.spawn(lambda: module.accompany(input_fd, output_fd, *arguments))
    return True


def drain() -> None:
    """Let the companion handle the last output of a program that is exiting."""
    scheduler.wait((), scheduler.deadline_after(_DRAIN_S))
