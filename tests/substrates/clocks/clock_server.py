"""A server that knows nothing about splitbrain, and reports the time in the way that is requested."""

import ctypes
import os
import socketserver
import subprocess
import sys
import time

libc = ctypes.CDLL(None)
libc.time.restype = ctypes.c_long
SYS_TIME = 201


def wall():
    return time.clock_gettime(time.CLOCK_REALTIME)


def gettimeofday():
    value = (ctypes.c_long * 2)()
    libc.gettimeofday(value, None)
    return value[0] + value[1] / 1e6


def forked():
    reader, writer = os.pipe()
    if not (pid := os.fork()):
        os.write(writer, b"%f" % wall())
        os._exit(0)
    os.waitpid(pid, 0)
    return float(os.read(reader, 100))


def slept():
    """Python sleeps until an absolute deadline on the monotonic clock."""
    began = time.monotonic()
    time.sleep(0.05)
    return time.monotonic() - began


AT_START = wall()
WAYS = {
    "wall": wall,
    "gettimeofday": gettimeofday,
    "time": lambda: libc.time(None),
    "fork": forked,
    "exec": lambda: float(subprocess.check_output(["sh", "-c", "date +%s.%N"])),
    "at-start": lambda: AT_START,
    "monotonic": time.monotonic,
    "slept": slept,
    "system-call": lambda: libc.syscall(SYS_TIME, None),
}


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        if way := self.rfile.readline().decode().strip():
            self.wfile.write(b"%f" % WAYS[way]())


if __name__ == "__main__":
    host, port = sys.argv[1].split(":")
    socketserver.TCPServer.allow_reuse_address = True
    socketserver.TCPServer((host, int(port)), Handler).serve_forever()
