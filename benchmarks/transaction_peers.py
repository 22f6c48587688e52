"""Compare `splitbrain check` with other isolation checkers: CPU time and peak memory.

    python benchmarks/transaction_peers.py --lists 'COMMAND {}' --plume 'COMMAND {level} {}'

Each peer is a program that you provide, and {} stands for the history file. --lists gets list-append
transactions as JSON Lines, and must check strict serializability. --plume gets register transactions
of 50 sessions in Plume's format, sorted by session. All histories are valid, and the last lines that
a peer prints are shown so that you can confirm its verdict. Each figure is the median of alternating
rounds.
"""

import argparse
import multiprocessing
import os
import shlex
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from random import Random

import transactions

LEVELS = ("read-committed", "read-atomic", "causal")


def generate(lists, plume, size):
    transactions.write(lists, size, transactions.Database(Random(1), "serial"), edn=False)
    database = transactions.Registers(Random(1), "serial")
    sessions = [[] for _ in range(database.clients)]
    for number in range(size):
        micros, session = database.draw_transaction(), database.random.randrange(len(sessions))
        for f, key, value in database.commit(micros, database.begin(micros)):
            sessions[session].append(f"{f}({key},{value or 0},{session},{number})\n")
    plume.write_text("".join(map("".join, sessions)))


def measure(command):
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        output = process.stdout.read()
        _, process.returncode, usage = os.wait4(process.pid, 0)
    if process.returncode:
        raise SystemExit(f"{shlex.join(command)} failed:\n{output}")
    return (
        usage.ru_utime + usage.ru_stime,
        usage.ru_maxrss >> 10,
        " ".join(output.split())[-40:],
    )


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--lists", type=shlex.split, default=[], metavar="COMMAND")
    parser.add_argument("--plume", type=shlex.split, default=[], metavar="COMMAND")
    parser.add_argument("--size", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=5)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        lists, plume = Path(scratch, "lists.jsonl"), Path(scratch, "plume.txt")
        with multiprocessing.Pool(1) as pool:  # a child's peak memory includes its parent's
            pool.apply(generate, (lists, plume, given.size))
        cases = [(lists, "list-append", "strict-serializable", given.lists)]
        cases += [(plume, "rw-register", level, given.plume) for level in LEVELS]
        for path, model, level, peer in cases:
            ours = [
                sys.executable,
                "-m",
                "splitbrain",
                "check",
                str(path),
                "--txn",
                model,
                "--level",
                level,
            ]
            theirs = [word.replace("{level}", level).replace("{}", str(path)) for word in peer]
            rounds = [[measure(it) for it in (ours, theirs) if it] for _ in range(given.rounds)]
            medians = [statistics.median_low(it) for it in zip(*rounds, strict=True)]
            figures = (f"{seconds:.2f} s, {megabytes} MB" for seconds, megabytes, _ in medians)
            print(f"{model}, {level}", *figures, medians[-1][2], sep=" | ", flush=True)


if __name__ == "__main__":
    main()
