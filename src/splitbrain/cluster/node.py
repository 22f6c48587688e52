"""The process of one node: ``python -m splitbrain.cluster.node CONFIG.json``.

The process runs a store, a placement driver (PD) member, or both. The configuration file has the
following fields. Those in brackets are optional.

    {
      "addresses":  {"n1": "127.0.0.1:4001", "n2": ...},   advertised host:port of every node
      "data_dir":   "/run/n1/data",
      ["store"]:    {"node": "n1", "nodes": ["n1", "n2", "n3"], ...},   StoreConfig, for a store
      ["pd"]:       {"node": "n1", "nodes": ["n1", "n2", "n3"], ...},   PdConfig, for a PD member
      ["stores"]:   ["n1", "n2", "n3"],         all stores in order, if the node has no store
      ["dial"]:     {"n2": "127.0.0.1:5012"},   alternative addresses of peers, such as proxies
      ["listen"]:   "127.0.0.1:4001",           default: the node's advertised address
      ["control"]:  "/run/n1/control.sock",     default: SPLITBRAIN_CONTROL, or no control socket
      ["events"]:   "/run/n1/events.jsonl",     default: SPLITBRAIN_EVENTS, or no event log
      ["power"]:    false,                      buffer unsynced bytes in the process; also enabled
                                                by SPLITBRAIN_POWER=1
      ["seed"]:     0,
      ["cluster_id"]: 1
    }

The control socket responds to ``ping`` once the port is open and the store has started recovery.

The exit codes are listed below. Code 70 prints a traceback, and the other failures print one line
to stderr.

    0   SIGTERM or SIGINT                    2   the configuration is malformed
    70  a callback raised an exception       74  disk error during startup
    96  the log is corrupt                   97  permission denied
    98  the port is in use                   99  another process has locked the data directory
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import signal
import sys
from collections.abc import Mapping
from pathlib import Path

import msgspec

from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.factory import build_node
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.cluster.rate_limited_log import RateLimitedLog
from splitbrain.cluster.rpc.pd_service import StaticPd
from splitbrain.cluster.rpc.protobuf_fields import Names
from splitbrain.cluster.rpc.server import Server
from splitbrain.cluster.rpc.tikv_methods import METHODS
from splitbrain.cluster.rpc.transport import PeerTransport
from splitbrain.cluster.storage.records import CorruptLog
from splitbrain.env import Shell
from splitbrain.env.control import ControlServer, Verbs
from splitbrain.env.nesting import decode_record
from splitbrain.env.real import RealEnv, crash, reuse_large_blocks
from splitbrain.errors import RequestError, SplitbrainError

EXIT_MALFORMED = 2
EXIT_DISK = 74
EXIT_CORRUPT = 96
EXIT_PERMISSION = 97
EXIT_PORT = 98
EXIT_DIRECTORY = 99


class NodeConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The configuration of a node process; see the module's docstring."""

    addresses: Mapping[str, str]
    data_dir: str
    store: StoreConfig | None = None
    pd: PdConfig | None = None
    stores: tuple[str, ...] = ()
    dial: Mapping[str, str] = {}
    listen: str = ""
    control: str = ""
    events: str = ""
    power: bool = False
    seed: int = 0
    cluster_id: int = 1

    @classmethod
    def from_json(cls, data: bytes, environment: Mapping[str, str]) -> NodeConfig:
        """Parse a configuration file, taking defaults for some fields from the environment.

        Raises:
            RequestError: the configuration is malformed. The message names the field.
        """
        try:
            config = decode_record(data, cls)
        except (msgspec.MsgspecError, SplitbrainError) as error:
            raise RequestError(f"malformed configuration: {error}") from error
        role_config = config.store or config.pd
        if role_config is None:
            raise RequestError("malformed configuration: it must contain 'store', 'pd' or both")
        stores = config.stores if config.store is None else config.store.nodes
        missing = [
            node
            for node in dict.fromkeys((*stores, *role_config.nodes))
            if node not in config.addresses
        ]
        if missing:
            raise RequestError(
                f"malformed configuration: 'addresses' has no entry for {', '.join(missing)}"
            )
        return msgspec.structs.replace(
            config,
            stores=stores,
            listen=config.listen or config.addresses[role_config.node],
            control=config.control or environment.get("SPLITBRAIN_CONTROL", ""),
            events=config.events or environment.get("SPLITBRAIN_EVENTS", ""),
            power=config.power or environment.get("SPLITBRAIN_POWER") == "1",
        )

    def peer_addresses(self) -> dict[str, str]:
        return {
            node: self.dial.get(node, address)
            for node, address in self.addresses.items()
            if node != self.node
        }

    @property
    def node(self) -> str:
        role_config = self.store or self.pd
        assert role_config is not None, "from_json checks that a role is configured"
        return role_config.node


class Node:
    """The parts of a node's process: environment, shell, server and control socket."""

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        store = config.store
        self._env = RealEnv(
            node=config.node,
            peers=tuple(config.addresses),
            data_dir=config.data_dir,
            seed=config.seed,
            power=config.power,
            events=config.events,
        )
        if store is not None:
            self._env.real_disk.extra_ms = store.slow_disks.get(config.node, 0.0)
        self._transport = PeerTransport(config.node, config.peer_addresses(), self._env.receive)
        self._env.transport = self._transport
        self._shell: Shell = build_node(store, config.pd, self._env)
        names = Names(config.stores, config.addresses)
        is_raw = store is not None and not store.pd
        pd = StaticPd(config.node, names, self._leader) if is_raw else None
        self._server = Server(
            config.listen,
            names,
            self._transport,
            pd,
            config.cluster_id,
            serves=() if store is None else tuple(METHODS),
            warn=RateLimitedLog(self._env).warn,
        )
        self._control: ControlServer | None = None
        if config.control:
            verbs = Verbs(self._env, self._transport)
            self._control = ControlServer(config.control, verbs.handle, crash)

    async def start(self) -> None:
        """Open the port, recover, connect to the peers, and then open the control socket.

        The port is opened first so that a port conflict is detected before anything is written.
        """
        await self._server.start()
        self._shell.start()
        self._env.attach(self._shell)
        self._transport.start()
        if self._control is not None:
            await self._control.start()

    async def stop(self) -> None:
        """Finish pending disk operations and stop. Connections close when the process exits."""
        if self._control is not None:
            await self._control.close()
        self._env.close()

    def _leader(self) -> str:
        return str(self._shell.status().get("leader", ""))


def _lock_directory(directory: str) -> None:
    """Lock the data directory until this process exits for any reason.

    Two processes appending to the same log would destroy each other's acknowledged data.

    Raises:
        BlockingIOError: another process holds the lock.
        OSError: the directory cannot be created.
    """
    Path(directory).mkdir(parents=True, exist_ok=True)
    # The descriptor is never closed, because closing it would release the lock.
    directory_fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(directory_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        message = "another process has locked the data directory"
        raise BlockingIOError(error.errno, message, directory) from error


async def _run(config: NodeConfig) -> None:
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    _lock_directory(config.data_dir)
    for signum in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(signum, stopping.set)
    node = Node(config)
    await node.start()
    await stopping.wait()
    await node.stop()


def main(arguments: list[str]) -> int:
    """Run one node until it stops, and return the exit code."""
    if len(arguments) != 1:
        return _fail(EXIT_MALFORMED, "usage: python -m splitbrain.cluster.node CONFIG.json")
    config_path = arguments[0]
    try:
        config = NodeConfig.from_json(Path(config_path).read_bytes(), os.environ)
        reuse_large_blocks()
        asyncio.new_event_loop().run_until_complete(_run(config))
    except CorruptLog as error:
        return _fail(EXIT_CORRUPT, str(error))
    except SplitbrainError as error:
        return _fail(EXIT_MALFORMED, f"{config_path}: {error}")
    except OSError as error:
        where = f": {error.filename}" if error.filename else ""
        return _fail(_exit_code(error), f"{config_path}: {error.strerror or error}{where}")
    return 0


def _exit_code(error: OSError) -> int:
    if error.errno == errno.EADDRINUSE:
        return EXIT_PORT
    if isinstance(error, BlockingIOError):
        return EXIT_DIRECTORY
    if isinstance(error, PermissionError) or error.errno == errno.EROFS:
        return EXIT_PERMISSION
    return EXIT_MALFORMED if isinstance(error, FileNotFoundError) else EXIT_DISK


def _fail(code: int, line: str) -> int:
    print(f"node: {line}", file=sys.stderr, flush=True)  # noqa: T201
    return code


if __name__ == "__main__":
    # Skip the cleanup of gRPC's threads and tasks, which takes time and writes to the log.
    code = main(sys.argv[1:])
    sys.stderr.flush()
    os._exit(code)
