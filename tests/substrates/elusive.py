"""A program whose processes are hard to find: ``python elusive.py BEATS [fork]``.

It forks twice, and the grandchild has its own session. Both processes erase their initial
environment, as programs do when they set their process title. While running, each appends a letter
to the file BEATS: ``m`` for the main process and ``g`` for the grandchild. With ``fork``, the
grandchild also keeps starting new processes, each in a new session.
"""

import ctypes
import os
import sys
import time


def erase_environment() -> None:
    with open("/proc/self/stat") as file:
        fields = file.read().rpartition(")")[2].split()
    begin, end = int(fields[47]), int(fields[48])
    ctypes.memset(begin, 0, end - begin)


def beat(letter: bytes) -> None:
    with open(sys.argv[1], "ab", buffering=0) as file:
        while True:
            file.write(letter)
            time.sleep(0.002)


def fork_forever() -> None:
    while True:
        if os.fork() == 0:
            os.setsid()
            time.sleep(0.02)
            os._exit(0)
        time.sleep(0.001)


erase_environment()
if os.fork() == 0:
    os.setsid()
    if os.fork():
        os._exit(0)
    if "fork" in sys.argv and os.fork() == 0:
        fork_forever()
    beat(b"g")
os.wait()
beat(b"m")
