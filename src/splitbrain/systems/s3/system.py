"""The ``s3`` system, which tests an existing bucket."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from splitbrain import (
    Definite,
    Deployment,
    Driver,
    DriverOptions,
    HostError,
    Options,
    RequestError,
    SystemUnderTest,
    TestSpec,
    option,
    protocols,
    proxied,
)
from splitbrain.systems.common.options import reject_server_options
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.common.side_effects import allows_side_effects
from splitbrain.systems.s3.bucket import Bucket, existing_buckets
from splitbrain.systems.s3.cleanup import Leftovers, remove_prefix
from splitbrain.systems.s3.preflight import RemovalProof, reject_side_effects, transient_remedy
from splitbrain.systems.s3.session import S3Session

if TYPE_CHECKING:
    from splitbrain.systems.s3.connection import Connection

_SETUP_TIMEOUT_S: Final = 10.0


class BucketOptions(Options, owner="minio, seaweedfs"):
    bucket_versioning: bool = option(
        False, "Enable versioning in the bucket of an object store that splitbrain starts."
    )


class S3Deployment(
    Deployment,
    protocols.Sessions,
    protocols.Preflight,
    protocols.Namespace,
    protocols.Cleanup,
    protocols.ServerVersion,
):
    """Keeps a run's objects under a prefix that contains its namespace."""

    routes_connections = True

    def __init__(self) -> None:
        self._existing = existing_buckets(self.spec)
        self._credentials: Any = None
        self._leftovers = Leftovers()
        self._routes: dict[str, str] = {}

    def _bucket(self, node: str) -> Bucket:
        return self._existing[self.address(node)]

    def _prefix(self) -> str:
        return f"{self._bucket(self.spec.nodes[0]).directory}{self.namespace}/"

    def _connect(self, bucket: Bucket) -> Connection:
        """Return a connection for the setup or the cleanup, which no client fault affects."""
        from splitbrain.systems.s3.connection import Connection

        timeout_s = max(self.timeout_s, _SETUP_TIMEOUT_S)
        return Connection(
            bucket,
            self._credentials,
            timeout_s,
            address=self._routes.get(bucket.address, ""),
            retries=self.spec.has_endpoints,
        )

    async def open_session(self, node: str, vocabulary: str) -> S3Session:
        from splitbrain.systems.s3.connection import Connection

        bucket = self._bucket(node)
        connection = Connection(
            bucket,
            self._credentials,
            self.timeout_s,
            address=await proxied(bucket.address),
            retries=DriverOptions.of(self.spec).driver_retries,
        )
        return S3Session(connection, self._prefix(), self._leftovers)

    async def check_servers(self) -> None:
        """Load the credentials, and inspect the bucket without changing it."""
        from splitbrain.systems.s3.credentials import find_credentials

        profile = self._bucket(self.spec.nodes[0]).profile
        self._credentials, region = await asyncio.to_thread(find_credentials, profile)
        for url, given in self._existing.items():
            bucket = self._existing[url] = replace(given, region=given.region or region)
            self._routes[bucket.address] = await proxied(bucket.address)
            async with closing(self._connect(bucket)) as connection:
                await _inspect(connection, self._prefix(), self.spec)

    async def create_namespace(self) -> None:
        """Confirm that the run can delete what it writes."""
        async with closing(self._connect(self._bucket(self.spec.nodes[0]))) as connection:
            proof = RemovalProof(connection, self._prefix(), self._leftovers)
            await proof.remove_object()
            if self.spec.workload != "listing":
                await proof.remove_upload()

    async def drop_namespace(self) -> None:
        """Clean up through every endpoint, because they may not replicate to each other."""
        errors = []
        for node in self.spec.nodes:
            async with closing(self._connect(self._bucket(node))) as connection:
                try:
                    await remove_prefix(connection, self._prefix(), self._leftovers)
                except HostError as error:
                    errors.append(error)
        if errors:
            raise errors[0]

    async def server_version(self, node: str) -> str:
        """Return the header ``Server``, because the S3 API has no request for a version."""
        async with closing(self._connect(self._bucket(node))) as connection:
            response = await connection.request(
                "list_objects_v2", Prefix=self._prefix(), MaxKeys=1
            )
        return str(response["ResponseMetadata"]["HTTPHeaders"].get("server", ""))


async def _inspect(connection: Connection, prefix: str, spec: TestSpec) -> None:
    """Raise HostError if reads show that the bucket is unusable."""
    bucket = connection.bucket
    try:
        await connection.request_patiently("list_objects_v2", Prefix=prefix, MaxKeys=1)
    except Definite as error:
        remedy = (
            transient_remedy(error.code)
            or f"Check the URL, the credentials and the region ({bucket.region})"
        )
        if error.code == "no-such-key":
            remedy = (
                "The server took the bucket's name for a key, so the host already names a bucket. "
                "Instead of https://BUCKET.HOST, write https://HOST/BUCKET?addressing=virtual"
            )
        raise HostError(
            f"cannot list the bucket {bucket.name} at {bucket.address}: "
            f"{str(error).rstrip('.')}. {remedy}."
        ) from error
    await RemovalProof(connection, prefix, Leftovers()).inspect()
    if not allows_side_effects(spec):
        await reject_side_effects(connection)


async def removal_forecast(spec: TestSpec) -> str:
    """For a dry run, describe whether the test could remove its data. This sends only reads."""
    from splitbrain.systems.s3.connection import Connection
    from splitbrain.systems.s3.credentials import find_credentials

    bucket = next(iter(existing_buckets(spec).values()))
    try:
        credentials, region = find_credentials(bucket.profile)
        bucket = replace(bucket, region=bucket.region or region)
        async with closing(Connection(bucket, credentials, _SETUP_TIMEOUT_S)) as connection:
            await _inspect(connection, f"{bucket.directory}splitbrain_dry-run/", spec)
    except (HostError, RequestError) as error:
        return f"the run would be refused: {error}"
    return (
        f"no setting of the bucket {bucket.name} prevents the cleanup. The run will "
        "first write one small object, and is refused if it cannot delete it"
    )


class S3System(SystemUnderTest):
    """An existing bucket of any object store with the S3 API (--endpoints)."""

    name = "s3"
    vocabularies = frozenset({"objects"})
    driver = Driver(
        requires={"boto3": "splitbrain[s3]"}, retries=("objects",), schemes=("http", "https")
    )
    Deployment: type[S3Deployment] = S3Deployment

    def validate(self, spec: TestSpec) -> None:
        existing_buckets(spec)
        reject_server_options(spec, BucketOptions.declarations())

    def consistency(self, spec: TestSpec) -> str:
        return "linearizable"
