"""The iptables rules that drop or queue packets. They are removed when the agent exits.

The rules are kept in splitbrain's own chains. Each state is applied with a single
``iptables-restore --noflush``, so its rules take effect atomically, within a few milliseconds. A
chain that has rules gets a jump at the top of INPUT or OUTPUT. An empty chain is removed along with
its jump, so healing leaves no trace in the namespace.

Only IPv4 is supported. IPv6 traffic between nodes is not affected.

    >>> print(restore_text(chains_of(State(cut_from=("10.0.0.2",))), frozenset()), end="")
    *filter
    :SPLITBRAIN-IN - [0:0]
    -A SPLITBRAIN-IN -s 10.0.0.2/32 -j DROP
    -I INPUT 1 -j SPLITBRAIN-IN
    COMMIT
    >>> print(restore_text({}, frozenset({"SPLITBRAIN-IN"})), end="")
    *filter
    -D INPUT -j SPLITBRAIN-IN
    -F SPLITBRAIN-IN
    -X SPLITBRAIN-IN
    COMMIT
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from .arguments import Rejected

CHAINS = {
    "SPLITBRAIN-IN": "INPUT",
    "SPLITBRAIN-OUT": "OUTPUT",
    "SPLITBRAIN-SHAPE-IN": "INPUT",
    "SPLITBRAIN-SHAPE-OUT": "OUTPUT",
}
"""Each splitbrain chain, and the built-in chain that jumps to it."""

QUEUE = 5151
"""The packet queue's number. Each network namespace has its own queues."""

MARK = 0x5B1A05
"""Marks packets that have been through the queue, so that they are not queued again."""

TRIAL_CHAIN = "SPLITBRAIN-TRY"
"""An unreferenced chain, used to test whether the kernel accepts a rule."""


class State(NamedTuple):
    """The combined effect of all rules. Addresses are IPv4, and each tuple is sorted.

    Attributes:
        cut_from: sources whose incoming packets are dropped.
        cut_to: destinations whose outgoing packets are dropped.
        queue_from: sources whose incoming packets are queued.
        queue_to: destinations whose outgoing packets are queued.
        lose_from: the loss probability for each source, used if there is no queue.
        lose_to: the loss probability for each destination, used if there is no queue.
        exempt_ports: local TCP ports that are exempt from faults, such as the SSH server's.
        cut_servers: TCP servers, as an address and a port, that are cut off in both directions.
        only_peers: if there are any, all other addresses are cut off in both directions.
        only_callers: exceptions to that, as a remote address and a local TCP port.
    """

    cut_from: tuple[str, ...] = ()
    cut_to: tuple[str, ...] = ()
    queue_from: tuple[str, ...] = ()
    queue_to: tuple[str, ...] = ()
    lose_from: tuple[tuple[str, float], ...] = ()
    lose_to: tuple[tuple[str, float], ...] = ()
    exempt_ports: tuple[int, ...] = ()
    cut_servers: tuple[tuple[str, int], ...] = ()
    only_peers: tuple[str, ...] = ()
    only_callers: tuple[tuple[str, int], ...] = ()


def chains_of(state: State) -> Mapping[str, Sequence[str]]:
    skip_marked = f"-m mark --mark {MARK:#x} -j RETURN"
    queue = f"-j NFQUEUE --queue-num {QUEUE} --queue-bypass"
    chains = {
        "SPLITBRAIN-IN": [f"-s {ip}/32 -j DROP" for ip in state.cut_from],
        "SPLITBRAIN-OUT": [f"-d {ip}/32 -j DROP" for ip in state.cut_to],
        "SPLITBRAIN-SHAPE-IN": [f"-s {ip}/32 {queue}" for ip in state.queue_from]
        + [f"-s {ip}/32 {_loss_rule(probability)}" for ip, probability in state.lose_from],
        "SPLITBRAIN-SHAPE-OUT": [f"-d {ip}/32 {queue}" for ip in state.queue_to]
        + [f"-d {ip}/32 {_loss_rule(probability)}" for ip, probability in state.lose_to],
    }
    for ip, port in state.cut_servers:
        chains["SPLITBRAIN-IN"].append(f"-s {ip}/32 -p tcp --sport {port} -j DROP")
        chains["SPLITBRAIN-OUT"].append(f"-d {ip}/32 -p tcp --dport {port} -j DROP")
    if state.only_peers:
        chains["SPLITBRAIN-IN"] += _isolation_rules(state, "-i", "-s", "--dport")
        chains["SPLITBRAIN-OUT"] += _isolation_rules(state, "-o", "-d", "--sport")
    for name, rules in chains.items():
        if rules:
            port_option = "--dport" if CHAINS[name] == "INPUT" else "--sport"
            exemptions = [
                f"-p tcp {port_option} {port} -j RETURN" for port in state.exempt_ports
            ]
            if "SHAPE" in name:
                exemptions.append(skip_marked)
            chains[name] = exemptions + rules
    return {name: rules for name, rules in chains.items() if rules}


def _isolation_rules(state: State, interface: str, remote: str, local_port: str) -> list[str]:
    """Return the rules for one direction, given the iptables options for that direction."""
    spared = [
        f"{interface} lo",
        *(f"{remote} {ip}/32" for ip in state.only_peers),
        *(f"{remote} {ip}/32 -p tcp {local_port} {port}" for ip, port in state.only_callers),
    ]
    return [*(f"{match} -j RETURN" for match in spared), "-j DROP"]


def _loss_rule(probability: float) -> str:
    return f"-m statistic --mode random --probability {probability:.8f} -j DROP"


def restore_text(chains: Mapping[str, Sequence[str]], installed: frozenset[str]) -> str:
    """Return ``iptables-restore --noflush`` input that replaces ``installed`` with ``chains``."""
    lines = ["*filter"]
    # Naming a chain creates it, or empties an existing one.
    lines += [f":{name} - [0:0]" for name in CHAINS if name in chains]
    for name, parent in CHAINS.items():
        lines += [f"-A {name} {rule}" for rule in chains.get(name, ())]
        # Replace the jump every time. This keeps it first in the parent chain, and if another
        # program has removed it, the command fails instead of silently having no effect.
        if name in installed:
            lines.append(f"-D {parent} -j {name}")
        if name in chains:
            lines.append(f"-I {parent} 1 -j {name}")
        elif name in installed:
            lines += [f"-F {name}", f"-X {name}"]
    return "\n".join([*lines, "COMMIT", ""])


def leftovers_text(listing: str) -> str:
    """Return input that removes splitbrain's chains in an ``iptables -S`` listing, if any."""
    our_chains = {*CHAINS, TRIAL_CHAIN}
    jumps, chains = [], []
    for line in listing.splitlines():
        fields = line.split()
        if len(fields) == 2 and fields[0] == "-N" and fields[1] in our_chains:
            chains.append(fields[1])
        elif len(fields) == 4 and fields[0] == "-A" and fields[3] in our_chains:
            jumps.append(f"-D {fields[1]} -j {fields[3]}")
    if not chains:
        return ""
    flush = [f"-F {name}" for name in chains] + [f"-X {name}" for name in chains]
    return "\n".join(["*filter", *jumps, *flush, "COMMIT", ""])


def trial_text(*rules: str) -> str:
    """Return input that adds the rules to an unused chain and then removes the chain."""
    lines = ["*filter", f":{TRIAL_CHAIN} - [0:0]"]
    lines += [f"-A {TRIAL_CHAIN} -s 192.0.2.1/32 {rule}" for rule in rules]
    return "\n".join([*lines, f"-F {TRIAL_CHAIN}", f"-X {TRIAL_CHAIN}", "COMMIT", ""])


FEATURE_RULES = {
    "iptables": "-j DROP",
    "statistic": _loss_rule(0.5),
    "queue-rule": f"-m mark ! --mark {MARK:#x} -j NFQUEUE --queue-num {QUEUE} --queue-bypass",
}
"""A harmless test rule for each feature that requires support in both the kernel and iptables."""


_COMMANDS = ("iptables", "iptables-legacy", "iptables-nft")
_TIMEOUT_S = 10.0
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_WAIT_FOR_LOCK = ("-w", "5")

_GUARD = """
cat > /dev/null
for pair in $2; do
    "$1" -w 5 -D "${pair%%:*}" -j "${pair##*:}"
    "$1" -w 5 -F "${pair##*:}"
    "$1" -w 5 -X "${pair##*:}"
done
"""
"""A script that removes the chains once its input closes, which happens however the agent exits."""


def _environment() -> dict[str, str]:
    environment = {"PATH": _PATH, "LC_ALL": "C"}
    if os.geteuid() != 0:
        # In a user namespace, iptables-legacy cannot open its usual lock file in /run. Any file can
        # be locked instead, because no other program changes the rules of this network.
        environment["XTABLES_LOCKFILE"] = "/proc/self/ns/net"
    return environment


def _run(argv: list[str], text: str = "") -> str:
    """Run a command and return its output.

    Raises:
        Rejected: the command failed. The message is the first line of its error output.
    """
    try:
        result = subprocess.run(
            argv,
            input=text,
            capture_output=True,
            encoding="utf-8",  # in the mounts of a Kubernetes node, no other codec can be imported
            timeout=_TIMEOUT_S,
            check=False,
            env=_environment(),
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Rejected(f"cannot run {argv[0]}: {error}") from None
    if result.returncode:
        errors = [line.strip() for line in result.stderr.splitlines() if line.strip()]
        raise Rejected(errors[0] if errors else f"{argv[0]} failed without an error message")
    return result.stdout


def _why_rejected(path: str, *rules: str) -> str:
    """Return the reason why the kernel rejects the rules, or "" if it accepts them."""
    try:
        _run([f"{path}-restore", *_WAIT_FOR_LOCK, "-n"], trial_text(*rules))
    except Rejected as rejection:
        return str(rejection)
    return ""


class Firewall:
    """Manages splitbrain's chains in this namespace's filter table.

    Args:
        claim: the socket that claims the namespace. It stays open until the last rule is removed.

    Attributes:
        path: the path of a working iptables command, or None if there is none.
        missing: the reason for each unavailable feature, keyed like ``FEATURE_RULES``.
    """

    def __init__(self, claim: socket.socket) -> None:
        self._claim = claim
        self.path: str | None = None
        self.missing: Mapping[str, str] = {}
        self._state = State()
        self._installed_chains: frozenset[str] = frozenset()
        self._guard: subprocess.Popen[bytes] | None = None
        self._choose_command()
        self._remove_leftovers()

    @property
    def state(self) -> State:
        return self._state

    def apply(self, state: State) -> None:
        """Replace the current rules with those for ``state``.

        Raises:
            Rejected: the rules could not be applied. None of splitbrain's rules remain active.
        """
        chains = chains_of(state)
        if chains == chains_of(self._state):
            self._state = state
            return
        if self.path is None:
            raise Rejected(f"cannot add firewall rules: {self.missing['iptables']}")
        if chains and self._guard is None:
            self._guard = self._start_guard(self.path)
        try:
            self._restore(restore_text(chains, self._installed_chains))
        except Rejected:
            # Another program may have flushed the table, so remove any remaining chains and retry.
            self._remove_leftovers()
            self._state = State()
            self._restore(restore_text(chains, self._installed_chains))
        self._state, self._installed_chains = state, frozenset(chains)

    def close(self) -> None:
        """Remove all of splitbrain's rules. This never raises."""
        try:
            self.apply(State())
            if self._guard is not None:
                self._guard.kill()
        except Rejected:
            self._remove_leftovers()
        if self._guard is not None and self._guard.stdin is not None:
            self._guard.stdin.close()
            self._guard.wait()

    def _choose_command(self) -> None:
        """Choose the first iptables command that works with this kernel, and test each feature."""
        reasons = []
        for name in _COMMANDS:
            path = shutil.which(name, path=_PATH)
            if path is None:
                continue
            reason = _why_rejected(path, *FEATURE_RULES.values()) and _why_rejected(
                path, FEATURE_RULES["iptables"]
            )
            if not reason:
                self.path = path
                break
            reasons.append(reason)
        if self.path is None:
            reason = (
                reasons[0]
                if reasons
                else "iptables was not found. Install it with: apt install iptables"
            )
            if reasons and os.geteuid() != 0:
                reason = (
                    f"iptables requires root privileges, so run the agent as root ({reason})"
                )
            self.missing = dict.fromkeys(FEATURE_RULES, reason)
        elif _why_rejected(self.path, *FEATURE_RULES.values()):
            rejections = {
                feature: _why_rejected(self.path, rule)
                for feature, rule in FEATURE_RULES.items()
            }
            self.missing = {feature: reason for feature, reason in rejections.items() if reason}

    def _restore(self, text: str) -> None:
        _run([f"{self.path}-restore", *_WAIT_FOR_LOCK, "-n"], text)

    def _remove_leftovers(self) -> None:
        """Remove the rules of an earlier agent that was killed together with its guard."""
        if self.path is None:
            return
        try:
            text = leftovers_text(_run([self.path, *_WAIT_FOR_LOCK, "-S"]))
            if text:
                self._restore(text)
        except Rejected:
            return  # if this matters, ``apply`` will fail and report it
        self._installed_chains = frozenset()

    def _start_guard(self, path: str) -> subprocess.Popen[bytes]:
        pairs = " ".join(f"{parent}:{name}" for name, parent in CHAINS.items())
        # A separate session and a clean environment let the guard survive when the agent is killed
        # by process group or by the run's label.
        return subprocess.Popen(
            ["sh", "-c", _GUARD, "sh", path, pairs],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            pass_fds=(self._claim.fileno(),),
            cwd="/",
            env=_environment(),
        )
