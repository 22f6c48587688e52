"""Applies the option ``kubernetes.helper-patch`` to the helper and relay pods."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

from splitbrain.errors import RequestError
from splitbrain.substrates.kubernetes.kubectl import ApiError, Kubectl, Object
from splitbrain.substrates.kubernetes.manifests import CONTAINER, RUN_LABEL

_OPTION: Final = "kubernetes.helper-patch"
PATCH_ADVICE: Final = (
    "To change the pod's resources, pull secrets or tolerations, add --option "
    "kubernetes.helper-patch=PATCH"
)
_NO_RESOURCES: Final = {"spec": {"containers": [{"name": CONTAINER, "resources": None}]}}
RESOURCES_ADVICE: Final = (
    "Free some resources, or remove the pod's requests with --option "
    f"'kubernetes.helper-patch={json.dumps(_NO_RESOURCES, separators=(',', ':'))}'"
)


def read_patch(value: str) -> str:
    """Return the text of a patch. A value without a colon or a brace is the name of a file."""
    if not value or ":" in value or "{" in value:
        return value
    try:
        return Path(value).expanduser().read_text(encoding="utf-8-sig")
    except (OSError, UnicodeError) as error:
        raise _invalid(f"cannot read {value}: {error}") from None


def patched(kubectl: Kubectl, pod: Object, patch: str) -> Object:
    """Apply a strategic merge patch, or raise RequestError. The cluster is not contacted."""
    if not patch:
        return pod
    arguments = ("patch", "--local", "-f", "-", "-o", "json", f"--patch={patch}")
    try:
        result: dict[str, Any] = json.loads(kubectl.call_blocking(*arguments, body=pod))
    except ApiError as error:
        raise _invalid(str(error)) from None
    if misplaced := result.keys() ^ pod.keys():
        raise _invalid(
            f"it changes the top-level field {min(misplaced)}. Write a patch of a "
            'whole pod, such as {"spec": {"imagePullSecrets": [{"name": "registry"}]}}'
        )
    try:
        parts = _fixed_parts(result)
    except (AttributeError, TypeError):
        raise _invalid("the result is not a valid pod") from None
    for part, value in _fixed_parts(pod).items():
        if parts[part] != value:
            raise _invalid(f"it must not change {part}")
    # A patch replaces this list, but a helper must still tolerate the taints of its machine.
    if tolerations := pod["spec"].get("tolerations"):
        result["spec"]["tolerations"] = tolerations
    return result


def _invalid(problem: str) -> RequestError:
    return RequestError(f"invalid value for option {_OPTION}: {problem}", option=_OPTION)


def _fixed_parts(pod: Object) -> dict[str, object]:
    """Return what splitbrain relies on to find its pods, and to undo their faults."""
    metadata, spec = pod["metadata"], pod["spec"]
    fields = (
        "nodeName",
        "hostPID",
        "hostNetwork",
        "restartPolicy",
        "terminationGracePeriodSeconds",
    )
    return {
        "the pod's name": (metadata.get("name"), metadata.get("namespace")),
        f"the label {RUN_LABEL}": metadata.get("labels", {}).get(RUN_LABEL),
        f"the name or the command of the only container, {CONTAINER}": [
            (each.get("name"), each.get("command")) for each in spec.get("containers", ())
        ],
        **{f"spec.{field}": spec.get(field) for field in fields},
    }
