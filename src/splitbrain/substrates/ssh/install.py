"""Installs splitbrain and its dependencies on SSH hosts, which do not need internet access.

The wheels that are used for Docker images are packed into one archive per Python version and
platform. The archive is extracted into the user's cache on the host, in a directory named by its
digest, so it is uploaded only once. A small wrapper script starts Python with these packages, so
the host needs neither pip nor a virtual environment.

The archive also contains the lossy disk and its dependency mfusepy, a single file that is copied
from this machine.
"""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import importlib.util
import io
import shlex
import zipfile
from pathlib import Path

import msgspec

from splitbrain.errors import HostError
from splitbrain.substrates.package_tree import LOSSY_DISK, package_files, tar_archive
from splitbrain.substrates.ssh.access import NODE_PYTHON_MIN, Access, HostFacts
from splitbrain.substrates.wheels import (
    Python,
    Source,
    cache_directory,
    download_wheels,
    locked_cache,
    pins,
    read_source,
    wheel,
)

_UNPACK_TIMEOUT_S = 120.0


class Installer:
    """Builds one archive per Python version and platform, and uploads it to hosts that need it."""

    def __init__(self) -> None:
        self._source: Source | None = None
        self._archives: dict[Python, bytes] = {}
        self._pack_lock = asyncio.Lock()
        self.sent_bytes = 0

    async def python(self, facts: HostFacts) -> str:
        """Return the remote path of the wrapper script that runs Python with splitbrain."""
        if self._source is None:
            self._source = await asyncio.to_thread(_read_source)
        kind = _python_of(facts)
        requires = self._source.requires
        identity = repr((self._source.digest, kind, requires, pins(requires), facts.python))
        digest = hashlib.sha256(identity.encode()).hexdigest()[:16]
        return f"{facts.cache}/splitbrain/{digest}/python"

    async def install(self, access: Access) -> None:
        """Install splitbrain on the host, unless it is already installed.

        Raises:
            HostError: the host's Python is too old, its disk is full, or the wheels are
                unavailable.
        """
        python = await self.python(access.facts)
        home = python.rpartition("/")[0]
        folder, archive = shlex.quote(home.rpartition("/")[0]), f"{home}.tar.gz"
        probe = await access.shells.run(
            f"mkdir -p -m 700 {folder} && [ -x {shlex.quote(python)} ] && echo there"
        )
        if probe.out == b"there\n":
            return
        content = await self._pack(access)
        await access.connection.put(archive, content)
        self.sent_bytes += len(content)
        result = await access.shells.run(
            _unpack_script(access.facts.python, archive, home), timeout_s=_UNPACK_TIMEOUT_S
        )
        if result.code:
            reason = result.err.decode(errors="replace").strip().split("\n")[-1]
            raise HostError(f"host {access.destination}: cannot unpack splitbrain: {reason}")

    async def _pack(self, access: Access) -> bytes:
        python, (major, minor) = _python_of(access.facts), access.facts.version
        if access.facts.version < NODE_PYTHON_MIN:
            raise HostError(
                f"host {access.destination}: {access.facts.python} is Python "
                f"{major}.{minor}, but the nodes require 3.11 or newer. To use another "
                "Python, set python=FILE in the hosts file"
            )
        async with self._pack_lock:
            if python not in self._archives:
                assert self._source is not None
                self._archives[python] = await asyncio.to_thread(
                    _pack_archive, self._source, python
                )
            return self._archives[python]


def _read_source() -> Source:
    source = read_source()
    files = {**source.files, **package_files(LOSSY_DISK)}
    mfusepy = importlib.util.find_spec("mfusepy")
    if mfusepy is not None and mfusepy.origin is not None:
        files["mfusepy.py"] = Path(mfusepy.origin).read_bytes()
    return msgspec.structs.replace(source, files=files)


def _python_of(facts: HostFacts) -> Python:
    return Python(facts.version[1], facts.machine, facts.glibc)


def _pack_archive(source: Source, python: Python) -> bytes:
    with locked_cache(cache_directory()) as cache:
        directory = download_wheels(python, source.requires, cache / "wheels")
        wheels = [path.read_bytes() for path in sorted(directory.glob("*.whl"))]
    return pack([*wheels, wheel(source)[1]])


def pack(wheels: list[bytes]) -> bytes:
    """Build a compressed tar archive of the files that pip would install from the wheels.

    Files that belong outside ``site-packages``, such as scripts and headers, are omitted.
    """
    files = {}
    for content in wheels:
        with zipfile.ZipFile(io.BytesIO(content)) as wheel:
            for entry in wheel.infolist():
                name = _site_path(entry.filename)
                if name and not entry.is_dir():
                    files[f"site/{name}"] = wheel.read(entry)
    return gzip.compress(tar_archive(files), 6, mtime=0)


def _site_path(name: str) -> str:
    """Return a wheel member's path within ``site-packages``, or "" if it belongs elsewhere.

    >>> [_site_path(f"x-1.data/{name}") for name in ("purelib/x.py", "scripts/x")]
    ['x.py', '']
    """
    first, _, rest = name.partition("/")
    if not first.endswith(".data"):
        return name
    kind, _, rest = rest.partition("/")
    return rest if kind in ("purelib", "platlib") else ""


def _unpack_script(python: str, archive: str, home: str) -> str:
    """Return a script that extracts the archive atomically, because other runs may race with it."""
    python, archive, there = shlex.quote(python), shlex.quote(archive), shlex.quote(home)
    script = (
        "#!/bin/sh\n"
        f"PYTHONPATH={there}/site${{PYTHONPATH:+:$PYTHONPATH}}\n"
        f'export PYTHONPATH\nexec {python} "$@"\n'
    )
    unpack = "import sys, tarfile; tarfile.open(sys.argv[1]).extractall(sys.argv[2])"
    remove = f'{python} -I "$aside/site/splitbrain/env/removal.py" remove'
    return (
        f'set -e; aside={there}.$$; mkdir -p "$aside"\n'
        f'{python} -c {shlex.quote(unpack)} {archive} "$aside"\n'
        f'printf %s {shlex.quote(script)} >"$aside/python"; chmod 755 "$aside/python"\n'
        f"rm -f {archive}\n"
        f'mv -T "$aside" {there} 2>/dev/null || {remove} "$aside"\n'
        f"[ -x {there}/python ]"
    )
