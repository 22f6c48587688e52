"""The table of what a copy does with each key of the Compose specification.

A key is *kept* if the copy behaves as it would after ``compose up``, which includes the keys that
``up`` ignores. It is *changed* if the copy differs, and the output then says how. It is *rejected* if
it could lead out of the copy. A key that is not in the table is rejected.

A path has ``*`` for a name that the user chooses, and omits the indexes of lists. If a key has no
rows for keys inside it, its value is not examined.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple


class Rule(NamedTuple):
    """The treatment of a key. Without any text, it is kept.

    Attributes:
        rejection: why the project cannot be copied.
        in_runs, in_sweeps: how that kind of copy differs.
        kept_values: a pattern of the values that are nevertheless kept.
    """

    rejection: str = ""
    in_runs: str = ""
    in_sweeps: str = ""
    kept_values: str = ""


class Finding(NamedTuple):
    """A setting that is not simply kept. ``value`` is empty unless it decided that."""

    key: str
    rule: Rule
    value: str = ""


def _changed(text: str, kept_values: str = "") -> Rule:
    return Rule(in_runs=text, in_sweeps=text, kept_values=kept_values)


def _not_isolated(kept_values: str = "") -> Rule:
    return Rule("it would not be isolated from this machine", kept_values=kept_values)


KEPT: Final = Rule()
_UNKNOWN: Final = Rule("a copy may behave differently (splitbrain does not support this key)")
_IGNORED: Final = _changed("ignored")
_UNCOPIED_MOUNT: Final = Rule("that mount cannot be copied")

_OF_CONTAINER: Final = {
    """command entrypoint env_file environment group_add healthcheck image init label_file
    platform read_only stdin_open stop_grace_period stop_signal tty umask user working_dir
    blkio_config cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime
    cpu_shares cpus cpuset mem_limit mem_reservation mem_swappiness memswap_limit
    oom_kill_disable oom_score_adj pids_limit shm_size storage_opt tmpfs ulimits
    cap_drop configs dns_opt domainname expose hostname secrets sysctls""": KEPT,
    "labels": Rule(in_sweeps="ignored"),
    "extra_hosts": _changed("addresses outside the copy are unreachable"),
    "cap_add": _not_isolated(
        "(CAP_)?(AUDIT_WRITE|CHOWN|DAC_OVERRIDE|FOWNER|FSETID|IPC_LOCK|KILL|MKNOD|"
        "NET_BIND_SERVICE|SETFCAP|SETGID|SETPCAP|SETUID|SYS_CHROOT|SYS_NICE|SYS_PTRACE|SYS_RESOURCE)"
    ),
    "cgroup": _not_isolated("private"),
    "ipc": _not_isolated("none|private|shareable"),
    "security_opt": _not_isolated("(no-new-privileges|label)([:=].*)?"),
}
PASSED_ON: Final = frozenset(" ".join(_OF_CONTAINER).split())
"""The keys of a service that Compose itself applies to the copy."""

_SERVICE: Final = {
    **_OF_CONTAINER,
    """attach build container_name depends_on deploy develop extends links networks profiles
    pull_refresh_after scale""": KEPT,
    "ports": _changed("not published"),
    "volumes": _changed("volumes start empty, and bind mounts are copies"),
    "restart": Rule(
        in_runs="a node is restarted only until the cluster is up",
        in_sweeps="ignored",
        kept_values="no|false",
    ),
    "pull_policy": _changed(
        "an image is pulled only if it is missing", "never|missing|if_not_present|build"
    ),
    "dns dns_search logging mac_address pre_stop volume_driver": _IGNORED,
    "network_mode": Rule("its traffic would bypass the copy's network"),
    "external_links": Rule("it would call containers outside the project"),
    "volumes_from": Rule("its volumes cannot be copied"),
    "use_api_socket": Rule("it could change containers outside the copy"),
    "provider": Rule("it is not a container"),
    "models": Rule("the models are outside the project"),
    "pre_start post_start": Rule("the hook would not run"),
    "credential_spec": Rule("it requires Windows"),
    "isolation": Rule("it requires Windows", kept_values="default"),
    """annotations cgroup_parent device_cgroup_rules devices gpus pid privileged runtime
    userns_mode uts""": _not_isolated(),
}
_FILE: Final = {
    "file labels name": KEPT,
    "content driver driver_opts environment external template_driver": Rule(
        "it is not a file that can be copied"
    ),
}
_SECTIONS: Final[Mapping[str, Mapping[str, Rule]]] = {
    "": {
        "configs include models name networks secrets services version volumes": KEPT,
        "jobs": _changed("not run"),
    },
    "services.*": _SERVICE,
    "services.*.build": {
        """additional_contexts args cache_from context dockerfile dockerfile_inline entitlements
        extra_hosts isolation labels network no_cache no_cache_filter platforms privileged
        provenance pull sbom secrets shm_size ssh target ulimits""": KEPT,
        "cache_to tags": _changed("not written"),
    },
    "services.*.depends_on.*": {
        "condition restart": KEPT,
        "required": Rule(in_sweeps="every dependency must start", kept_values="true"),
    },
    "services.*.deploy": {
        "endpoint_mode labels mode placement replicas resources rollback_config update_config": KEPT,
        "restart_policy": _SERVICE["restart"]._replace(kept_values=""),
    },
    "services.*.deploy.restart_policy": {"condition delay max_attempts window": KEPT},
    "services.*.deploy.resources": {"limits reservations": KEPT},
    "services.*.deploy.resources.limits": {"cpus memory pids": KEPT},
    "services.*.deploy.resources.reservations": {
        "cpus memory": KEPT,
        "devices generic_resources": _not_isolated(),
    },
    "services.*.healthcheck": {
        "disable retries start_period test timeout": KEPT,
        "interval start_interval": Rule(in_sweeps="the check runs only until it has passed"),
    },
    "services.*.networks.*": {
        "aliases use_service_name_alias": KEPT,
        "ipv4_address ipv6_address": _changed("the address is different"),
        "driver_opts gw_priority interface_name link_local_ips mac_address priority": _IGNORED,
    },
    "services.*.ports": {"app_protocol host_ip mode name protocol published target": KEPT},
    "services.*.configs": {"gid mode source target uid": KEPT},
    "services.*.secrets": {"gid mode source target uid": KEPT},
    "services.*.volumes": {
        "bind consistency read_only source target tmpfs volume": KEPT,
        "type": _UNCOPIED_MOUNT._replace(kept_values="bind|tmpfs|volume"),
        "image": _UNCOPIED_MOUNT,
    },
    "services.*.volumes.bind": {
        "create_host_path": _changed("a missing source becomes a directory", "true"),
        "propagation": _changed("ignored", "r?private"),
        "recursive": _changed("ignored", "enabled"),
        "selinux": _IGNORED,
    },
    "services.*.volumes.tmpfs": {"mode size": KEPT},
    "services.*.volumes.volume": {
        "nocopy": KEPT,
        "labels": _IGNORED,
        "subpath": _UNCOPIED_MOUNT,
    },
    "networks.*": {
        "attachable internal name": KEPT,
        "external": _changed("containers outside the project are unreachable"),
        "driver": _changed("ignored", "bridge|default"),
        "enable_ipv4": _changed("ignored", "true"),
        "driver_opts enable_ipv6 ipam labels": _IGNORED,
    },
    "volumes.*": {
        "name": KEPT,
        "external": _changed("the volume is a new, empty one"),
        "driver": _changed("ignored", "local"),
        "driver_opts": _changed("the volume is an ordinary one, or a copy of its directory"),
        "labels": _IGNORED,
    },
    "configs.*": _FILE,
    "secrets.*": _FILE,
}
TABLE: Final[Mapping[str, Mapping[str, Rule]]] = {
    section: {key: rule for keys, rule in rows.items() for key in keys.split()}
    for section, rows in _SECTIONS.items()
}
"""The rule for each key, under the path of the mapping that contains it."""


def findings(entry: Mapping[str, Any], section: str, prefix: str = "") -> Iterator[Finding]:
    """Yield the settings that are not simply kept, in a mapping at a path of ``TABLE``.

    >>> entry = {"image": "shop", "privileged": False, "cap_add": ["chown", "NET_ADMIN"]}
    >>> [(each.key, each.value) for each in findings(entry, "services.*")]
    [('cap_add', 'NET_ADMIN')]

    Args:
        prefix: is put before each key in the result.
    """
    for key, value in entry.items():
        if value in (None, "", [], {}) or key.startswith("x-"):
            continue
        rule = TABLE[section].get(key, _UNKNOWN)
        items = value if isinstance(value, list) else [value]
        if rule.kept_values:
            for item in map(str, items):
                if not re.fullmatch(rule.kept_values, item, re.IGNORECASE):
                    yield Finding(prefix + key, rule, item)
        elif rule != KEPT and (value or rule == _UNKNOWN):
            yield Finding(prefix + key, rule)
        inner = f"{section}.{key}"
        if f"{inner}.*" in TABLE and isinstance(value, Mapping):
            inner, items = f"{inner}.*", list(value.values())
        for item in items:
            if inner in TABLE and isinstance(item, Mapping):
                yield from findings(item, inner, f"{prefix}{key}.")
