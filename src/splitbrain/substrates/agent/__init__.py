"""The agent: one small process in a node's network namespace that cuts, shapes and probes links.

It needs root there (CAP_NET_ADMIN, CAP_NET_RAW) and Python 3.9 or newer.  It uses only the standard
library, and imports only this package, so it can run on other machines as a single file
(``splitbrain.substrates.package_tree``).

Its protocol has one JSON object in each line::

    > {"n": 1, "verb": "cut", "from": ["10.0.0.2"], "to": []}
    < {"n": 1, "ok": {}}
    > {"n": 2, "verb": "cut", "from": "all"}
    < {"n": 2, "error": "cut: from must be a list of IPv4 addresses, not 'all'"}

Requests may overlap: some answers take time (``seen``, ``echo``).  When standard input closes,
because the tool has died, the agent removes all of its rules and queues, and ends.  If the agent
itself is killed, its guard does that.

- ``__main__``   the verbs, and the protocol
- ``endpoint``   the UDP socket: heartbeats, probes and echoes
- ``firewall``   iptables rules that drop or queue packets
- ``shaper``     the kernel's packet queue, and when each queued packet may pass
- ``loop``       an event loop for files and timers
- ``arguments``  validation of the arguments of requests
"""

VERSION = 1
"""The version of the protocol, reported by ``hello``."""
