"""Cleans up after a dead run on Kubernetes.

A helper pod that has succeeded has undone its own faults. One that was killed may have left rules
and paused processes, which a new helper on the same machine removes.
"""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from splitbrain.errors import HostError
from splitbrain.substrates.journal import Act
from splitbrain.substrates.kubernetes.helper import RESTORE_POD, Helpers
from splitbrain.substrates.kubernetes.kubectl import Kubectl
from splitbrain.substrates.kubernetes.own_pods import OwnPods
from splitbrain.substrates.kubernetes.tasks import Tasks
from splitbrain.substrates.real.testbed import gather_all
from splitbrain.substrates.tools.child import Refused

DELETE_OWN_PODS: Final = "delete-own-pods"
"""The journal's ``undo`` for the helper and relay pods of a run."""


def clean_cluster(label: str, acts: Sequence[Act]) -> tuple[list[str], list[str]]:
    """Return the pods that were removed, and those that were restored.

    Raises:
        CannotError: the cluster cannot be reached, or a pod could not be restored.
    """
    with ThreadPoolExecutor(1) as thread, tempfile.NamedTemporaryFile() as log:
        # The caller's thread may already run an event loop.
        return thread.submit(asyncio.run, _clean(label, acts, log.name)).result()


async def _clean(label: str, acts: Sequence[Act], log: str) -> tuple[list[str], list[str]]:
    access = next(act.fields for act in acts if act.fields.get("undo") == DELETE_OWN_PODS)
    kubectl, tasks = Kubectl(access["context"], access["kubeconfig"], label), Tasks()
    own_pods = OwnPods(
        kubectl, access["target"], access["image"], tasks, log, patch=access.get("patch", "")
    )
    old_pods = await own_pods.list()
    clean_machines = {
        pod["spec"]["nodeName"]
        for pod in old_pods
        if pod["spec"].get("hostPID") and pod["status"]["phase"] == "Succeeded"
    }
    doubtful = [
        act.fields
        for act in acts
        if act.fields.get("undo") == RESTORE_POD
        and not act.undone
        and act.fields["machine"] not in clean_machines
    ]
    await own_pods.delete(wait=True)
    if doubtful:
        helpers = Helpers(own_pods, tasks)
        try:
            await gather_all(_restore(helpers, fields) for fields in doubtful)
        finally:
            await tasks.close()
            await own_pods.delete(wait=True)
    removed = [f"pod {access['target']}/{pod['metadata']['name']}" for pod in old_pods]
    return removed, sorted({f"pod {fields['target']}" for fields in doubtful})


async def _restore(helpers: Helpers, fields: Mapping[str, Any]) -> None:
    helper = await helpers.on(fields["machine"])
    if "containers" in fields:
        await helper.request("resume", containers=fields["containers"])
    elif started := await helper.start_agent(fields["uid"], fields["target"]):
        agent, _ = started
        try:
            # A new agent removes old rules. If another run has one there, it has already done so.
            with contextlib.suppress(Refused):
                await agent.call("hello")
        except OSError as error:
            raise HostError(str(error)) from error
        finally:
            await agent.close()
