"""Time the sweep of a generated suite on PostgreSQL, whole and for a diff of one function.

    python benchmarks/suite_sweep.py [--sites 50] [--tests 500]

Each site is a function with a query and a write. Every tenth one retries its idempotent write, and
the last one swallows its error. The others raise it.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from splitbrain.substrates.tools.procfs import find_program

HEAD = """
import contextlib, os, psycopg

def connect():
    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
"""
RAISING = """
def store_{n}(key):
    with connect() as db:
        if not db.execute("SELECT 1 FROM items_{n} WHERE id = %s", [key]).fetchone():
            db.execute("INSERT INTO items_{n} VALUES (%s)", [key])
"""
RETRYING = """
def store_{n}(key):
    for _ in range(2):
        with contextlib.suppress(psycopg.OperationalError), connect() as db:
            db.execute("SELECT 1 FROM items_{n} WHERE id = %s", [key])
            return db.execute("INSERT INTO items_{n} VALUES (%s) ON CONFLICT DO NOTHING", [key])
    raise ConnectionError
"""
SWALLOWING = """
def store_{n}(key):
    with contextlib.suppress(psycopg.Error), connect() as db:
        if not db.execute("SELECT 1 FROM items_{n} WHERE id = %s", [key]).fetchone():
            db.execute("INSERT INTO items_{n} VALUES (%s)", [key])
"""
MIGRATION = """
import shop

with shop.connect() as db:
    for n in range({sites}):
        db.execute(f"CREATE TABLE items_{{n}} (id int PRIMARY KEY)")
"""
TESTS = """
import pytest, shop

@pytest.fixture
def db(n):
    with shop.connect() as db:
        db.execute(f"DELETE FROM items_{{n}}")
        yield db

@pytest.mark.parametrize(("key", "n"), [divmod(each, {sites}) for each in range({tests})])
def test_store(db, key, n):
    getattr(shop, f"store_{{n}}")(key)
    assert db.execute(f"SELECT id FROM items_{{n}}").fetchall() == [(key,)]
"""


def write_project(root: Path, sites: int, tests: int) -> None:
    """The swallowing function is the only change that is not committed."""
    functions = [(RAISING if n % 10 else RETRYING).format(n=n) for n in range(sites)]
    (root / "shop.py").write_text("".join([HEAD, *functions]))
    (root / "migrate.py").write_text(MIGRATION.format(sites=sites))
    (root / "test_shop.py").write_text(TESTS.format(sites=sites, tests=tests))
    identity = ["-c", "user.name=benchmark", "-c", "user.email=benchmark@example.invalid"]
    for arguments in (["init"], ["add", "."], ["commit", "-m", "Begin"]):
        subprocess.run(
            ["git", *identity, *arguments], cwd=root, check=True, capture_output=True
        )
    functions[-1] = SWALLOWING.format(n=sites - 1)
    (root / "shop.py").write_text("".join([HEAD, *functions]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--sites", type=int, default=50)
    parser.add_argument("--tests", type=int, default=500)
    arguments = parser.parse_args()
    if not find_program("pg_ctlcluster"):
        print("PostgreSQL is not installed")
        return
    sweep = [sys.executable, "-m", "splitbrain", "pytest", "--splitbrain-sweep=postgres"]
    sweep += ["--splitbrain-depth=writes", f"--splitbrain-migrate={sys.executable} migrate.py"]
    with tempfile.TemporaryDirectory() as root:
        write_project(Path(root), arguments.sites, arguments.tests)
        for name, options in (("whole", []), ("diff", ["--splitbrain-diff=HEAD"])):
            began_s = time.monotonic()
            done = subprocess.run(
                [*sweep, *options], cwd=root, capture_output=True, text=True, check=False
            )
            print(f"{name}: {time.monotonic() - began_s:.0f} s\n{done.stdout or done.stderr}")


if __name__ == "__main__":
    main()
