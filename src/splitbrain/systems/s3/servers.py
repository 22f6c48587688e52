"""What the object stores that splitbrain starts have in common."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Mapping
from http.client import HTTPConnection
from typing import Final

from msgspec.structs import replace

from splitbrain import (
    QUERY_TIMEOUT_S,
    Definite,
    Installation,
    Node,
    NotInstalled,
    Program,
    TestSpec,
    outcome,
    split_address,
)
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.s3.bucket import Bucket
from splitbrain.systems.s3.system import BucketOptions, S3Deployment, S3System

LOSS_KINDS: Final = (
    "lost-write",
    "lost-witness",
    "stale-read",
    "unlisted-object",
    "stale-listing",
)
"""The kinds of anomalies in which a read misses an acknowledged write."""

_LAUNCH: Final = """\
cd "$1" || exit
for name in $(env | grep -aiE '^((aws|_?minio|weed|garage)_[a-z0-9_]*|[a-z]*_proxy)=' | cut -d= -f1); do
    case " $2 " in *" $name "*) ;; *) unset "$name" ;; esac
done
shift 2
exec "$@"
"""


class StoreSystem(S3System):
    """An object store that splitbrain can also start, with new credentials for each test."""

    election_s = 2.0

    def __init__(self) -> None:
        self.access_key = f"GK{secrets.token_hex(12)}"  # Garage requires these formats
        self.secret_key = secrets.token_hex(32)


class StoreDeployment(S3Deployment):
    """Creates the bucket, unless the test has ``--endpoints``."""

    def __init__(self) -> None:
        from botocore.credentials import Credentials

        super().__init__()
        self._credentials = Credentials(self.system.access_key, self.system.secret_key)
        self._created: set[str] = set()

    def _bucket(self, node: str) -> Bucket:
        if self.spec.has_endpoints:
            return super()._bucket(node)
        host, port = split_address(self.address(node))
        # Runs may share a cluster, and versioning cannot be removed from a bucket.
        is_versioned = BucketOptions.of(self.spec).bucket_versioning
        name = "splitbrain-versioned" if is_versioned else "splitbrain"
        return Bucket(host=host, port=port, name=name)

    async def create_namespace(self) -> None:
        if self.spec.has_endpoints:
            await super().create_namespace()
            return
        bucket = self._bucket(self.spec.nodes[0])
        if bucket.name in self._created:
            return
        async with closing(self._connect(bucket)) as connection:
            try:
                await connection.request("create_bucket")
            except Definite as error:
                if error.code not in ("BucketAlreadyOwnedByYou", "BucketAlreadyExists"):
                    raise
        for node in self.spec.nodes:
            if BucketOptions.of(self.spec).bucket_versioning:
                await self._enable_versioning(node)
            await self._write_probe(node)
        self._created.add(bucket.name)

    async def _write_probe(self, node: str) -> None:
        key = f"{self._prefix()}ready-{node}"
        async with closing(self._connect(self._bucket(node))) as connection:
            await connection.request("put_object", Key=key, Body=b"ready")
            with contextlib.suppress(Definite):
                await connection.request("delete_object", Key=key)

    async def _enable_versioning(self, node: str) -> None:
        """Each node caches the bucket's configuration, so each one must confirm it."""
        async with closing(self._connect(self._bucket(node))) as connection:
            while (await connection.request("get_bucket_versioning")).get(
                "Status"
            ) != "Enabled":
                await connection.request(
                    "put_bucket_versioning", VersioningConfiguration={"Status": "Enabled"}
                )


def isolated(program: Program, node: Node) -> Program:
    """Run a program in its data directory, without the user's proxies and object store variables."""
    own_names = " ".join(program.environment)
    return replace(
        program,
        argv=("sh", "-c", _LAUNCH, "sh", node.data_dir, own_names, *program.argv),
        environment={**program.environment, "HOME": node.data_dir},
    )


def require_program(program: str, package: str, spec: TestSpec) -> None:
    """Raise NotInstalled for a missing program, which Debian does not package."""
    if Installation(spec).find(program) is None:
        raise NotInstalled(
            f"{spec.system} requires {program}, which is not installed. Install it, for example "
            f"from the conda-forge package {package}, and add its directory to the PATH."
        )


async def fetch(
    address: str,
    path: str,
    *,
    method: str = "GET",
    body: str | None = None,
    headers: Mapping[str, str] = {},
) -> str:
    """Return the response to an administrative HTTP request, or raise ``Definite``."""

    def exchange() -> str:
        connection = HTTPConnection(address, timeout=QUERY_TIMEOUT_S)
        with contextlib.closing(connection), outcome(Definite):
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise Definite(f"http-{response.status}", f"{path}: {text}")
        return text

    return await asyncio.to_thread(exchange)
