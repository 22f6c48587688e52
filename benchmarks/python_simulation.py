"""Measures the speed and the determinism of simulated Python programs.

    python benchmarks/python_simulation.py speed        # beside --on local and simloop
    python benchmarks/python_simulation.py determinism [RUNS]

CPU times include all child processes. simloop needs Python 3.12 and ``pip install simloop``. It
runs the same server class with a simple client, but without faults, a history or a checker.
"""

import asyncio
import contextlib
import hashlib
import json
import os
import resource
import runpy
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import msgspec

import splitbrain as sb
from splitbrain.substrates.sim.python.process import guest_cpu_s

EXAMPLES = Path(__file__).parents[1] / "examples"
SYSTEMS = {
    "replicated-register": EXAMPLES / "replicated_register/replicated_register.py",  # asyncio
    "own-service": EXAMPLES / "own_service/own_service.py",  # a thread for each request
}
NODES, RATE, SECONDS = ("n1", "n2", "n3"), 20, 20
FAULTS = ("kill,partition", "power,pause", "loss,delay,duplication", "kill,clock")


def cpu_s() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime + guest_cpu_s()


def run(system: str, seed: int, **settings):
    settings = {"on": "sim", "time_limit": SECONDS, "results_dir": None, **settings}
    return sb.run(
        "register",
        load=SYSTEMS[system],
        system=system,
        nodes=3,
        rate=RATE,
        seed=seed,
        **settings,
    )


def measure(what: str, once, count: int) -> None:
    """Print the speed of ``once(seed)``, which returns the seconds that it has simulated."""
    start_cpu_s, start_s = cpu_s(), time.monotonic()
    simulated_s = sum(once(seed) for seed in range(1, count + 1))
    used_s, wall_s = cpu_s() - start_cpu_s, time.monotonic() - start_s
    print(
        f"{what:<46}{simulated_s / used_s:6.1f} s per CPU second"
        f"{used_s / count:7.2f} CPU s and{wall_s / count:6.2f} s per run",
        flush=True,
    )


def on_simloop(seed: int) -> float:
    import simloop

    server = runpy.run_path(str(SYSTEMS["replicated-register"].with_name("server.py")))

    async def serve(name: str, directory: str) -> None:
        peers = [server["Peer"](f"{other}:7000") for other in NODES if other != name]
        for peer in peers:
            peer.address[1] = 7000  # simloop connects only if the port is an integer
        os.mkdir(data := f"{directory}/{name}")
        node = server["Node"](name, data, peers)

        async def handle(reader, writer) -> None:
            # Python 3.12.1 reports a cancelled handler as an error, which fails simloop's run.
            with contextlib.suppress(asyncio.CancelledError):
                await node.serve(reader, writer)

        listener = await asyncio.start_server(handle, port=7000)
        await listener.serve_forever()

    async def client(name: str) -> None:
        await asyncio.sleep(0.1)
        reader, writer = await asyncio.open_connection(name, 7000)
        for number in range(SECONDS * RATE // len(NODES)):
            pause = asyncio.ensure_future(asyncio.sleep(len(NODES) / RATE))
            request = {
                "op": "put" if number % 2 else "get",
                "key": str(number % 5),
                "new": number,
            }
            writer.write(json.dumps(request).encode() + b"\n")
            assert json.loads(await reader.readline())["status"] == "ok"
            await pause

    async def main(directory: str) -> None:
        net = asyncio.get_running_loop().net
        net.set_defaults(latency=(0.0005, 0.0015))
        for name in NODES:
            net.host(name).create_task(serve(name, directory))
        await asyncio.gather(*(net.host("client").create_task(client(it)) for it in NODES))

    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        failure = simloop.explore(lambda: main(directory), [seed])
    assert failure is None, failure
    return SECONDS


def speed() -> None:
    for system in SYSTEMS:
        run(system, 0, time_limit=1)  # starts the zygotes
        for on, nemesis, count in (
            ("sim", "none", 10),
            ("sim", "kill", 10),
            ("local", "kill", 1),
        ):

            def once(seed: int, system=system, on=on, nemesis=nemesis) -> float:
                with tempfile.TemporaryDirectory() as results:
                    faults = {"nemesis": nemesis, "nemesis_interval": 2}
                    directory = None if on == "sim" else results
                    history = run(system, seed, on=on, results_dir=directory, **faults).history
                return max(op.time_ns for op in history) / 1e9

            measure(f"{system}, --on {on}, --nemesis {nemesis}", once, count)
    sys.path.remove(str(Path(__file__).parent))  # this directory has a file named simloop.py
    try:
        measure("replicated-register on simloop, no faults", on_simloop, 10)
    except ModuleNotFoundError:
        print("simloop is not installed")


def print_digests(seeds: list[int]) -> None:
    for seed in seeds:
        system, nemesis = list(SYSTEMS)[seed % 2], FAULTS[seed // 2 % len(FAULTS)]
        history = run(system, seed, time_limit=5, nemesis=nemesis, nemesis_interval=1).history
        print(seed, hashlib.sha256(msgspec.json.encode(list(history))).hexdigest(), flush=True)


def determinism(count: int) -> None:
    """Run the seeds in two processes, which differ in the order of seeds and in their hash seed."""
    seeds, results = list(map(str, range(count))), []
    for hash_seed, order in (("1", seeds), ("2", seeds[::-1])):
        lines = subprocess.check_output(
            [sys.executable, __file__, "digests", *order],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            text=True,
        )
        results.append(dict(map(str.split, lines.splitlines())))
    different = [seed for seed in seeds if results[0][seed] != results[1][seed]]
    print(
        f"Python {sys.version.split()[0]}: {count - len(different)} of {count} histories are "
        f"identical, and {len(set(results[0].values()))} are distinct",
        *different,
    )


if __name__ == "__main__":
    command, *numbers = sys.argv[1:] or ["speed"]
    if command == "digests":
        print_digests(list(map(int, numbers)))
    elif command == "determinism":
        determinism(int(numbers[0]) if numbers else 200)
    else:
        speed()
