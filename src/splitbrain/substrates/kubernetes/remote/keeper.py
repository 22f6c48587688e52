"""The main process of a helper or relay pod. It keeps the pod running for one session.

The session is a program that ``kubectl exec`` starts. The container runtime kills it when this
process exits, so SIGTERM is passed on instead. The pod succeeds only if the session has cleaned up.
"""

import signal
import socket
import time

ADDRESS = "\0splitbrain-keeper"
CLEAN = b"."
START_S = 120.0


def join() -> socket.socket:
    """Begin the session. The socket becomes readable when the pod is being deleted."""
    keeper = socket.socket(socket.AF_UNIX)
    deadline = time.monotonic() + START_S
    while keeper.connect_ex(ADDRESS):  # the keeper may still be starting
        if time.monotonic() > deadline:
            raise ConnectionRefusedError("the pod's main process does not accept a session")
        time.sleep(0.05)
    return keeper


def main() -> int:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(ADDRESS)
        listener.listen()
        listener.settimeout(START_S)
        try:
            session, _ = listener.accept()
        except OSError:  # splitbrain has died before it connected
            return 0
    signal.signal(signal.SIGTERM, lambda *_: session.shutdown(socket.SHUT_WR))
    return 0 if session.recv(1) == CLEAN else 1


if __name__ == "__main__":
    raise SystemExit(main())
