"""Sends requests with boto3, and classifies their errors.

A failed write is definite only if it was never sent, or if it was sent once and the server's error
is known to precede any change. A status of 4xx alone does not prove that.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import os
import threading
from functools import cached_property, lru_cache, partial
from http.client import IncompleteRead
from types import SimpleNamespace
from typing import Any, Final

import boto3
from botocore.config import Config
from botocore.configprovider import ConfigValueStore, ConstantProvider
from botocore.exceptions import ClientError, HTTPClientError
from botocore.loaders import Loader
from botocore.session import Session

from splitbrain import CallThread, Definite, Undetermined, undetermined_after_retry
from splitbrain.systems.s3.bucket import Bucket
from splitbrain.systems.s3.transport import Transport

_RESULT_OF_CODE: Final = {
    "PreconditionFailed": "precondition-failed",
    "NoSuchKey": "no-such-key",
    "InvalidRange": "invalid-range",
    "ConditionalRequestConflict": "conflict",
    "OperationAborted": "conflict",
    "NotImplemented": "unsupported",
}
_RESULT_OF_STATUS: Final = {
    304: "not-modified",
    412: "precondition-failed",
    416: "invalid-range",
    429: "throttled",
    501: "unsupported",
}
_EARLY_REJECTIONS: Final = frozenset(
    {
        "AccessDenied",
        "AuthorizationHeaderMalformed",
        "EntityTooLarge",
        "EntityTooSmall",
        "ExpiredToken",
        "InvalidAccessKeyId",
        "PermanentRedirect",
        "RequestTimeTooSkewed",
        "SignatureDoesNotMatch",
        "TemporaryRedirect",
        "XMinioServerNotInitialized",
    }
)
_WRITES: Final = (
    "put_object",
    "copy_object",
    "complete_multipart_upload",
    "delete_object",
    "delete_objects",
)
"""The requests of a workload that change what a read returns."""
_ATTEMPTS: Final = 3
_THROTTLE_S: Final = 1.1
"""Some hosted stores accept one write a second to each key."""
_DETAIL_MAX: Final = 300

_LOADER: Final = Loader([Loader.BUILTIN_DATA_PATH], include_default_search_paths=False)
"""Caches the description of the API, which is slow to parse."""
_SESSION_LOCK: Final = threading.Lock()


class Connection:
    """A boto3 client with its own thread.

    Args:
        credentials: botocore's credentials.
        address: the ``host:port`` to connect to, if it is not the bucket's own.
    """

    def __init__(
        self,
        bucket: Bucket,
        credentials: Any,
        timeout_s: float,
        *,
        address: str = "",
        retries: bool = False,
    ) -> None:
        self.bucket = bucket
        self._credentials = credentials
        self._retries = retries
        self._transport = Transport(bucket, address or bucket.address, timeout_s)
        self._thread = CallThread()

    async def request(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Call a method of boto3 on the bucket. Parameters that are None are omitted.

        Raises:
            Definite: the request failed, and is not a write that may have taken effect.
            Undetermined: a write may have taken effect.
        """
        given = {name: value for name, value in parameters.items() if value is not None}
        return await self._thread.call(partial(self._request, method, given))

    async def request_patiently(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Send a request of the setup or the cleanup, and repeat it if it is throttled."""
        for _ in range(_ATTEMPTS - 1):
            try:
                return await self.request(method, **parameters)
            except (Definite, Undetermined) as error:
                if error.code != "throttled":
                    raise
            await asyncio.sleep(_THROTTLE_S)
        return await self.request(method, **parameters)

    async def send_partly(self, method: str, **parameters: Any) -> None:
        """Send half of a request's body, and disconnect. Such a request must have no effect."""
        try:
            await self._thread.call(partial(self._request, method, parameters, is_cut=True))
        except Undetermined as error:
            raise Definite(error.code, error.detail) from error

    async def close(self) -> None:
        self._thread.submit(self._transport.close)
        self._thread.end()

    def _request(
        self, method: str, parameters: dict[str, Any], *, is_cut: bool = False
    ) -> dict[str, Any]:
        self._transport.cuts_body = is_cut
        self._transport.sent_count = 0
        try:
            response = getattr(self._client, method)(Bucket=self.bucket.name, **parameters)
            if "Body" in response:
                response["Body"] = response["Body"].read()
        except Exception as error:  # noqa: BLE001  # a malformed response can cause any error
            raise self._failure(method, error) from None  # the cause may quote a credential
        return dict(response)

    def _failure(self, method: str, error: Exception) -> Definite | Undetermined:
        code, detail, is_rejection = _describe(error)
        sent_count = self._transport.sent_count
        if sent_count:
            for secret in filter(None, self._credentials.get_frozen_credentials()):
                detail = detail.replace(secret, "***")
        detail = detail[:_DETAIL_MAX]
        if method not in _WRITES or sent_count == 0:
            return Definite(code, detail)
        if not is_rejection:
            return Undetermined(code, detail)
        rejection = Definite(code, detail)
        return rejection if sent_count == 1 else undetermined_after_retry(rejection)

    @cached_property
    def _client(self) -> Any:
        config = Config(
            region_name=self.bucket.region,
            signature_version="s3v4",
            s3={"addressing_style": self.bucket.addressing},
            retries={
                "mode": "standard",
                "total_max_attempts": _ATTEMPTS if self._retries else 1,
            },
            proxies={},
            request_checksum_calculation="when_required",  # many servers reject the newer ones
            response_checksum_validation="when_required",  # the workload must see damaged data
        )
        with _SESSION_LOCK:
            session = _isolated_session(self._credentials)
            client = session.client("s3", endpoint_url=self.bucket.service_url, config=config)
        events = client.meta.events
        events.register("before-send.s3", self._transport.send)
        events.register("before-call.s3.DeleteObjects", _add_md5)
        events.register_first("needs-retry.s3", self._prevent_redirect)
        return client

    def _prevent_redirect(self, response: Any, operation: Any, **_event: Any) -> None:
        """Raise an error before boto3 tries another region, which it does even without retries."""
        if response is None:
            return
        http, parsed = response
        is_transient = http.status_code > 400 or _error_code(parsed) == "RequestTimeout"
        if http.status_code >= 300 and not (self._retries and is_transient):
            raise ClientError(parsed, operation.name)


@lru_cache(maxsize=4)
def _isolated_session(credentials: Any) -> Any:
    """Return a boto3 session that ignores the user's variables and configuration files."""
    values = {name: variable[2] for name, variable in Session.SESSION_VARIABLES.items()}
    values |= {"config_file": os.devnull, "credentials_file": os.devnull}
    constants = {name: ConstantProvider(value) for name, value in values.items()}
    session = Session()
    session.register_component("config_store", ConfigValueStore(constants))
    provider = SimpleNamespace(load_credentials=lambda: credentials)
    session.register_component("credential_provider", provider)
    # The default parser of timestamps would take most of a listing's CPU time.
    session.get_component("response_parser_factory").set_parser_defaults(timestamp_parser=str)
    wrapper = boto3.Session(botocore_session=session)
    session.register_component("data_loader", _LOADER)
    return wrapper


def _add_md5(params: dict[str, Any], **_event: Any) -> None:
    """Add the checksum that older servers require, and that boto3 no longer sends."""
    digest = hashlib.md5(params["body"], usedforsecurity=False).digest()
    params["headers"]["Content-MD5"] = base64.b64encode(digest).decode()


def _describe(error: Exception) -> tuple[str, str, bool]:
    """Return an error's code and detail, and whether the server rejected the last attempt."""
    if isinstance(error, ClientError):
        code = _error_code(error.response)
        metadata = error.response["ResponseMetadata"]
        status = metadata["HTTPStatusCode"]
        detail = error.response.get("Error", {}).get("Message") or f"status {status}"
        if result := _RESULT_OF_CODE.get(code) or _RESULT_OF_STATUS.get(status):
            return result, detail, True
        region = metadata["HTTPHeaders"].get("x-amz-bucket-region")
        if region and status <= 400:
            detail += f" (the bucket's region is {region})"
        return code, detail, code in _EARLY_REJECTIONS
    if not isinstance(error, HTTPClientError):
        return type(error).__name__, str(error), False
    cause = error.kwargs["error"]
    if isinstance(cause, TimeoutError):
        return "timeout", str(cause), False
    if isinstance(cause, IncompleteRead):
        return "incomplete-body", "the response ended before its announced length", False
    return "connection-failed", str(cause), False


def _error_code(response: Any) -> str:
    """Return the server's code, or one such as ``http-404`` for a response without a body."""
    code = str(response.get("Error", {}).get("Code") or "")
    if code and not code.isdecimal():
        return code
    metadata = response["ResponseMetadata"]
    fallback = f"http-{metadata['HTTPStatusCode']}"
    return str(metadata["HTTPHeaders"].get("x-minio-error-code", fallback))
