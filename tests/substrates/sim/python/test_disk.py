"""What the files of a simulated program keep after a kill, a power loss or a disk fault."""

import asyncio
import inspect
import json
import random
import stat
import sys
from pathlib import Path

import pytest

from splitbrain.substrates.lossy_disk.disk import LossyDisk
from tests.rotation import deep_seeds
from tests.substrates.sim.python.programs import output, simulate, start


async def until(node, line):
    while line not in (lines := await output(node)):
        assert node.state().status == "running", lines
        await asyncio.sleep(0.05)


def tree(top):
    paths = sorted(Path(top).rglob("*"))
    return {str(it.relative_to(top)): it.is_dir() or it.read_bytes() for it in paths}


def after(fault, source, **settings):
    """Return the files that a fault leaves, once the program has printed "ready"."""

    async def test(testbed):
        node = testbed.node("n1")
        await start(node, source)
        await until(node, "ready")
        await getattr(node, fault)()
        await asyncio.sleep(1)
        assert not testbed.crashes()
        return tree(node.files.path)

    return simulate(test, power=True, **settings)


def perform():
    """Run as the simulated program: make the calls in the first argument."""
    import json
    import mmap
    import os
    import sys
    import time

    os.chdir("data")
    for call, path, *rest in json.loads(sys.argv[1]):
        if call == "sleep":
            time.sleep(path)
        elif call in ("mkdir", "unlink", "rename", "link", "truncate"):
            getattr(os, call)(path, *rest)
        elif call in ("fsync", "fdatasync"):
            fd = os.open(path, os.O_RDONLY)
            getattr(os, call)(fd)
            os.close(fd)
        elif call in ("map", "msync"):
            with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
                memory[:] = rest[0].encode() * len(memory)
                if call == "msync":
                    memory.flush()
        else:
            with open(path, call) as file:
                file.write(rest[0].encode() * rest[1])
    print("ready")
    time.sleep(100)


class Model:
    """Draws calls, and makes them directly on a ``LossyDisk``."""

    def __init__(self, backing, seed):
        self.now_ns, self.calls, self.random = 0, [], random.Random(seed)
        self.disk = LossyDisk(str(backing), lambda: self.now_ns)
        self.disk.create("/d", stat.S_IFDIR | 0o755)
        self.calls.append(("mkdir", "d"))
        self.unsynced_maps = set()

    def step(self, *, is_last):
        disk, choice = self.disk, self.random.choice
        path, other = (choice(("a", "b", "c", "d/a", "d/b")) for _ in range(2))
        parent, _, name = f"/{path}".rpartition("/")
        inode, letter = disk.inode(parent).entries.get(name), chr(48 + len(self.calls))
        calls = (
            "wb",
            "ab",
            "r+b",
            "fsync",
            "fdatasync",
            "rename",
            "rename",
            "unlink",
            "truncate",
        )
        call = choice((*calls, "msync", "sleep", "sync-directory")) if inode else "wb"
        # The time at which the kernel writes a mapped page is unspecified, so nothing may follow.
        call = "map" if is_last and inode else call
        if call == "sleep":
            self.calls.append((call, seconds := choice((3.3, 3.3, 38))))
            self.now_ns += int(seconds * 1e9)
        elif call == "sync-directory":
            self.calls.append(("fsync", parent[1:] or "."))
            disk.sync(disk.inode(parent))
        elif call == "rename":
            self.calls.append((call, path, other))
            disk.rename(f"/{path}", f"/{other}")
        elif call == "unlink":
            self.calls.append((call, path))
            disk.unlink(f"/{path}")
        else:
            inode = inode or disk.create(f"/{path}", stat.S_IFREG | 0o644)
            disk.open(inode)
            self.change(call, path, inode, letter, choice((1, 700, 5000)))
            disk.close(inode)

    def change(self, call, path, inode, letter, size):
        disk = self.disk
        if call in ("fsync", "fdatasync"):
            self.calls.append((call, path))
            disk.sync(inode, data_only=call == "fdatasync")
        elif call == "truncate":
            self.calls.append((call, path, size))
            disk.truncate(inode, size)
        elif call in ("map", "msync"):
            self.calls.append((call, path, letter))
            disk.write(inode, letter.encode() * inode.content.size, 0)
            if call == "msync":
                disk.sync(inode, data_only=True, span=range(inode.content.size))
        else:
            self.calls.append((call, path, letter, size))
            if call == "wb":
                disk.truncate(inode, 0)
            disk.write(inode, letter.encode() * size, inode.content.size if call == "ab" else 0)


@pytest.mark.parametrize("seeds", [range(25), *deep_seeds(range(25, 1025))])
def test_power_loss_leaves_the_same_files_as_on_the_lossy_disk(seeds, tmp_path, monkeypatch):
    lose_power = LossyDisk.lose_power
    source = f"{inspect.getsource(perform)}\nperform()"
    lossy_count = 0
    for seed in seeds:
        monkeypatch.setattr(
            LossyDisk, "lose_power", lambda disk, _, seed=seed: lose_power(disk, seed)
        )
        (backing := tmp_path / str(seed)).mkdir()
        model = Model(backing, seed)
        for remaining in reversed(range(5 + seed % 40)):
            model.step(is_last=not remaining)

        async def test(testbed, calls=model.calls):
            node = testbed.node("n1")
            await start(node, source, json.dumps(calls))
            await until(node, "ready")
            before = tree(node.files.path)
            await node.power()
            return before, tree(node.files.path), (await node.observe()).lost

        before, files, lost = simulate(test, seed=seed, power=True)
        expected = model.disk.lose_power(seed)
        assert files == tree(backing), (seed, model.calls)
        assert lost.files == tuple(path[1:] for path in expected.files), (seed, model.calls)
        lossy_count += files != before
    assert lossy_count > len(seeds) / 2


CLEANUP = """
import atexit, time
atexit.register(lambda: open("data/atexit", "w").close())
file = open("data/log", "w")
try:
    print("flushed", file=file, flush=True)
    print("buffered", file=file)
    print("ready")
    {}
finally:
    open("data/finally", "w").close()
"""
UNTOUCHED = {"log": b"flushed\n"}
CLEAN = {"log": b"flushed\nbuffered\n", "finally": b"", "atexit": b""}
EXIT = "import signal, sys; signal.signal(15, lambda *_: sys.exit()); "


@pytest.mark.parametrize(
    ("fault", "wait", "files"),
    [
        ("kill", EXIT + "time.sleep(100)", UNTOUCHED),
        ("stop", "time.sleep(100)", UNTOUCHED),
        ("stop", EXIT + "time.sleep(100)", CLEAN),
        ("stop", "import signal; signal.signal(15, lambda *_: 0); time.sleep(100)", UNTOUCHED),
        (
            "stop",
            (
                "import asyncio; loop = asyncio.new_event_loop(); "
                "loop.add_signal_handler(15, loop.stop); loop.run_forever()"
            ),
            CLEAN,
        ),
        (
            "stop",  # uvicorn ends in this way
            (
                "import signal; signal.signal(15, lambda *_: "
                "(signal.signal(15, signal.SIG_DFL), signal.raise_signal(15))); time.sleep(100)"
            ),
            UNTOUCHED,
        ),
    ],
)
def test_only_a_signal_handler_lets_the_program_clean_up(fault, wait, files):
    assert after(fault, CLEANUP.format(wait)) == files


def test_fsync_does_not_cover_what_another_thread_writes_meanwhile():
    source = """
    import os, threading, time
    fd = os.open("data/log", os.O_CREAT | os.O_WRONLY)
    os.write(fd, b"before")
    threading.Thread(target=lambda: (time.sleep(1e-9), os.write(fd, b" during"))).start()
    os.fsync(fd)
    assert os.fstat(fd).st_size == 13
    print("ready")
    time.sleep(100)
    """
    assert after("power", source, options={"sim-stalls": "none"}) == {"log": b"before"}


def test_synced_changes_by_c_code_survive_a_power_loss():
    source = """
    import ctypes, os, time
    libc = ctypes.CDLL(None)
    libc.write(libc.creat(b"data/synced", 0o644), b"kept", 4)
    fd = os.open("data/synced", os.O_WRONLY | os.O_APPEND)
    libc.write(fd, b" also", 5)
    os.fsync(fd)
    libc.write(libc.creat(b"data/unsynced", 0o644), b"lost", 4)
    print("ready")
    time.sleep(100)
    """
    assert after("power", source) == {"synced": b"kept also"}


PRELUDE = """
import ctypes, io, mmap, os, time
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
def create(path, data, sync=os.fsync):
    fd = os.open(path, os.O_CREAT | os.O_RDWR)
    os.write(fd, data), sync(fd)
    return fd
fd, directory = create("data/file", b"ab"), os.open("data", os.O_RDONLY)
for _ in range(4):
    os.pwrite(fd, b"a", 0), os.fsync(fd)
"""
C_WRITE, WRITE = 'libc.pwrite(fd, b"C", 1, None)', 'os.pwrite(fd, b"P", 1)'
MOVE = 'os.rename("tmp/new", "data/file"); os.fsync(directory)'
PAGES = """
os.ftruncate(fd, 4 * 4096); os.fsync(fd)
file = io.FileIO("data/file", "r+")
memory = mmap.mmap(file.fileno(), 0, offset=4096)
memory[4095], memory[8191] = b"12"
"""
FLUSHES_WITH_FLAGS = (
    (f"{PAGES}memory.flush(4096, flags=mmap.MS_SYNC)", b"ab2"),
    (f"{PAGES}memory.flush(flags=mmap.MS_ASYNC)", b"ab"),
)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        (f"{C_WRITE}; {WRITE}; os.fsync(fd)", b"CP"),
        (f"{WRITE}; {C_WRITE}; os.utime(fd); os.fsync(fd)", b"CP"),
        (f"{WRITE}; os.fsync(fd); {C_WRITE}", b"aP"),
        (f"{C_WRITE}; time.sleep(50)", b"Cb"),
        (f'fd = os.open("data/file", os.O_RDWR | os.O_DSYNC); {C_WRITE}', b"Cb"),
        ("ctypes.memset(libc.mmap(None, 2, 3, 1, fd, None), 67, 1); os.fsync(fd)", b"Cb"),
        (
            'create("data/new", b"cd"); libc.rename(b"data/new", b"data/file"); os.fsync(directory)',
            b"cd",
        ),
        (f'os.write(create("tmp/new", b"cd"), b"ef"); {MOVE}', b"cd"),
        (f'fd = create("tmp/new", b"cd", id); {MOVE}; {WRITE}; os.fsync(fd)', b"cP"),
        ('create("tmp/new", b"cd"); os.rename("tmp/new", "data/file")', b"ab"),
        (f'os.rename("data/file", "tmp/new"); {MOVE}', b"ab"),
        (f"{PAGES}memory.flush(0, 1)", b"ab1"),
        (f"{PAGES}memory.flush(4096, 8192)", b"ab2"),
        *(FLUSHES_WITH_FLAGS if sys.version_info >= (3, 15) else ()),
        (
            f"{WRITE}; mmap.mmap(fd, 0, mmap.MAP_PRIVATE).flush(); mmap.mmap(fd, 0).flush(0, 0)",
            b"ab",
        ),
    ],
)
def test_sync_covers_exactly_its_data_however_that_was_written(source, expected):
    files = after("power", f"{PRELUDE}{source}\nprint('ready'); time.sleep(100)")
    assert {name: data.replace(b"\0", b"") for name, data in files.items()} == {
        "file": expected
    }


def test_setup_and_injected_damage_are_durable():
    async def test(testbed):
        node = testbed.node("n1")
        await start(node, "for it in 'ab': open(f'data/{it}', 'w').write('setup')")
        await asyncio.sleep(1)
        await testbed.settle()
        await node.put(f"{node.data_dir}/b", b"set")
        await node.power()
        files = tree(node.files.path)
        await node.restart()
        assert (await node.observe()).lost is None
        return files

    assert simulate(test, power=True) == {"a": b"setup", "b": b"set"}


def test_failed_fsync_is_never_repeated_and_healing_ends_a_slow_one():
    source = """
    import os, time
    fd = os.open("data/log", os.O_CREAT | os.O_WRONLY)
    os.write(fd, b"old"); os.fsync(fd); print("synced")
    time.sleep(1)
    os.pwrite(fd, b"new", 0)
    try: os.fsync(fd)
    except OSError as error: print(error)
    os.fsync(fd); print("ready")
    time.sleep(100)
    """

    async def test(testbed):
        node = testbed.node("n1")
        await testbed.slow_disk("n1", 1e9)
        await start(node, source)
        await asyncio.sleep(10)
        assert await output(node) == []
        await testbed.slow_disk("n1", 0)
        await testbed.fail_disk("n1", "EIO")
        await asyncio.sleep(2)
        assert await output(node) == ["synced", "[Errno 5] Input/output error", "ready"]
        await node.power()
        return tree(node.files.path)

    assert simulate(test, power=True) == {"log": b"old"}
