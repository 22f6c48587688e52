# ruff: noqa: TID251
"""File scenarios. They use the current directory, which must be empty."""

import dbm.dumb
import fcntl
import io
import mmap
import os
import shutil
import tempfile
import time
from pathlib import Path

from observe import Descriptor, attempt, keep, main, pipe, scenario


def content(name):
    return attempt(Path(name).read_bytes)


def created(name, data=b"0123456789"):
    Path(name).write_bytes(data)
    return name


def opened(name, flags):
    return keep(Descriptor(os.open(name, flags))).fileno()


@scenario
def open_modes():
    for mode in ("rb", "r+b", "wb", "w+b", "ab", "a+b"):
        with open(created("modes"), mode) as file:
            yield type(file).__name__, file.mode, file.name, file.tell(), content("modes")
            yield attempt(file.read, 2), file.seek(1), attempt(file.write, b"x"), file.flush()
        yield content("modes"), file.closed, attempt(file.write, b"x"), attempt(file.fileno)


@scenario
def open_errors():
    os.mkdir("directory")
    yield attempt(open, "missing"), attempt(open, "missing/file", "w")
    yield attempt(open, created("exists"), "x"), attempt(open, "exists/file", "w")
    yield attempt(open, "directory"), attempt(open, "directory", "w"), attempt(open, "")
    yield attempt(open, "exists", "rw"), attempt(open, "exists", "w", 0), content("exists")
    yield (
        attempt(open, "exists", "rb", encoding="ascii"),
        attempt(open, None),
        attempt(open, 999),
    )
    try:
        Path("missing/file").write_text("x")
    except OSError as error:
        yield str(error)


@scenario
def file_objects():
    with open(Path("text"), "w", encoding="utf-16", newline="\r\n") as file:
        yield file, file.write("é\n"), isinstance(file.buffer.raw, io.FileIO)
    yield content("text"), open is io.open
    with open(b"raw", "wb", buffering=0) as file:
        yield (
            file.name,
            file.mode,
            file.write(memoryview(bytes(8)).cast("i")),
            file.truncate(2),
            file.tell(),
        )
        yield file.writelines([b"a", b"b"]), content("raw"), attempt(file.write, "text")
    with io.FileIO("raw", "r+") as file:
        yield file.write(b"z"), file.truncate(), content("raw")
    with open("custom", "w", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        yield oct(os.fstat(file.fileno()).st_mode)
    descriptor = opened("raw", os.O_WRONLY)
    with open(descriptor, "wb", closefd=False) as file:
        file.write(b"ab")
    yield os.write(descriptor, b"c"), content("raw")


@scenario
def buffering():
    with open("buffered", "w") as file, open("lines", "w", buffering=1) as lines:
        for target in (file, lines):
            target.write("one\n")
            target.write("two")
        yield content("buffered"), content("lines")
    open("dropped", "w").write("flushed")  # noqa: SIM115
    yield content("buffered"), content("dropped")


@scenario
def descriptor_calls():
    file = opened("low", os.O_RDWR | os.O_CREAT | os.O_EXCL)
    yield os.write(file, b"abc"), os.pwrite(file, b"z", 5), os.lseek(file, 0, os.SEEK_CUR)
    yield (
        os.writev(file, [b"d", b"e"]),
        os.pwritev(file, [b"f", b"g"], 7),
        os.pread(file, 99, 0),
    )
    yield os.ftruncate(file, 2), os.write(file, b"h"), os.write(file, b""), content("low")
    yield os.truncate("low", 8), os.truncate(file, 7), os.posix_fallocate(file, 0, 9)
    yield os.fsync(file), os.fdatasync(file), content("low"), attempt(os.ftruncate, file, -1)
    copy = keep(Descriptor(os.dup(file)))
    yield copy.send(b"i"), os.lseek(file, 0, os.SEEK_CUR), content("low")
    reading = opened("low", os.O_RDONLY)
    yield attempt(os.write, reading, b"x"), attempt(os.ftruncate, reading, 0), os.fsync(reading)
    yield attempt(os.fsync, 999), attempt(os.write, file, "text"), content("low")


@scenario
def open_flags():
    appending = opened(created("flags"), os.O_WRONLY | os.O_APPEND | os.O_SYNC)
    yield os.write(appending, b"a"), os.pwrite(appending, b"b", 0), content("flags")
    yield attempt(os.read, appending, 1), attempt(os.open, "flags", os.O_CREAT | os.O_EXCL)
    yield attempt(os.open, "flags", os.O_DIRECTORY)
    opened("flags", os.O_WRONLY | os.O_TRUNC)
    yield content("flags"), os.write(appending, b"c"), content("flags")


@scenario
def renames():
    os.makedirs("tree/inner")
    with open("old", "wb", 0) as file, open(created("new"), "r+b", 0) as replaced:
        os.replace("old", "new")
        yield file.write(b"moved"), replaced.write(b"gone"), os.fsync(replaced), os.fsync(file)
    yield (
        content("old"),
        content("new"),
        os.rename("new", "new"),
        attempt(os.rename, "old", "x"),
    )
    yield attempt(os.rename, "new", "tree"), attempt(os.rename, "tree", "new")
    yield attempt(os.rename, "tree", "tree/inner/x"), os.rename("new", "tree/inner/file")
    with open("tree/inner/file", "ab") as file:
        os.rename("tree", "moved")
        yield file.write(b"!"), file.flush(), os.fsync(file), content("moved/inner/file")


@scenario
def removals():
    os.makedirs("full/inner")
    yield attempt(os.rmdir, "full"), attempt(os.remove, "full"), attempt(os.mkdir, "full")
    yield attempt(os.remove, "missing"), attempt(os.rmdir, created("removed"))
    with open("removed", "r+b", 0) as file:
        os.unlink("removed")
        created("removed", b"other")
        yield file.write(b"x"), os.fsync(file), file.read(), content("removed")
    yield os.removedirs("full/inner"), os.path.exists("full")


@scenario
def directory_descriptors():
    os.mkdir("base")
    base = opened("base", os.O_RDONLY | os.O_DIRECTORY)
    file = keep(Descriptor(os.open("a", os.O_WRONLY | os.O_CREAT, dir_fd=base)))
    yield file.send(b"x"), os.rename("a", "b", src_dir_fd=base, dst_dir_fd=base), os.fsync(base)
    yield os.mkdir("c", dir_fd=base), sorted(os.listdir(base)), content("base/b")
    yield os.unlink("b", dir_fd=base), os.rmdir("c", dir_fd=base), os.listdir("base")
    yield os.open in os.supports_dir_fd, os.stat in os.supports_fd, os.sync.__name__
    yield shutil.rmtree.avoids_symlink_attacks


@scenario
def links():
    os.link(created("target"), "hard")
    os.symlink("target", "soft")
    with open("soft", "ab") as file:
        yield file.write(b"x"), file.flush(), os.fsync(file)
    yield content("hard"), os.stat("hard").st_nlink, os.readlink("soft")
    yield (
        os.path.samefile("soft", "hard"),
        os.remove("target"),
        content("soft"),
        content("hard"),
    )


@scenario
def paths():
    path = Path("a/b/file.txt")
    path.parent.mkdir(parents=True)
    yield path.touch(), path.write_text("text"), path.stat().st_size, path.read_text()
    path = path.rename(path.with_suffix(".log"))
    yield sorted(map(str, Path("a").rglob("*"))), [entry.name for entry in os.scandir("a/b")]
    yield list(os.walk("a")), path.unlink(), path.unlink(missing_ok=True)


@scenario
def modification_times():
    status = os.stat(created("stamped"))
    yield (
        abs(status.st_mtime - time.time()) < 60,
        abs(status.st_mtime_ns - time.time_ns()) < 60e9,
    )
    os.utime("stamped", (5, 7))
    yield os.path.getmtime("stamped"), Path("stamped").stat()[8]
    with open("stamped", "ab", 0) as file:
        file.write(b"x")
        yield abs(os.fstat(file.fileno()).st_mtime - time.time()) < 60
    os.mkdir("dated")
    Path("stamped").touch()
    yield [abs(os.path.getmtime(name) - time.time()) < 60 for name in ("stamped", "dated", ".")]


@scenario
def temporary_files():
    for directory in (".", None):
        with tempfile.NamedTemporaryFile(dir=directory) as file:
            yield file.write(b"x"), file.flush(), os.fsync(file), content(file.name)
        yield os.path.exists(file.name)
        with tempfile.TemporaryFile(dir=directory) as file:
            yield file.write(b"x"), file.seek(0), os.fsync(file), file.read()
        with tempfile.TemporaryDirectory(dir=directory) as name:
            created(f"{name}/file")
        yield os.path.exists(name)
    descriptor, name = tempfile.mkstemp(dir=".")
    with os.fdopen(descriptor, "w") as file:
        file.write("atomic")
    yield os.replace(name, "final"), content("final")


@scenario
def copies():
    os.mkdir("source")
    yield shutil.copy2(created("original"), "source"), shutil.copytree("source", "copy")
    yield shutil.move("copy/original", "copy/moved"), content("copy/moved")
    yield shutil.rmtree("copy"), os.path.exists("copy")
    source, target = opened("original", os.O_RDONLY), opened("range", os.O_WRONLY | os.O_CREAT)
    yield os.sendfile(target, source, 2, 3), content("range")


@scenario
def memory_maps():
    with open(created("mapped"), "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:2] = b"ab"
        yield content("mapped"), os.pwrite(file.fileno(), b"z", 9), memory[:], memory.flush()
        memory.resize(12)
        yield os.fsync(file), content("mapped")
    with mmap.mmap(-1, 4) as memory:
        yield memory.write(b"ab"), memory[:], isinstance(memory, mmap.mmap)


@scenario
def flush_ranges():
    file = opened(created("ranges", bytes(5000)), os.O_RDWR)
    for access in (mmap.ACCESS_WRITE, mmap.ACCESS_READ, mmap.ACCESS_COPY):
        with mmap.mmap(file, 0, access=access) as memory:
            spans = (0,), (4096,), (4096, 904), (4096, 905), (1, 1), (0, 0), (-1, 1), (0.0, 1)
            yield [attempt(memory.flush, *span) for span in (*spans, (0, -1), (8192,))]
            yield [attempt(memory.flush, flags=flags) for flags in range(9)]  # since 3.15
        yield attempt(memory.flush)


@scenario
def default_buffer_size():
    with open("buffered", "wb") as file:
        yield file.write(bytes(100_000)), len(content("buffered"))


@scenario
def calls_since_python_3_14():
    reader, writer = pipe()
    for fd in (reader.fileno(), opened(created("original"), os.O_RDONLY)):
        buffer = bytearray(4)
        yield writer.send(b"ab"), attempt(lambda: os.readinto(fd, buffer)), buffer  # noqa: B023
    yield (
        attempt(lambda: Path("original").copy("duplicate").move("relocated").name),
        content("relocated"),
    )


@scenario
def moves_from_the_temporary_directory():
    with tempfile.TemporaryDirectory() as other:
        os.mkdir(f"{other}/tree")
        yield os.stat(other).st_dev == os.stat(".").st_dev
        yield (
            os.link(created(f"{other}/tree/file"), "linked"),
            os.rename(f"{other}/tree", "entered"),
        )
        yield content("linked"), content("entered/file"), os.rename("entered", f"{other}/left")
        yield content(f"{other}/left/file"), attempt(os.rename, f"{other}/missing", "linked")


@scenario
def resolved_paths():
    directory = os.environ["SCENARIO_DIRECTORY"]
    link = f"/proc/self/fd/{opened(directory, os.O_RDONLY)}"
    forms = Path(directory).resolve(), os.getcwdb(), os.readlink(link), os.path.realpath(link)
    yield [os.fsdecode(it) == directory for it in forms]


@scenario
def file_locks():
    with open("lock", "w") as first, open("lock", "w") as second:
        yield fcntl.flock(first, fcntl.LOCK_EX), fcntl.lockf(first, fcntl.LOCK_EX)
        yield attempt(fcntl.flock, second, fcntl.LOCK_EX | fcntl.LOCK_NB)


@scenario
def small_database():
    with dbm.dumb.open("database") as database:
        database["key"] = "value"
    with dbm.dumb.open("database") as database:
        yield dict(database)


@scenario
def devices():
    with open(os.devnull, "w") as file:
        yield file.write("x"), file.flush()
    with open("/dev/urandom", "rb") as file:
        yield len(file.read(4)), file.read(8) != file.read(8)


@scenario
def close_range():
    reader, writer = os.pipe()
    os.dup2(fd=writer, fd2=800)
    os.close(writer)
    os.closerange(800, 1024)
    yield os.read(reader, 1), attempt(os.fsync, fd=800), attempt(os.close, 901)
    os.close(reader)


main()
