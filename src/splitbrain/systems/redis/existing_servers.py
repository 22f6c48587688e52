"""Servers that run before and after the test."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Transactions
from splitbrain.errors import Definite, HostError, RequestError, Undetermined
from splitbrain.systems.endpoints import Endpoint, endpoints_of, secret_of, tls_of
from splitbrain.systems.existing_system import ExistingSystem
from splitbrain.systems.redis.connection import Line, connected, server_name, settings_of
from splitbrain.systems.redis.sessions import KvSession, TxnSession

_SCHEMES: Final = {"redis": 6379, "rediss": 6379}
_PASSWORD: Final = "REDISCLI_AUTH"  # noqa: S105 - the variable that redis-cli reads


def servers_of(spec: TestSpec) -> tuple[Endpoint, ...]:
    """The servers of ``--endpoints``; none if the test starts its own.

    Raises:
        RequestError: a URL is invalid, or has an invalid database or TLS file.
    """
    endpoints = endpoints_of(spec, _SCHEMES)
    for endpoint in endpoints:
        if not (endpoint.path or "0").isdecimal():
            raise RequestError(
                f"--endpoints {endpoint.address}/{endpoint.path}: what follows the address is the "
                "number of a database, such as 0"
            )
        if endpoint.scheme == "rediss":
            tls_of(endpoint)
    return endpoints


class Servers(ExistingSystem):
    """See ``contracts.system.RunningSystem``."""

    def __init__(self, spec: TestSpec, timeout_s: float) -> None:
        super().__init__(spec, servers_of(spec), self._open_session, self._remove)
        self._timeout_s = timeout_s

    async def ready(self) -> None:
        """Write at every server, and read it back at the first: they must be one database.

        Raises:
            HostError: one does not answer, refuses the login, or is another database.
        """
        first, *_ = self.endpoints.values()
        for endpoint in {
            endpoint.url: endpoint for endpoint in self.endpoints.values()
        }.values():
            line, first_line = self._line(endpoint), self._line(first)
            keys = [f"{self.prefix}ready-{number}" for number in (1, 2)]
            try:
                await line.ask("MSET", keys[0], endpoint.address, keys[1], endpoint.address)
                value = await first_line.ask("GET", keys[0])
            except (Definite, Undetermined) as error:
                remedy = _REMEDIES.get(error.code, "is it running, and is the address right?")
                raise HostError(
                    f"{endpoint.address} does not serve: {error.detail.rstrip('.')}; {remedy}"
                ) from None
            finally:
                await line.close()
                await first_line.close()
            if value != endpoint.address.encode():
                raise HostError(
                    f"--endpoints: {first.address} does not show a write to {endpoint.address}; "
                    "give addresses of one database"
                )

    async def server_versions(self) -> Sequence[str]:
        versions = []
        for endpoint in {each.url: each for each in self.endpoints.values()}.values():
            line = self._line(endpoint)
            try:
                [reply] = await line.ask_all([("INFO", "server")])
            finally:
                await line.close()
            versions.append(server_name(reply) if isinstance(reply, bytes) else "")
        return versions

    async def settings(self) -> Mapping[str, str]:
        """The settings of the first server; all belong to one database."""
        line = self._line(next(iter(self.endpoints.values())))
        try:
            return await settings_of(line)
        finally:
            await line.close()

    async def txn(self, node: str) -> Transactions:
        """A session of the vocabulary ``txn``."""
        return TxnSession(self._line(self.endpoints[node]), prefix=self.prefix)

    async def _open_session(self, endpoint: Endpoint) -> KvSession:
        line = self._line(endpoint)
        await line.open()
        return KvSession(line)

    async def _remove(self, endpoint: Endpoint, prefix: str) -> None:
        line, cursor = self._line(endpoint), b"0"
        try:
            while True:
                cursor, keys = await line.ask(
                    "SCAN", cursor, "MATCH", f"{prefix}*", "COUNT", "1000"
                )
                if keys:
                    await line.ask("DEL", *keys)
                if cursor == b"0":
                    return
        finally:
            await line.close()

    def _line(self, endpoint: Endpoint) -> Line:
        files = {"ssl_ca_certs": "cafile", "ssl_certfile": "certfile", "ssl_keyfile": "keyfile"}
        tls = {name: endpoint.options.get(option) for name, option in files.items()}
        connect = partial(
            connected,
            endpoint.address,
            username=endpoint.user,
            password=secret_of(_PASSWORD),
            database=int(endpoint.path or 0),
            tls=tls if endpoint.scheme == "rediss" else None,
        )
        return Line(connect, self._timeout_s)


_REMEDIES: Final = {
    "no-login": f"give the password by {_PASSWORD}, and the user in the URL",
    "read-only": "it is a replica; give the address of the primary",
    "other-node": "Redis Cluster is not supported; give a server that is not part of one",
}
"""By the code of an error."""
