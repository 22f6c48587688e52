"""The node image: its contents, staleness, base image and build errors."""

from __future__ import annotations

import contextlib
import io
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.errors import HostError
from splitbrain.substrates.docker import image
from splitbrain.substrates.docker.image import base as bases
from splitbrain.substrates.wheels import (
    Python,
    Source,
    cache_directory,
    download_wheels,
    locked_cache,
    read_source,
    wheel,
)

THIS_PYTHON = Python(sys.version_info.minor, "x86_64", 36)
UNREACHABLE_IMAGE = "localhost:1/nothing:1"
"""An image in a registry that refuses connections."""

needs_engine = pytest.mark.docker
may_build_base = pytest.mark.timeout(1200)
"""On a fresh machine, the first build also creates the base image, which takes a minute or two."""


@pytest.fixture(scope="module")
def client() -> Iterator[Any]:
    try:
        engine = image.connect()
    except HostError as error:
        pytest.skip(str(error))
    with contextlib.closing(engine):
        yield engine


@pytest.fixture
def tag(client: Any) -> Iterator[str]:
    """A tag for this test. Its image is removed afterward, unless the image has other tags."""
    name = f"splitbrain-test-{os.getpid()}:image"
    yield name
    with contextlib.suppress(Exception):
        client.images.remove(name)


@pytest.fixture
def built(client: Any) -> image.ImageInfo:
    """The image that all tests share, which is built if it is missing."""
    try:
        return image.ensure_image(client)
    except HostError as error:
        if "debootstrap" in str(error) and "or use --base" in str(error):
            pytest.skip(str(error))
        raise


def run_in_image(client: Any, reference: str, script: str) -> str:
    """Run a shell script in a container of the image, and return its output."""
    labels = {"splitbrain.image": "test"}
    output = client.containers.run(
        reference, ["sh", "-ec", script], remove=True, stderr=True, labels=labels
    )
    return str(output.decode())


IMPORT_ALL = """
import importlib, pkgutil, sys, splitbrain
names = [one.name for one in pkgutil.walk_packages(splitbrain.__path__, "splitbrain.")]
for name in names:
    if not name.endswith("__main__"):
        importlib.import_module(name)
print(splitbrain.__file__)
print(*names)
print(*sorted({name.partition(".")[0] for name in sys.modules}))
"""


def test_the_wheel_is_self_contained_and_imports_only_declared_dependencies(
    tmp_path: Path,
) -> None:
    name, content = wheel(read_source())
    (tmp_path / name).write_bytes(content)
    site = tmp_path / "site"
    arguments = ["-m", "pip", "install", "-q", "--no-deps", "--no-index", "--target", str(site)]
    subprocess.run([sys.executable, *arguments, str(tmp_path / name)], check=True)
    result = subprocess.run(
        [sys.executable, "-c", f"import sys; sys.path.insert(0, {str(site)!r})\n{IMPORT_ALL}"],
        capture_output=True,
        text=True,
        check=False,
        cwd=tmp_path,
    )
    assert result.returncode == 0, result.stderr
    file, modules, loaded = result.stdout.splitlines()
    assert file.startswith(str(site))
    assert "splitbrain.cluster.node" in modules.split()
    assert not {"numpy", "networkx", "click", "rich", "docker"} & set(loaded.split())
    assert {"grpc", "google", "msgspec", "sortedcontainers"} <= set(loaded.split())


NAMES = st.text("ab/", min_size=1, max_size=4)
SOURCES = st.builds(
    Source,
    version=st.sampled_from(["1", "12"]),
    requires=st.lists(NAMES, max_size=2).map(tuple),
    files=st.dictionaries(NAMES, st.binary(max_size=3), max_size=3),
)


@given(SOURCES, SOURCES)
def test_only_equal_sources_share_a_digest(source: Source, other: Source) -> None:
    assert (source.digest == other.digest) == (source == other)
    assert wheel(source) == wheel(source)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ([], ""),
        (["deb http://archive.example/ubuntu jammy main"], ""),
        (["# deb http://no.example/debian x main"], ""),
        (["deb [signed-by=/k] https://a.example/debian/ bookworm main"], "https://a.example/debian"),
        (["deb http://s.example/debian-security x main\ndeb http://b.example/debian x main"],
         "http://b.example/debian"),
        (["Types: deb\nURIs: http://c.example/debian\nSuites: bookworm"], "http://c.example/debian"),
        (["URIs: http://d.example/ubuntu", "deb http://e.example/debian x main"],
         "http://e.example/debian"),
    ],
)  # fmt: skip
def test_the_first_debian_mirror_in_the_apt_sources_is_used(
    files: list[str], expected: str
) -> None:
    assert bases.mirror(files) == expected


def test_wheels_are_downloaded_once_and_replace_outdated_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shelf = tmp_path / "shelf"
    shelf.mkdir()
    for version in ("1.0", "2.0"):
        source = Source(version=version, requires=(), files={})
        (shelf / wheel(source)[0]).write_bytes(wheel(source)[1])
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(shelf))
    monkeypatch.setattr("splitbrain.substrates.wheels.pins", lambda _: ())
    cache = tmp_path / "cache"
    first = download_wheels(THIS_PYTHON, ("splitbrain<2",), cache)
    assert [path.name for path in first.iterdir()] == ["splitbrain-1.0-py3-none-any.whl"]
    with pytest.raises(HostError, match=r"for Python 3\.\d+, x86_64: .*splitbrain>=3"):
        download_wheels(THIS_PYTHON, ("splitbrain>=3",), cache)
    assert list(cache.iterdir()) == [first]
    shutil.rmtree(shelf)
    assert download_wheels(THIS_PYTHON, ("splitbrain<2",), cache) == first
    shelf.mkdir()
    (shelf / wheel(source)[0]).write_bytes(wheel(source)[1])
    second = download_wheels(THIS_PYTHON, ("splitbrain",), cache)
    assert list(cache.iterdir()) == [second]


def test_an_unreachable_engine_produces_one_line_with_a_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"unix://{tmp_path}/none.sock"
    monkeypatch.setenv("DOCKER_HOST", url)
    with pytest.raises(HostError) as caught:
        image.connect()
    assert str(caught.value) == (
        f"cannot connect to the Docker engine at {url}. Start it (systemctl start docker), "
        "or set DOCKER_HOST to the address of a running engine"
    )
    monkeypatch.setitem(sys.modules, "docker", None)
    with pytest.raises(HostError, match=r"To install it, run: .* 'docker[<>]\S+'$"):
        image.connect()


@needs_engine
@may_build_base
def test_a_node_and_its_tools_run_in_the_image(client: Any, built: image.ImageInfo) -> None:
    assert built.current
    assert built.source == image.source_hash()
    script = (
        f"python3 -c '{IMPORT_ALL}'; iptables --version; ip -V; ps --version; sed --version"
    )
    lines = run_in_image(client, built.tag, script).splitlines()
    assert lines[0].startswith("/opt/splitbrain/")
    assert "splitbrain.cluster.node" in lines[1].split()
    assert lines[3].startswith("iptables v")
    assert lines[4].startswith("ip utility")


@needs_engine
@may_build_base
def test_an_up_to_date_image_is_not_rebuilt(
    client: Any, built: image.ImageInfo, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert image.build_image(client, on_step=pytest.fail) == built
    assert image.build_image(client, base=built.base, on_step=pytest.fail) == built
    monkeypatch.setattr(image, "source_hash", lambda: "another")
    stale = image.find(client)
    assert stale is not None
    assert not stale.current
    assert image.find(client, tag="splitbrain-none:1") is None


@needs_engine
@may_build_base
@pytest.mark.deep
def test_a_source_change_builds_a_new_image_and_removes_the_old_one(
    client: Any, built: image.ImageInfo, tag: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    import docker

    real_source = read_source()
    mark = {"splitbrain/env/mark.py": b'"""Changed."""\n'}
    changed = msgspec.structs.replace(real_source, files={**real_source.files, **mark})
    monkeypatch.setattr(image, "read_source", lambda *_: changed)
    steps: list[image.BuildStep] = []
    first = image.build_image(client, base=built.base, tag=tag, on_step=steps.append)
    assert "splitbrain.env.mark" in run_in_image(client, tag, f"python3 -c '{IMPORT_ALL}'")
    assert first.source == image.source_hash() != built.source
    assert {step.name for step in steps if step.seconds is not None} == {
        "base",
        "wheels",
        "build",
    }
    monkeypatch.setattr(image, "read_source", lambda *_: real_source)
    second = image.build_image(client, base=built.base, tag=tag)
    assert second.source == built.source
    with pytest.raises(docker.errors.ImageNotFound):
        client.images.get(first.id)


@needs_engine
def test_an_unavailable_or_unusable_base_image_produces_a_clear_error(
    client: Any, tag: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(
        HostError, match=f"^cannot pull the base image {UNREACHABLE_IMAGE}: .*refused"
    ):
        image.build_image(client, base=UNREACHABLE_IMAGE, tag=tag)
    empty = io.BytesIO()
    with tarfile.open(fileobj=empty, mode="w") as archive:
        archive.addfile(tarfile.TarInfo("nothing"))
    name, version = tag.split(":")
    client.api.import_image_from_data(empty.getvalue(), repository=name, tag=version)
    with pytest.raises(HostError, match=f"^cannot run python3 in the base image {tag}"):
        image.build_image(client, base=tag, tag="splitbrain-none:1")
    assert not client.containers.list(all=True, filters={"ancestor": tag}, ignore_removed=True)
    monkeypatch.setattr(bases, "REGISTRY_IMAGE", UNREACHABLE_IMAGE)
    monkeypatch.setattr(bases, "LOCAL_IMAGE", "splitbrain-none:1")
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(
        HostError, match=r"^debootstrap .* is not installed\. Run 'apt-get install .*--base"
    ):
        bases.choose(client, None, tmp_path, bases.Progress(None))


@needs_engine
@may_build_base
@pytest.mark.skipif(
    shutil.which("debootstrap") is None or os.geteuid() != 0,
    reason="building a base image requires root and debootstrap (apt-get install debootstrap)",
)
@pytest.mark.deep
def test_a_locally_built_base_image_is_restored_from_the_cache(
    client: Any, tag: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bases, "REGISTRY_IMAGE", UNREACHABLE_IMAGE)
    monkeypatch.setattr(bases, "LOCAL_IMAGE", tag)
    with locked_cache(cache_directory()) as cache:
        # The base is built once per machine, by this test or by the first build, and then shared.
        assert bases.choose(client, None, cache, bases.Progress(None)) == tag
    assert not list(cache.glob("*.root"))
    tools = "iptables --version; ip -V; ps --version; python3 -c 'import ensurepip, venv, ssl'"
    assert run_in_image(client, tag, tools).startswith("iptables v")
    client.images.remove(tag)
    monkeypatch.setattr(bases, "make_tarball", pytest.fail)
    assert bases.choose(client, None, cache, bases.Progress(None)) == tag
    monkeypatch.setattr(bases, "import_base", pytest.fail)
    assert bases.choose(client, None, cache, bases.Progress(None)) == tag


def test_the_checkout_and_the_package_share_one_dockerfile() -> None:
    root = Path(__file__).parents[3]
    packaged = Path(image.__file__).with_name("Dockerfile")
    assert packaged.resolve() == (root / "docker" / "Dockerfile").resolve()
