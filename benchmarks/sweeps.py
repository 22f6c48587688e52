"""Measure the CPU time that a sweep needs for one attempt, without that of the server.

    python benchmarks/sweeps.py

The test makes 20 calls to Redis, each of which gets a lost reply and a dropped request. In the second
case, the stack also has a small Python program, which starts again in every attempt. The time is that
of pytest and all of its descendants except Redis, between the first and the last attempt with a fault.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

TEST = """
import os, pathlib, string, pytest, redis, splitbrain as sb

def cpu_s(root=os.getpid()):
    children, ticks = {}, {}
    for path in pathlib.Path("/proc").glob("[0-9]*/stat"):
        try:
            name, _, rest = path.read_text().rpartition(")")
        except OSError:
            continue
        pid, fields = int(path.parent.name), rest.split()
        children.setdefault(int(fields[1]), []).append(pid)
        ticks[pid] = 0 if "redis-server" in name else sum(map(int, fields[11:15]))
    total = lambda pid: ticks[pid] + sum(map(total, children.get(pid, ())))
    return total(root) / os.sysconf("SC_CLK_TCK")

SERVER = {"cache": sb.Service("redis")}
PROGRAM = {"web": sb.Service(command="{python} -m http.server {port} --bind 127.0.0.1")}
FAULTS = ["lost-reply", "dropped-request"]

def marked(name, services):
    mark = pytest.mark.sweep(sb.Stack(services), faults=FAULTS)
    return pytest.param(name, [], marks=mark, id=name)

@pytest.mark.parametrize(
    ("name", "times"), [marked("a server", SERVER), marked("and a program", SERVER | PROGRAM)]
)
def test(sweep, name, times):
    times.append(cpu_s() if len(times) in (3, 42) else None)
    if len(times) == 43:
        with open("figures", "a") as file:
            print(f"{name:14} {1000 * (times[42] - times[3]) / 39:5.0f} ms per attempt", file=file)
    with redis.from_url(sweep.url("cache")) as client:
        sweep.act(lambda: [client.incr(f"key-{letter}") for letter in string.ascii_lowercase[6:]])
"""


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "test_cost.py").write_text(TEST)
        argv = [sys.executable, "-m", "pytest", "-q", "--no-summary", "test_cost.py"]
        argv.append("--splitbrain-writable=figures")
        subprocess.run(argv, cwd=directory, check=True)
        print(Path(directory, "figures").read_text(), end="")


if __name__ == "__main__":
    main()
