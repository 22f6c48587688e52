"""A small command language for scenes with Raft cores, and the formatting of their output.

nodes a b c election_ticks=10      create a cluster; bug:b=NAME gives b a seeded bug
tick a 3 | tick all 3              tick, advancing the clock
campaign a                         act as if a's election timer had expired
propose a x                        propose an entry with the data x
conf a add_voter d                 several changes enter a joint configuration, none leaves it
read a r1 | lease a                start a ReadIndex with context r1 | check the lease
transfer a b                       transfer leadership from a to b
ready a | persist a [n] | apply a  write a's next Ready | make n Readys durable | apply entries
deliver [a->b] [kind] [all]        deliver the first matching message in flight, or all of them
drop [a->b] [kind]                 drop all matching messages
double a->b [kind]                 queue a duplicate of the first matching message
wire                               list the messages in flight
cut a b | cut a->b | heal          cut links, so that messages on them are lost | restore them
kill a | power a | start a         kill | lose power, and all unsynced data | restart
compact a 2                        take a snapshot, and keep two entries
status a | log a | state a         print a's status, log or state machine
stabilize [a b ...] [silently]     process Readys and messages until nothing is left to do
join d a b c                       add a node d that starts with the voters a, b and c
"""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.cluster.bugs import with_bugs
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.raft.types import (
    ConfChange,
    ConfChangeKind,
    Entry,
    EntryKind,
    Message,
    MessageKind,
    RaftConfig,
    RaftPanic,
    Ready,
)

from .cluster import TICK_NS, Member, RaftCluster


def show_entry(entry: Entry) -> str:
    content = entry.data.decode() if entry.kind is EntryKind.NORMAL else entry.kind.name.lower()
    return f"{entry.index}/{entry.term} {content}"


def show_entries(entries: tuple[Entry, ...]) -> str:
    return "[" + ", ".join(map(show_entry, entries)) + "]"


def show_message(message: Message) -> str:
    kind = message.kind
    parts = [f"{message.sender}->{message.to}", kind.name.lower(), f"term={message.term}"]
    if kind in (MessageKind.VOTE, MessageKind.PRE_VOTE, MessageKind.APPEND):
        parts.append(f"log={message.log_index}/{message.log_term}")
    elif kind in (MessageKind.HEARTBEAT, MessageKind.HEARTBEAT_REPLY):
        parts.append(f"round={message.log_index}")
    elif kind is MessageKind.APPEND_REPLY:
        parts.append(f"index={message.log_index}")
    if kind in (MessageKind.APPEND, MessageKind.HEARTBEAT):
        parts.append(f"commit={message.commit}")
    if message.entries:
        parts.append(show_entries(message.entries))
    if message.reject:
        parts.append("no")
    if message.hint_index or message.hint_term:
        parts.append(f"hint={message.hint_index}/{message.hint_term}")
    if message.snapshot is not None:
        meta = message.snapshot.meta
        parts.append(f"snapshot={meta.index}/{meta.term} of {','.join(meta.voters)}")
    if message.transfer:
        parts.append("transfer")
    return " ".join(parts)


def show_ready(name: str, ready: Ready) -> list[str]:
    lines = [f"{name} ready {ready.number}"]
    if ready.soft_state is not None:
        leader = ready.soft_state.leader or "unknown"
        lines.append(f"  {ready.soft_state.role.value}, leader {leader}")
    written = []
    if ready.snapshot is not None:
        written.append(f"snapshot {ready.snapshot.meta.index}/{ready.snapshot.meta.term}")
    if ready.entries:
        written.append(show_entries(ready.entries))
    if ready.hard_state is not None:
        hard = ready.hard_state
        written.append(f"term={hard.term} vote={hard.vote or '-'} commit={hard.commit}")
    if written:
        lines.append(f"  write {' '.join(written)}{', sync' if ready.must_sync else ''}")
    lines += [f"  send {show_message(message)}" for message in ready.messages]
    lines += [f"  after {show_message(message)}" for message in ready.after_persist]
    if ready.committed:
        lines.append(f"  apply {show_entries(ready.committed)}")
    lines += [f"  read {read.context.decode()} at {read.index}" for read in ready.read_states]
    lines += [f"  fail {context.decode()}" for context in ready.dropped_reads]
    return lines


class Scene(RaftCluster):
    """A cluster that reports a violated invariant and continues."""

    output: list[str]

    def report_violation(self, kind: str, detail: str) -> None:
        self.output.append(f"BROKEN {kind}: {detail}")


class Script:
    """Runs commands, each of which returns the lines to compare."""

    def __init__(self) -> None:
        self.cluster = Scene(())
        self.cuts: set[tuple[str, str]] = set()
        self.out: list[str] = []

    def run(self, line: str) -> list[str]:
        self.out = self.cluster.output = []
        verb, *arguments = line.split()
        command: Callable[..., None] = getattr(self, "do_" + verb)
        try:
            command(*arguments)
        except RaftPanic as panic:
            self.out.append(f"PANIC {panic}")
        return self.out or ["ok"]

    def member(self, name: str) -> Member:
        return self.cluster.members[name]

    def wire(self, message: Message) -> None:
        if (message.sender, message.to) in self.cuts:
            self.out.append(f"  lost {show_message(message)}")
        else:
            self.cluster.wire.append(message)

    # -- commands --------------------------------------------------------------------------------

    def do_nodes(self, *words: str) -> None:
        names = tuple(word for word in words if "=" not in word)
        self.cuts.clear()
        options: dict[str, object] = {
            "election_ticks": 10,
            "heartbeat_ticks": 3,
            "election_timeout_ticks": 15,
        }
        cores = {}
        for word in words[len(names) :]:
            key, value = word.split("=")
            if key.startswith("bug:"):
                cores[key[4:]] = with_bugs(Raft, (value,))
            elif key == "assertions_off":
                options[key] = frozenset(value.split(","))
            else:
                options[key] = int(value)
        self.cluster = Scene(names, seed=1, options=options, cores=cores, send=self.wire)

    def do_join(self, name: str, *members: str) -> None:
        config = next(iter(self.cluster.members.values())).config
        config = RaftConfig(
            node=name,
            voters=members,
            election_ticks=config.election_ticks,
            heartbeat_ticks=config.heartbeat_ticks,
        )
        core = type(next(iter(self.cluster.members.values())).raft)
        self.cluster.members[name] = Member(self.cluster, name, config, core)

    def do_tick(self, name_or_all: str, count: str = "1") -> None:
        names = list(self.cluster.members) if name_or_all == "all" else [name_or_all]
        for _ in range(int(count)):
            self.cluster.round += 1
            for name in names:
                if self.member(name).up:
                    self.member(name).raft.tick(self.cluster.round * TICK_NS)

    def do_campaign(self, name: str) -> None:
        if not self.member(name).raft.campaign():
            self.out.append("rejected")

    def do_propose(self, name: str, data: str) -> None:
        position = self.cluster.propose(self.member(name), data.encode())
        self.out.append("rejected" if position is None else f"at {position[0]}/{position[1]}")

    def do_conf(self, name: str, *words: str) -> None:
        kinds, nodes = words[::2], words[1::2]
        changes = [
            ConfChange(ConfChangeKind[kind.upper()], node)
            for kind, node in zip(kinds, nodes, strict=True)
        ]
        position = self.member(name).raft.propose_conf(*changes, joint=len(changes) != 1)
        self.out.append("rejected" if position is None else f"at {position[0]}/{position[1]}")

    def do_read(self, name: str, context: str) -> None:
        if not self.cluster.read(self.member(name), context.encode()):
            self.out.append("rejected")

    def do_lease(self, name: str) -> None:
        self.out.append("valid" if self.cluster.lease_read(self.member(name)) else "not valid")

    def do_transfer(self, name: str, to: str) -> None:
        if not self.member(name).raft.transfer_leader(to):
            self.out.append("rejected")

    def do_ready(self, name: str) -> None:
        if not self.member(name).raft.has_ready():
            self.out.append("nothing")
            return
        start = len(self.out)
        ready = self.member(name).take()
        self.out[start:start] = show_ready(name, ready)

    def do_persist(self, name: str, count: str = "99") -> None:
        member = self.member(name)
        numbers = [
            member.persist().number for _ in range(min(int(count), len(member.unpersisted)))
        ]
        self.out.insert(0, f"{name} persisted {' '.join(map(str, numbers)) or 'nothing'}")

    def do_apply(self, name: str) -> None:
        self.member(name).apply()
        self.out.append(f"applied {self.member(name).raft.applied_index}")

    def _matching(self, *words: str) -> list[Message]:
        messages = []
        for message in self.cluster.wire:
            link, kind = f"{message.sender}->{message.to}", message.kind.name.lower()
            names = {link, kind, "->" + message.to, message.sender + "->"}
            if all(word in names for word in words if word != "all"):
                messages.append(message)
        return messages

    def do_deliver(self, *words: str) -> None:
        messages = self._matching(*words)
        for message in messages if "all" in words else messages[:1]:
            self._deliver(message)
        if not messages:
            self.out.append("nothing")

    def _deliver(self, message: Message) -> None:
        position = next(i for i, other in enumerate(self.cluster.wire) if other is message)
        del self.cluster.wire[position]
        receiver = self.member(message.to)
        self.out.append(f"{show_message(message)}{'' if receiver.up else '  (down)'}")
        if receiver.up:
            receiver.raft.step(message, receiver.now_ns())

    def do_drop(self, *words: str) -> None:
        for message in self._matching(*words):
            self.cluster.wire.remove(message)
            self.out.append(f"lost {show_message(message)}")

    def do_double(self, *words: str) -> None:
        self.cluster.wire.append(self._matching(*words)[0])

    def do_wire(self) -> None:
        self.out += [show_message(message) for message in self.cluster.wire] or ["empty"]

    def do_cut(self, first: str, second: str = "") -> None:
        if second:
            self.cuts |= {(first, second), (second, first)}
        else:
            a, b = first.split("->")
            self.cuts.add((a, b))

    def do_heal(self) -> None:
        self.cuts.clear()

    def do_kill(self, name: str) -> None:
        self.member(name).stop()

    def do_power(self, name: str) -> None:
        self.member(name).stop(keep=0)

    def do_start(self, name: str) -> None:
        self.member(name).start()

    def do_compact(self, name: str, keep: str) -> None:
        self.member(name).compact(int(keep))
        self.out.append(f"first index {self.member(name).raft.first_index}")

    def do_status(self, name: str) -> None:
        status = self.member(name).raft.status()
        keys = (
            "role",
            "term",
            "vote",
            "leader",
            "first",
            "last",
            "stable",
            "commit",
            "applied",
        )
        self.out.append(" ".join(f"{key}={status[key] or '-'}" for key in keys))
        halves = (status["voters"], status.get("outgoing", ()))
        self.out.append("voters=" + " and ".join(",".join(half) for half in halves if half))
        for peer, figures in status.get("peers", {}).items():
            self.out.append(f"  {peer} " + " ".join(f"{k}={v}" for k, v in figures.items()))

    def do_log(self, name: str) -> None:
        self.out.append(show_entries(tuple(self.member(name).raft.log.entries)))

    def do_state(self, name: str) -> None:
        self.out.append(
            " ".join(data.decode() for _, _, data in self.member(name).state) or "-"
        )

    def do_stabilize(self, *words: str) -> None:
        silent = "silently" in words
        names = [word for word in words if word != "silently"] or list(self.cluster.members)
        for _ in range(200):
            if not self._round(names):
                break
        else:
            raise AssertionError("does not stabilize within 200 rounds")
        if silent:
            self.out[:] = [line for line in self.out if line.startswith("BROKEN")]

    def _round(self, names: list[str]) -> bool:
        has_worked = False
        for member in [self.member(name) for name in names if self.member(name).up]:
            while member.raft.has_ready() or member.unpersisted or member.to_apply:
                has_worked = True
                if member.raft.has_ready():
                    self.do_ready(member.name)
                while member.unpersisted:
                    member.persist()
                member.apply()
        for message in [m for m in self.cluster.wire if m.to in names]:
            has_worked = True
            self._deliver(message)
        return has_worked
