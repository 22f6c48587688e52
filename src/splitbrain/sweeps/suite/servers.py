"""The servers of a test suite, as local processes or from a Compose project.

All kinds keep their data between attempts, because fixtures own it. The next attempt begins with
the original data only if ``needs_reset`` is set. ``redirections`` has the address of the proxy for
each port that the tests expect. The original data includes the changes of any ``migration``.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import unquote, urlsplit

from splitbrain.contracts.testbed import Journal
from splitbrain.errors import CannotError, RequestError
from splitbrain.masking import add_variables
from splitbrain.runner.catalog import builtin, load
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.real.testbed import HOST
from splitbrain.sweeps.applications.compose import ComposeApplication
from splitbrain.sweeps.applications.stack import StackApplication
from splitbrain.sweeps.suite.expected import (
    Server,
    environment_of,
    server_of,
    servers_of,
)
from splitbrain.sweeps.suite.migration import Migration
from splitbrain.systems.stack.definition import Service, Stack
from splitbrain.systems.stack.running import Starter
from splitbrain.systems.stack.templates import placeholders

if TYPE_CHECKING:
    import psycopg

    from splitbrain.systems.cluster import DeployedCluster
    from splitbrain.systems.rabbitmq.deployment import RabbitMQDeployment

_COMPOSE_SUFFIXES: Final = (".yaml", ".yml")


def _admit_to_redis(own_url: str, server: Server) -> None:
    """Splitbrain's own login is that of the user ``default``, and must keep working."""
    import redis

    rules = ["on", "allkeys", "allchannels", "allcommands"]
    rules.append(f">{server.password}" if server.password else "nopass")
    with redis.Redis.from_url(own_url) as client:
        client.execute_command("ACL", "SETUSER", server.user or "default", *rules)


def _admit_to_postgres(own_url: str, server: Server) -> None:
    import psycopg
    from psycopg.sql import SQL, Identifier

    user, database = Identifier(server.user), Identifier(server.database)
    with psycopg.connect(own_url, autocommit=True) as connection:
        statement = SQL("CREATE ROLE {} SUPERUSER LOGIN PASSWORD {}")
        connection.execute(statement.format(user, server.password))
        if server.database != connection.info.dbname:
            connection.execute(SQL("CREATE DATABASE {} OWNER {}").format(database, user))
        if not server.password:
            _trust(connection, user.as_string(connection))


def _trust(connection: psycopg.Connection[Any], quoted_user: str) -> None:
    """The server edits its own file, because the path is valid only in that process."""
    rule = f"host all {quoted_user} {HOST}/32 trust\n".encode()
    path = "current_setting('hba_file')"
    with connection.transaction(force_rollback=True):  # discards the large object
        prepend = f"SELECT lo_from_bytea(0, %s || pg_read_binary_file({path}))"
        [(rules,)] = connection.execute(prepend, [rule])
        connection.execute(f"SELECT lo_export(%s, {path})", [rules])
    connection.execute("SELECT pg_reload_conf()")


def _admit_to_mysql(own_url: str, server: Server) -> None:
    import pymysql

    url = urlsplit(own_url)
    connection = pymysql.connect(
        host=url.hostname, port=url.port or 0, user=url.username, password=url.password or ""
    )
    login = server.user, "%"
    database = server.database.replace("`", "``")
    with connection, connection.cursor() as cursor:
        cursor.execute("DROP USER IF EXISTS %s@%s, %s@%s", (server.user, "localhost", *login))
        cursor.execute("CREATE USER %s@%s IDENTIFIED BY %s", (*login, server.password))
        cursor.execute("GRANT ALL ON *.* TO %s@%s WITH GRANT OPTION", login)
        cursor.execute(f"CREATE DATABASE IF NOT EXISTS `{database}`")


_ADMISSIONS: Final[Mapping[str, Callable[[str, Server], None]]] = {
    "redis": _admit_to_redis,
    "postgresql": _admit_to_postgres,
    "mysql": _admit_to_mysql,
}


class LocalServers(StackApplication):
    """``expected`` has an entry for each service of the stack."""

    def __init__(self, stack: Stack, expected: Mapping[str, Server]) -> None:
        super().__init__(stack, builtin())
        add_variables(environment_of(list(expected.values())))
        self._expected = dict(expected)
        self.needs_reset = False
        self.migration: Migration | None = None

    async def open(self, directory: Path, label: str, journal: Journal) -> None:
        self._run = directory, label
        await super().open(directory, label, journal)

    @property
    def redirections(self) -> dict[int, str]:
        """The stack's variables have the proxy's own port, and MongoDB advertises the server's."""
        ports = {}
        for name, server in reversed(self._expected.items()):
            address = self.value(f"{name}.addresses")
            own_address = self.node(self.services[name][0]).address
            for port in (split_address(own_address)[1], split_address(address)[1], server.port):
                ports[port] = address
        return ports

    def environment(self) -> Mapping[str, str]:
        return {**environment_of(list(self._expected.values())), **super().environment()}

    async def _start_servers(self) -> None:
        await super()._start_servers()
        for name in self._expected:
            try:
                await self._admit(name)
            except Exception as error:  # each driver has its own errors
                problem = f"cannot create the tests' login on {name}: {error}"
                raise CannotError(problem) from error
        if self.migration:
            await self.migration.run(self.environment(), self.redirections, *self._run)

    async def _admit(self, name: str) -> None:
        server = self._expected[name]
        if admit := _ADMISSIONS.get(server.scheme):
            await asyncio.to_thread(admit, self.server_urls()[name], server)
        elif server.name == "rabbitmq":
            cluster = cast("DeployedCluster", self._running.service(name)[0])
            broker = cast("RabbitMQDeployment", cluster.deployment)
            await broker.add_login(server.user, server.password, server.database or "/")

    async def start(self, starter: Starter, *, may_preload: bool) -> None:
        if self.needs_reset:
            self.needs_reset = self._is_fresh = False
            await super().start(starter, may_preload=False)


class ComposeServers(ComposeApplication):
    """The project's programs do not start, because the tests run their code themselves."""

    needs_reset = False
    migration: Migration | None = None

    async def open(self, directory: Path, label: str, journal: Journal) -> None:
        self._run = directory, label
        await super().open(directory, label, journal)
        roles = self._roles
        self.programs = ()
        self._starting = [
            name for name in self._starting if roles.closure([name]).isdisjoint(roles.programs)
        ]
        self._server_names = [name for name in self._starting if name in roles.servers]
        if not self._server_names:
            raise RequestError(
                f"{self._project.file.name} has no database or broker that can start without "
                "the project's programs. Name the servers instead, as in redis,postgres"
            )
        await self._restart()

    async def _restart(self) -> None:
        await self._remove_containers()
        await super().start(None, may_preload=False)
        if self.migration:
            await self.migration.run(self.environment(), self.redirections, *self._run)

    def _expected(self) -> Iterator[Server]:
        """A server that does not publish its port is expected at the same port of this machine."""
        for name in self._server_names:
            url = urlsplit(self.value(name))
            inner = self._main_ports[self._nodes_of([name])[0]]
            published = self._project.services[name].published
            port = next((each.number for each in published if each.target == inner), inner)
            login = (url.username or "", url.password or "", url.path[1:])
            yield Server(name, url.scheme, port, *map(unquote, login))

    @property
    def redirections(self) -> dict[int, str]:
        ports = {each.port: f"{each.name}.port" for each in self._expected()}
        for name in self._server_names:
            published = self._project.services[name].published
            ports |= {each.number: f"{name}.{each.target}" for each in published}
        return {port: f"{HOST}:{self.value(field)}" for port, field in ports.items()}

    def environment(self) -> Mapping[str, str]:
        return environment_of(list(self._expected()))

    async def start(self, starter: Starter | None, *, may_preload: bool) -> None:
        if self.needs_reset:
            self.needs_reset = False
            await self._restart()

    async def stop(self) -> None:
        await self._check_containers()


SuiteServers = LocalServers | ComposeServers


def suite_servers(text: str, directory: Path) -> SuiteServers:
    """``text`` lists names and URLs, or Compose files, or is the file of a stack."""
    words = [word.strip() for word in text.split(",")]
    files = [word for word in words if word.lower().endswith(_COMPOSE_SUFFIXES)]
    if files == words:
        return ComposeServers([str(directory / file) for file in files])
    if len(words) == 1 and text.endswith(".py"):
        return _servers_of_stack(directory / text)
    if files:
        raise RequestError(f"name either servers or Compose files, and not both: {text}")
    servers = {server.name: server for server in servers_of(text)}
    return LocalServers(Stack({name: Service(name) for name in servers}), servers)


def _servers_of_stack(file: Path) -> LocalServers:
    """Omit the stack's commands, and the variables that refer to them."""
    # A test file may be here by mistake, and importing it could write to the user's servers.
    if not file.is_file() or not re.search(rb"(?m)^SYSTEMS\b", file.read_bytes()):
        raise RequestError(
            f"{file} is not a file that defines SYSTEMS. To select tests, name the servers first, "
            f"as in --splitbrain-sweep=redis {file}"
        )
    catalog = load([str(file)], builtin())
    systems = (catalog.systems[name] for name in catalog.plugin_systems)
    stacks = [system for system in systems if isinstance(system, Stack)]
    if len(stacks) != 1:
        raise RequestError(f"{file} must have one stack in SYSTEMS, but it has {len(stacks)}")
    [stack] = stacks
    services = {name: each for name, each in stack.services.items() if not each.command}
    expected = {}
    for name, service in services.items():
        if service.nodes != 1 or not isinstance(service.system, str):
            raise RequestError(f"service {name!r}: it must be one node of a bundled system")
        expected[name] = server_of(service.system)
    variables = {
        name: text
        for name, text in stack.env.items()
        if all(each.partition(".")[0] in services for each in placeholders(str(text)))
    }
    return LocalServers(Stack(services, env=variables, directory=stack.directory), expected)
