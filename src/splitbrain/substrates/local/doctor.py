"""What ``splitbrain doctor`` reports about the ``local`` substrate."""

from __future__ import annotations

from splitbrain.contracts.substrate_capabilities import DoctorRow
from splitbrain.substrates.clocks.client import can_patch_other_users, problems_here
from splitbrain.substrates.lossy_disk.client import why_impossible
from splitbrain.substrates.real.testbed import fuse_row
from splitbrain.substrates.tools.cgroups import writable_cgroups

_CLOCK_METHODS = {
    "vdso": "clock faults work with any program",
    "libfaketime": "clocks can jump and strobe in dynamically linked programs",
}


def local_rows() -> list[DoctorRow]:
    """Report on the means to pause and kill nodes, simulate power loss, and change clocks."""
    rows = [_cgroup_row(), fuse_row(why_impossible())]
    for method, problem in problems_here().items():
        note = problem or _CLOCK_METHODS[method]
        if method == "vdso" and not problem and not can_patch_other_users():
            note = (
                "clock faults work only with programs that stay root; PostgreSQL, MariaDB and "
                "others that change their user require CAP_SYS_PTRACE"
            )
        rows.append((method, "no" if problem else "yes", note))
    return rows


def _cgroup_row() -> DoctorRow:
    for parent in writable_cgroups():
        return (
            "cgroups",
            "yes",
            f"each node is paused and killed through its own cgroup under {parent}",
        )
    note = (
        "a node's processes are paused and killed individually with signals; to use "
        "cgroups, run splitbrain as root or under systemd-run --user --scope -p Delegate=yes"
    )
    return ("cgroups", "no", note)
