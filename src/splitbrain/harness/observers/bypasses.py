"""Records the evidence from which checkers decide whether the nodes bypassed their faults."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.checkers.runs.earned import UNIX_LINKS, UNIX_UNOBSERVED
from splitbrain.checkers.runs.failovers import LEADERS
from splitbrain.contracts.substrate_capabilities import (
    TracksOutsideFiles,
    provides,
)
from splitbrain.contracts.testbed import FindsUnixLinks
from splitbrain.harness.observers.base import RunObserver


class Bypasses(RunObserver):
    """Lists files outside the data directories, the leaders, and Unix sockets between nodes."""

    def end_marker(self) -> Mapping[str, Any]:
        setup, testbed = self._run.setup, self._run.setup.testbed
        fields: dict[str, Any] = {}
        if provides(testbed, TracksOutsideFiles) and (files := testbed.outside_files()):
            fields["outside"] = files
        if setup.leader_changes and self._run.has_had_faults:
            fields[LEADERS] = setup.leader_changes
        if provides(testbed, FindsUnixLinks):
            unix_links = testbed.unix_links()
            if unix_links is None:
                fields[UNIX_UNOBSERVED] = True
            elif unix_links:
                fields[UNIX_LINKS] = unix_links
        return fields
