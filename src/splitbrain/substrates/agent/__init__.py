"""The agent, a small process in a node's network namespace that cuts, shapes and probes links.

It requires root in that namespace (CAP_NET_ADMIN and CAP_NET_RAW) and Python 3.9 or newer. It
imports only the standard library and this package, so it can be copied to other machines as a
single file (see ``splitbrain.substrates.package_tree``).

The protocol uses one JSON object per line::

    > {"n": 1, "verb": "cut", "from": ["10.0.0.2"], "to": []}
    < {"n": 1, "ok": {}}
    > {"n": 2, "verb": "cut", "from": "all"}
    < {"n": 2, "error": "cut: from must be a list of IPv4 addresses, not 'all'"}

Requests can overlap, because some of them (``seen``, ``echo``) take time to complete. If splitbrain
dies, the agent's standard input closes, and the agent removes its rules and queues and exits. If
the agent itself is killed, its guard process removes the rules.

- ``__main__``   the protocol and its verbs
- ``endpoint``   the UDP socket for heartbeats, probes and echoes
- ``connect``    probes of TCP servers
- ``firewall``   iptables rules that drop or queue packets
- ``shaper``     the kernel's packet queue, and the release time of each queued packet
- ``loop``       an event loop for files and timers
- ``arguments``  validation of request arguments
"""

VERSION = 1
"""The version of the protocol, reported by ``hello``."""
