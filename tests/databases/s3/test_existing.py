"""The system ``s3``, against a MinIO server with TLS and a versioned bucket."""

import asyncio
import os
import shutil
import socket
import ssl
import subprocess

import pytest
from msgspec.structs import replace

pytest.importorskip("boto3")

from botocore.credentials import ContainerProvider, Credentials, InstanceMetadataProvider

import splitbrain as sb
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.s3.bucket import Bucket, existing_buckets
from splitbrain.systems.s3.cleanup import Leftovers, remove_prefix
from splitbrain.systems.s3.connection import Connection
from splitbrain.systems.s3.credentials import find_credentials
from splitbrain.systems.s3.preflight import RemovalProof
from splitbrain.systems.s3.session import S3Session
from tests.commands.conftest import wait_for

ACCESS_KEY, SECRET = "the-access-key", "the-secret-key"
CREDENTIALS = Credentials(ACCESS_KEY, SECRET)


@pytest.fixture(autouse=True)
def aws_config(tmp_path, monkeypatch):
    """Replace the configuration of the user who runs the tests."""
    for name in list(os.environ):
        if name.startswith("AWS_"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "aws"))
    for name in ("AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"):
        monkeypatch.setenv(name, os.devnull)
    return tmp_path / "aws"


def request(bucket, method, **parameters):
    async def main():
        async with closing(Connection(bucket, CREDENTIALS, 60)) as connection:
            return await connection.request(method, **parameters)

    return asyncio.run(main())


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    """The certificate does not name 127.0.0.1, at which clients reach the proxy."""
    for program in ("minio", "openssl"):
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")
    directory = tmp_path_factory.mktemp("certs")
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test "
        "-keyout private.key -out public.crt -addext subjectAltName=DNS:localhost,DNS:data.s3.test"
    )
    subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
    return directory / "public.crt"


@pytest.fixture(scope="module")
def bucket(certificate, tmp_path_factory):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    home = tmp_path_factory.mktemp("minio")
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(home),
        "MINIO_ROOT_USER": ACCESS_KEY,
        "MINIO_ROOT_PASSWORD": SECRET,
        "MINIO_SITE_REGION": "test-1",
        "MINIO_DOMAIN": "s3.test",
        **dict.fromkeys(("MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"), "off"),
    }
    flags = ("--certs-dir", certificate.parent, "--address", f"127.0.0.1:{port}")
    tls = ssl.create_default_context(cafile=certificate)
    bucket = Bucket(host="localhost", port=port, name="data", region="test-1", tls=tls)

    def create():
        try:
            return request(bucket, "create_bucket")
        except sb.Definite:
            return None

    with subprocess.Popen(
        ["minio", "server", *flags, home / "drive"], env=environment
    ) as server:
        try:
            wait_for(create, "MinIO to start", 120)
            request(
                bucket, "put_bucket_versioning", VersioningConfiguration={"Status": "Enabled"}
            )
            request(bucket, "put_object", Key="tests/precious", Body=b"precious")
            yield bucket
        finally:
            server.kill()


def assert_unchanged(bucket):
    listing = request(bucket, "list_object_versions")
    assert [version["Key"] for version in listing["Versions"]] == ["tests/precious"]
    assert "DeleteMarkers" not in listing


@pytest.mark.processes
def test_run_with_client_faults_leaves_no_data_and_no_credentials(
    bucket, certificate, aws_config, tmp_path
):
    aws_config.write_text(
        "[profile tester]\nregion = test-1\n"
        f"aws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET}\n"
    )
    run = sb.run(
        "objects",
        system="s3",
        endpoints=f"https://{bucket.address}/data/tests?profile=tester&cafile={certificate}",
        nemesis="lost-reply",
        nemesis_interval=0.5,
        time_limit=4,
        rate=40,
        concurrency=4,
        seed=1,
        options={"guarantee": "read-after-write", "op-timeout": 2, "object-bytes": 100_000},
        results_dir=tmp_path / "store",
    )
    assert run.valid, str(run)
    assert run.result.checkers["earned"].stats["faults"]["lost-reply"]["effective"]
    assert_unchanged(bucket)
    for path in (tmp_path / "store").rglob("*"):
        if path.is_file():
            assert ACCESS_KEY.encode() not in path.read_bytes(), path
            assert SECRET.encode() not in path.read_bytes(), path


@pytest.mark.processes
def test_a_bucket_with_object_lock_is_refused(bucket, certificate, invoke, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
    locked = replace(bucket, name="locked")
    request(locked, "create_bucket", ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    request(locked, "put_object_lock_configuration", ObjectLockConfiguration=configuration)
    url = f"https://{bucket.address}/locked?region=test-1&cafile={certificate}"
    command = ("objects", "--system", "s3", "--endpoints", url)
    assert "Object Lock" in invoke("run", *command, "--dry-run").stderr
    assert "Object Lock" in invoke("run", *command).stderr
    assert not {"Versions", "DeleteMarkers"} & request(locked, "list_object_versions").keys()

    async def probe():  # as with credentials that cannot read the configuration
        async with closing(Connection(locked, CREDENTIALS, 60)) as connection:
            await RemovalProof(connection, "run/", Leftovers()).remove_object()

    with pytest.raises(sb.HostError, match="could not remove its data"):
        asyncio.run(probe())
    remains = request(locked, "list_object_versions")
    assert [version["Key"] for version in remains["Versions"]] == ["run/probe"]
    assert "DeleteMarkers" not in remains


@pytest.mark.processes
@pytest.mark.processes
def test_a_bucket_is_checked_for_side_effects(bucket, certificate, invoke, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
    # MinIO accepts no rule without a live target, so versioning stands in for one.
    monkeypatch.setattr("splitbrain.systems.s3.preflight._FORWARDING", {"Status": "versioning"})
    url = f"https://{bucket.address}/data?region=test-1&cafile={certificate}"
    command = ("run", "objects", "--system", "s3", "--endpoints", url)
    assert "allow-side-effects" in invoke(*command).stderr
    assert_unchanged(bucket)
    assert (
        "refused:" not in invoke(*command, "--dry-run", "-o", "allow-side-effects=true").stderr
    )


def test_every_request_works_on_a_virtual_host_behind_another_address(bucket):
    virtual = replace(bucket, host="s3.test", addressing="virtual")
    connection = Connection(virtual, CREDENTIALS, 60, address=f"127.0.0.1:{bucket.port}")
    key, large, leftovers = "a b+c%20é", bytes(5 * 2**20), Leftovers()

    async def main():
        async with closing(S3Session(connection, "run/", leftovers)) as session:
            etag = await session.upload_object(
                key, [large, b"end"], {"id": "1"}, if_absent=True
            )
            with pytest.raises(sb.Definite, match="precondition-failed"):
                await session.put_object(key, large, {}, if_match='"other"')
            with pytest.raises(sb.Definite, match="not-modified"):
                await session.head_object(key, if_none_match=etag)
            copy_etag = await session.copy_object("d+ /copy", key, if_absent=True)
            end = await session.get_object("d+ /copy", byte_range=(len(large), 2 * len(large)))
            assert (end.body, end.size, end.etag) == (b"end", len(large) + 3, copy_etag)
            first = await session.list_objects("", delimiter="/", page_size=1)
            second = await session.list_objects("", delimiter="/", token=first.token)
            assert (first.objects[0][0], second.prefixes, second.token) == (key, ["d+ /"], None)
            etag = await session.upload_with_resends(key, [large, b"new"], {})
            await session.put_object_partly(key, large, {})
            await session.upload_and_abort(key, [b"aborted"], {})
            assert (await session.get_object_tail(key, -3)).body == b"new"
            await session.copy_onto_itself("d+ /copy", {})
            await session.delete_object_batch("d+ /", ["copy", "missing"])
            assert await session.head_object("d+ /copy") is None
            await session.delete_object(key, if_match=etag)
            assert await session.head_object(key) is None
            leftovers.begin_upload("run/unfinished")
            await connection.request("create_multipart_upload", Key="run/unfinished")
            await remove_prefix(connection, "run/", leftovers)

    asyncio.run(main())
    assert_unchanged(bucket)
    assert "Uploads" not in request(bucket, "list_multipart_uploads", Prefix="run/unfinished")
    with pytest.raises(sb.Definite, match="CERTIFICATE_VERIFY_FAILED"):
        request(replace(bucket, host="127.0.0.1"), "put_object", Key="never-sent")


@pytest.mark.parametrize(
    ("configuration", "message"),
    [
        ("", "found no credentials"),
        (
            (
                "[default]\nrole_arn = a\nsource_profile = machine\n"
                "[profile machine]\nrole_arn = b\ncredential_source = Ec2InstanceMetadata\n"
            ),
            "does not query metadata services",
        ),
    ],
    ids=["no-profile", "machine-role"],
)
def test_metadata_services_are_never_queried(configuration, message, aws_config, monkeypatch):
    for provider in (ContainerProvider, InstanceMetadataProvider):
        monkeypatch.setattr(provider, "load", lambda _: pytest.fail("queried the metadata"))
    aws_config.write_text(configuration)
    with pytest.raises(sb.RequestError, match=message):
        find_credentials("")


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("s3://data", "expected https://HOST/BUCKET"),
        ("http://s3.test", "the name of an existing bucket"),
        ("http://s3.test/data/../other", "a part that is empty"),
        ("http://key@s3.test/data", "contains a user"),
        ("http://key:secret@s3.test/data", "contains a password"),
        ("http://s3.test/data?regoin=a", "unknown option 'regoin'"),
        ("http://s3.test/data?cafile=a", "requires https"),
        ("http://127.0.0.1/data?addressing=virtual", "Use addressing=path"),
        ("http://a.test/data,http://b.test/other", "the same bucket"),
    ],
)
def test_invalid_urls_are_rejected(url, message):
    with pytest.raises(sb.RequestError, match=message):
        existing_buckets(sb.TestSpec(workload="objects", options={"endpoints": url}))
