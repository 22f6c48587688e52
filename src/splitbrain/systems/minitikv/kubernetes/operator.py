"""The operator, which keeps each cluster in its namespace in line with the custom resource.

Every few seconds, it observes each cluster, takes the next step, and writes the status. See
``Reconciliation``.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast

import aiohttp
import kopf
import msgspec

from splitbrain.cluster.connection import delete_versions
from splitbrain.errors import Definite, SplitbrainError
from splitbrain.systems.minitikv.kubernetes.api import ApiError, login, open_api
from splitbrain.systems.minitikv.kubernetes.manifests import NAME
from splitbrain.systems.minitikv.kubernetes.objects import Owner
from splitbrain.systems.minitikv.kubernetes.reconciliation import (
    Reconciliation,
    list_objects,
    member_addresses,
)
from splitbrain.systems.minitikv.kubernetes.resource import (
    GROUP,
    PLURAL,
    VERSION,
    ResourceSpec,
    check_image,
    check_namespace,
    cluster_domain,
)
from splitbrain.systems.minitikv.reconcile.rules import Elasticity
from splitbrain.systems.minitikv.reconcile.state import Wish

RECONCILE_INTERVAL_S = 2.0
_COLLECT_S = 60.0
_log = logging.getLogger(__name__)


def registry(image: str, domain: str, settings: kopf.OperatorSettings) -> kopf.OperatorRegistry:
    """Return the operator's handlers. ``domain`` is the Kubernetes DNS domain."""
    handlers = kopf.OperatorRegistry()
    kopf.on.login(registry=handlers)(login)

    @kopf.timer(GROUP, VERSION, PLURAL, interval=RECONCILE_INTERVAL_S, registry=handlers)
    async def reconcile(body: kopf.Body, patch: kopf.Patch, memo: kopf.Memo, **_: Any) -> None:
        owner = _owner(body, domain)
        if "elasticity" not in memo:
            memo.elasticity = Elasticity(_last_wish(body.get("status") or {}))
        try:
            async with open_api(owner, login(settings)) as api:
                reconciliation = Reconciliation(api, owner, image, body, memo.elasticity)
                status = await reconciliation.run()
        except (aiohttp.ClientError, TimeoutError, ApiError) as error:
            raise kopf.TemporaryError(
                f"cannot reconcile {owner.name}: {error}", RECONCILE_INTERVAL_S
            ) from error
        for kind, reason, message in reconciliation.events:
            _log.info("%s: %s", owner.name, message)
            kopf.event(body, type=kind, reason=reason, message=message)
        old_status = body.get("status") or {}
        if status != old_status:
            patch.status.update({**dict.fromkeys(old_status), **status})  # None removes a field

    @kopf.timer(GROUP, VERSION, PLURAL, interval=_COLLECT_S, registry=handlers)
    async def collect(body: kopf.Body, **_: Any) -> None:
        """Delete versions that are older than the spec's ``keep_versions``."""
        applied = (body.get("status") or {}).get("applied")
        spec = msgspec.json.decode(applied, type=ResourceSpec) if applied else ResourceSpec()
        if not spec.keep_versions:
            return
        owner = _owner(body, domain)
        try:
            async with open_api(owner, login(settings)) as api:
                members = member_addresses((await list_objects(api, owner)).pods, spec)
            await delete_versions(tuple(members.values()), spec.keep_versions_s)
        except (aiohttp.ClientError, OSError, ApiError, Definite, SplitbrainError) as error:
            _log.warning("%s: could not delete old versions, will retry: %s", owner.name, error)

    return handlers


def _owner(body: kopf.Body, domain: str) -> Owner:
    metadata = body["metadata"]
    return Owner(
        name=metadata["name"],
        namespace=metadata["namespace"],
        uid=metadata["uid"],
        domain=domain,
    )


def _read_domain() -> str:
    path = Path("/etc/resolv.conf")
    return cluster_domain(path.read_text(errors="replace") if path.exists() else "")


def _last_wish(status: Mapping[str, Any]) -> Wish:
    """Restore what the scaling rules requested before the operator restarted."""
    reason = status.get("wantedReason", "")
    return Wish(stores=status["wantedStores"], reason=reason) if reason else Wish()


async def operate(image: str, namespace: str) -> None:
    """Manage the clusters of a namespace until cancelled. Their nodes run ``image``.

    Raises:
        HostError: the API server cannot be found.
        RequestError: the image reference or the namespace is malformed.
    """
    check_image(image)
    check_namespace(namespace)
    domain = _read_domain()
    _log.info("managing the namespace %s in the DNS domain %s", namespace, domain)
    settings = kopf.OperatorSettings()
    login(settings)
    settings.scanning.disabled = True  # scanning requires cluster-wide permissions
    settings.posting.reporting_component = NAME
    settings.background.cancellation_polling = (
        RECONCILE_INTERVAL_S  # a deletion waits for the running timer
    )
    settings.persistence.finalizer = f"{GROUP}/operator"
    await kopf.operator(
        registry=registry(image, domain, settings),
        # By default kopf looks up the user's name, and the Pod's user is not in /etc/passwd.
        identity=cast(Any, NAME),
        settings=settings,
        standalone=True,
        namespaces=[namespace],
    )
