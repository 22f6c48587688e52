"""The client's results for responses that a real server cannot be made to send on demand."""

import asyncio
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

pytest.importorskip("boto3")

from botocore.credentials import Credentials

import splitbrain as sb
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.s3.bucket import Bucket
from splitbrain.systems.s3.cleanup import Leftovers, remove_prefix
from splitbrain.systems.s3.connection import Connection
from splitbrain.systems.s3.preflight import RemovalProof, reject_side_effects
from splitbrain.systems.s3.session import S3Session

CREDENTIALS = Credentials("the-access-key", "the-secret")
HANG_UP = None


def reply(status, body="", **headers):
    return status, body.encode(), {"Content-Length": len(body), **headers}


def error(status, code, more=""):
    return reply(status, f"<Error><Code>{code}</Code>{more}</Error>")


def page(entries="", truncated="false"):
    return reply(200, f"<Result><IsTruncated>{truncated}</IsTruncated>{entries}</Result>")


def contents(*keys):
    return "".join(f"<Contents><Key>{key}</Key><Size>1</Size></Contents>" for key in keys)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((self.command, self.path, body))
        if response := self.server.responses.pop(0):
            status, body, headers = response
            self.send_response_only(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    do_PUT = do_POST = do_HEAD = do_DELETE = do_GET  # noqa: N815


@pytest.fixture(scope="module")
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def result_of(server, call, responses, retries=False):
    """Return a call's result or error, and confirm that it sent one request for each response."""
    server.requests, server.responses = [], list(responses)
    bucket = Bucket(host="127.0.0.1", port=server.server_port, name="bucket")

    async def main():
        connection = Connection(bucket, CREDENTIALS, 60, retries=retries)
        async with closing(S3Session(connection, "run/", Leftovers())) as session:
            try:
                return await call(session)
            except (sb.Definite, sb.Undetermined, sb.HostError) as failure:
                return failure

    result = asyncio.run(main())
    assert len(server.requests) == len(responses), result
    return result


CALLS = {
    "put": lambda session: session.put_object("key", b"body", {}, if_match='"1"'),
    "copy": lambda session: session.copy_object("key", "source"),
    "upload": lambda session: session.upload_object("key", [b"part"], {}, if_absent=True),
    "get": lambda session: session.get_object("key", byte_range=(1, 2)),
    "head": lambda session: session.head_object("key"),
    "batch": lambda session: session.delete_object_batch("", ["a", "b"]),
    "list": lambda session: session.list_objects(""),
}
CREATED = reply(200, "<Result><UploadId>1</UploadId></Result>")
PART, ABORTED = reply(200, ETag='"1"'), reply(204)
OTHER_REGION = error(400, "AuthorizationHeaderMalformed", "<Region>other</Region>")


@pytest.mark.parametrize(
    ("call", "responses", "expected"),
    [
        ("put", [error(404, "NoSuchKey")], "fail no-such-key"),
        ("put", [error(409, "ConditionalRequestConflict")], "fail conflict"),
        ("put", [error(429, "TooManyRequests")], "fail throttled"),
        ("batch", [page("<Error><Code>InternalError</Code></Error>")], "info batch-failed"),
        ("put", [reply(501)], "fail unsupported"),
        ("put", [OTHER_REGION], "fail AuthorizationHeaderMalformed"),
        ("put", [error(503, "SlowDown")], "info SlowDown"),
        ("put", [error(400, "Unheard")], "info Unheard"),
        ("put", [HANG_UP], "info connection-failed"),
        ("copy", [error(200, "InternalError")], "info InternalError"),
        ("copy", [reply(200)], "info malformed-response"),
        ("upload", [CREATED, HANG_UP, ABORTED], "fail connection-failed"),
        ("upload", [CREATED, PART, error(404, "NoSuchUpload"), ABORTED], "info NoSuchUpload"),
        (
            "upload",
            [CREATED, PART, error(200, "PreconditionFailed"), ABORTED],
            "fail precondition-failed",
        ),
        ("get", [error(404, "NoSuchBucket")], "fail NoSuchBucket"),
        ("get", [reply(200, "a", **{"Content-Length": 2})], "fail incomplete-body"),
        ("head", [reply(404), error(404, "NoSuchBucket")], "fail NoSuchBucket"),
        ("head", [reply(400)], "fail http-400"),
        ("list", [page(truncated="true")], "fail malformed-listing"),
        ("list", [reply(200)], "fail malformed-response"),
    ],
)
def test_errors_are_classified_without_retries(server, call, responses, expected):
    failure = result_of(server, CALLS[call], responses)
    outcome = "fail" if isinstance(failure, sb.Definite) else "info"
    assert f"{outcome} {failure.code}" == expected


def test_rejection_after_a_retry_is_undetermined(server):
    rejection = error(412, "PreconditionFailed")
    assert isinstance(result_of(server, CALLS["put"], [rejection], retries=True), sb.Definite)
    failure = result_of(server, CALLS["put"], [HANG_UP, rejection], retries=True)
    assert isinstance(failure, sb.Undetermined)


def test_errors_do_not_quote_credentials(server):
    response = error(403, "AccessDenied", "<Message>No such key: the-access-key</Message>")
    assert result_of(server, CALLS["put"], [response]).detail == "No such key: ***"


def test_wrong_data_reaches_the_workload(server):
    whole = reply(200, "whole", **{"x-amz-checksum-crc32": "AAAAAA=="})
    assert result_of(server, CALLS["get"], [whole]).body == b"whole"
    listed = result_of(
        server, CALLS["list"], [page(contents("run/b", "run/a", "run/a", "x/y"))]
    )
    assert [key for key, _ in listed.objects] == ["b", "a", "a", "x/y"]


def test_cleanup_spares_foreign_keys_and_reports_what_remains(server):
    leftovers = Leftovers()
    leftovers.has_versions = True
    denied = error(403, "AccessDenied")
    failure = result_of(
        server,
        lambda session: remove_prefix(session._connection, "run/", leftovers),
        [
            denied,
            denied,
            page(contents("foreign", "run/a")),
            reply(501),
            reply(204),
            page(),
            denied,
        ],
    )
    assert "the test's versions and delete markers (AccessDenied" in str(failure)
    assert ("DELETE", "/bucket/run/a", b"") in server.requests
    assert "foreign" not in str(server.requests)


DENIED = error(403, "AccessDenied")
VERSIONED = page("<Status>Enabled</Status>")
VERSION = reply(200, **{"x-amz-version-id": "1"})


@pytest.mark.parametrize(
    ("step", "responses", "permission", "puts"),
    [
        ("inspect", [DENIED, VERSIONED, DENIED], "ListBucketVersions", 0),
        ("remove_object", [VERSIONED, DENIED], "DeleteObjectVersion", 0),
        ("remove_object", [DENIED, DENIED], "DeleteObject,", 0),
        ("remove_object", [DENIED, VERSION, page(), DENIED], "DeleteObjectVersion", 0),
        (
            "remove_object",
            [DENIED, reply(204), VERSION, page(), DENIED],
            "DeleteObjectVersion",
            1,
        ),
    ],
)
def test_a_missing_permission_is_found_with_the_fewest_writes(
    server, step, responses, permission, puts
):
    def prove(session):
        return getattr(RemovalProof(session._connection, "run/", Leftovers()), step)()

    assert f"Grant s3:{permission}" in str(result_of(server, prove, responses))
    assert sum(method == "PUT" for method, _, _ in server.requests) == puts


@pytest.mark.parametrize(
    ("failures", "advice"),
    [
        ([error(429, "TooManyRequests")] * 3, "limiting requests"),
        ([error(503, "SlowDown")], "limiting requests"),
        ([error(500, "InternalError")], "The server failed"),
    ],
)
def test_only_a_denial_is_answered_with_a_permission(server, monkeypatch, failures, advice):
    monkeypatch.setattr("splitbrain.systems.s3.connection._THROTTLE_S", 0)

    def prove(session):
        return RemovalProof(session._connection, "run/", Leftovers()).remove_object()

    message = str(result_of(server, prove, [DENIED, *failures]))
    assert advice in message
    assert "Grant" not in message


@pytest.mark.parametrize(
    ("responses", "problem"),
    [
        ([DENIED], "Grant s3:GetBucketObjectLockConfiguration"),
        ([reply(501), page(), page("<Role>copier</Role>"), page()], "the replication of"),
        ([*[reply(501)] * 3, page("<EventBridgeConfiguration/>")], "the notifications of"),
        ([*[reply(501)] * 3, page("<QueueConfiguration/>")], "the notifications of"),
    ],
)
def test_unknown_or_forwarding_settings_require_consent(server, responses, problem):
    failure = result_of(server, lambda it: reject_side_effects(it._connection), responses)
    assert problem in str(failure)
    assert "allow-side-effects" in str(failure)


@pytest.mark.parametrize("is_kept", [False, True])
def test_old_versions_that_cannot_be_listed_are_noticed(server, is_kept):
    def prove(session):
        return RemovalProof(session._connection, "run/", Leftovers()).remove_object()

    deletion = [page(), reply(204), VERSION, reply(501), reply(204)]
    ending = [reply(200), reply(204)] if is_kept else [reply(404), page()]
    assert ("keeps old versions" in str(result_of(server, prove, deletion + ending))) == is_kept


def test_no_upload_begins_unless_it_can_be_aborted(server):
    async def upload(session):
        await RemovalProof(session._connection, "run/", session._leftovers).remove_upload()
        await CALLS["upload"](session)

    assert result_of(server, upload, [page(), DENIED]).code == "unsupported"


def test_a_cut_put_sends_half_of_its_body(server):
    result_of(server, lambda session: session.put_object_partly("key", b"body", {}), [HANG_UP])
    assert server.requests == [("PUT", "/bucket/run/key", b"bo")]
