"""Decides what a copy does with each key of a service: keep it, replace it, or reject it.

A key is kept only if it cannot lead out of the container. Any key that is not listed is rejected.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

_PROCESS: Final = """
    build command entrypoint env_file environment group_add healthcheck image init label_file
    labels platform read_only stdin_open stop_grace_period stop_signal tty user working_dir
"""
_RESOURCES: Final = """
    blkio_config cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime
    cpu_shares cpus cpuset mem_limit mem_reservation mem_swappiness memswap_limit
    oom_kill_disable oom_score_adj pids_limit shm_size storage_opt tmpfs ulimits
"""
_NAMESPACED: Final = """
    cap_add cap_drop cgroup configs dns_opt domainname expose extra_hosts hostname ipc secrets
    security_opt sysctls
"""
KEPT: Final = frozenset(f"{_PROCESS} {_RESOURCES} {_NAMESPACED}".split())
"""The keys that Compose applies to the copy's containers."""

_OWN_OR_IGNORED: Final = """
    attach container_name depends_on deploy develop dns dns_search links logging mac_address
    networks ports pre_stop profiles pull_policy pull_refresh_after restart scale volume_driver
    volumes
"""
_REPLACED: Final = frozenset(_OWN_OR_IGNORED.split())
"""The keys that the copy implements by itself, or that have no effect on a test."""

_NOT_ISOLATED: Final = "it would not be isolated from this machine"
_REASONS: Final = {
    "network_mode": "its traffic would bypass the proxy",
    "external_links": "it would call containers outside the project",
    "volumes_from": "its volumes cannot be copied",
    "use_api_socket": "it could change containers outside the copy",
    "provider": "it is not a container",
    "models": "the models are outside the project",
    "pre_start": "the hook would not run",
    "post_start": "the hook would not run",
} | dict.fromkeys(
    (
        "cgroup_parent",
        "device_cgroup_rules",
        "devices",
        "gpus",
        "pid",
        "privileged",
        "runtime",
        "userns_mode",
        "uts",
    ),
    _NOT_ISOLATED,
)
_SAFE_VALUES: Final = {
    "cap_add": "(CAP_)?(AUDIT_WRITE|CHOWN|DAC_OVERRIDE|FOWNER|FSETID|IPC_LOCK|KILL|MKNOD|"
    "NET_BIND_SERVICE|SETFCAP|SETGID|SETPCAP|SETUID|SYS_CHROOT|SYS_NICE|SYS_PTRACE|SYS_RESOURCE)",
    "cgroup": "private",
    "ipc": "none|private|shareable",
    "security_opt": "(no-new-privileges|label)([:=].*)?",
}


def problems(entry: Mapping[str, Any]) -> Iterator[str]:
    """Describe each setting of a service that prevents a private copy.

    >>> list(problems({"image": "shop", "privileged": False, "cap_add": ["chown", "NET_ADMIN"]}))
    ['cap_add: NET_ADMIN, so it would not be isolated from this machine']
    """
    for key, value in entry.items():
        if not value or key in _REPLACED or key.startswith("x-"):
            continue
        if key in _REASONS:
            yield f"{key}, so {_REASONS[key]}"
        elif key not in KEPT:
            yield f"{key}, which splitbrain does not support in a copy"
        elif key in _SAFE_VALUES:
            items = value if isinstance(value, list) else [value]
            for item in items:
                if not re.fullmatch(_SAFE_VALUES[key], str(item), re.IGNORECASE):
                    yield f"{key}: {item}, so {_NOT_ISOLATED}"
    for kind, resources in entry.get("deploy", {}).get("resources", {}).items():
        for key in sorted(resources.keys() - {"cpus", "memory", "pids"}):
            yield f"deploy.resources.{kind}.{key}, so {_NOT_ISOLATED}"
