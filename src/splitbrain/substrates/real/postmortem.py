"""Saves the commands, the configuration and the data of a failed run's nodes.

``contracts.postmortem`` describes the files.
"""

from __future__ import annotations

import contextlib
import gzip
import os
import shutil
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO, Final, cast

import msgspec

from splitbrain.contracts.postmortem import (
    NODE_RECORDS,
    Command,
    NodeRecord,
    data_archive,
    node_directory,
)
from splitbrain.contracts.testbed import Program
from splitbrain.masking import mask, secret_values
from splitbrain.substrates.real.disk import synced_directory
from splitbrain.substrates.real.node import write_files
from splitbrain.substrates.tools.data_archive import REST, pack_directory, pack_stream

_CONFIG_BYTES_MAX: Final = 1_000_000


class NodeFiles:
    """The files of a testbed's nodes.

    Args:
        directory: the directory that contains ``data``.
        limit_bytes: the largest size of each node's compressed data.

    Attributes:
        fetched: what was omitted from the data of each node that is already in its ``archive``.
    """

    def __init__(self, directory: str, limit_bytes: int) -> None:
        self._directory = directory
        self.limit_bytes = limit_bytes
        self.fetched: dict[str, Mapping[str, str]] = {}

    def archive(self, node: str) -> str:
        """Return the path at which data that had to be packed early waits for the verdict."""
        return f"{self._directory}/data/{node}.tar.gz"

    def save(self, run: Path, programs: Mapping[str, Sequence[Program]]) -> None:
        """Save the files of the nodes that have run these programs.

        Raises:
            OSError, HostError: a file cannot be written.
        """
        if not programs:
            return
        with ThreadPoolExecutor(len(programs)) as pool:
            records = {
                node: pool.submit(self._save_node, run, node, programs[node])
                for node in programs
            }
        content = msgspec.json.encode({node: each.result() for node, each in records.items()})
        (run / NODE_RECORDS).write_bytes(msgspec.json.format(content) + b"\n")

    def _save_node(self, run: Path, node: str, programs: Sequence[Program]) -> NodeRecord:
        directory = node_directory(run, node)
        directory.mkdir(parents=True, exist_ok=True)
        files = {
            name: content for program in programs for name, content in program.files.items()
        }
        large = tuple(
            name for name, content in files.items() if len(content) > _CONFIG_BYTES_MAX
        )
        config = {name: mask(files[name]) for name in files if name not in large}
        write_files(node, str(directory / "config"), config)
        commands = (
            Command(
                argv=tuple(map(_encodable, mask(program.argv))),
                variables=tuple(program.environment),
                image=program.image,
            )
            for program in programs
        )
        omitted = self._save_data(node, data_archive(run, node)).items()
        return NodeRecord(
            commands=tuple(dict.fromkeys(commands)),
            omitted={_encodable(name): reason for name, reason in omitted},
            large_config=large,
        )

    def _save_data(self, node: str, path: Path) -> Mapping[str, str]:
        if not self.limit_bytes:
            return {REST: "the option failed-data-mb is 0"}
        secrets = secret_values()
        if node in self.fetched:
            with contextlib.suppress(FileNotFoundError):  # ``fetched`` has the reason
                if secrets:
                    with gzip.open(self.archive(node)) as source:
                        stream = cast("IO[bytes]", source)
                        omitted = pack_stream(stream, str(path), self.limit_bytes, secrets)
                    os.unlink(self.archive(node))
                    return {**self.fetched[node], **omitted}
                shutil.move(self.archive(node), path)
            return self.fetched[node]
        return pack_data(f"{self._directory}/data/{node}", str(path), self.limit_bytes)


def pack_data(data: str, archive: str, limit_bytes: int) -> Mapping[str, str]:
    """Pack a stopped node's directory ``data/NODE``, and return what was omitted."""
    if os.path.lexists(synced_directory(data)):  # a lossy disk has been unmounted
        data = synced_directory(data)
    return pack_directory(
        data, str(Path(data).parents[1]), archive, limit_bytes, secret_values()
    )


def _encodable(text: str) -> str:
    """Replace bytes that are not valid UTF-8, which JSON cannot hold."""
    return os.fsencode(text).decode(errors="replace")
