"""Sends the requests that boto3 has signed.

boto3's own transport connects to the host in the URL. For client faults, the connection must go to a
proxy while the signature and the TLS certificate still name the server. This transport also counts
the requests that may have reached the server.
"""

from __future__ import annotations

import contextlib
import io
import socket
from http.client import HTTPConnection, HTTPException, IncompleteRead
from typing import Any, Final
from urllib.parse import urlsplit

from botocore.awsrequest import AWSConnection, AWSResponse
from botocore.exceptions import HTTPClientError
from urllib3 import HTTPResponse
from urllib3.util import wait_for_read

from splitbrain import split_address
from splitbrain.systems.s3.bucket import Bucket

_SMALL_BYTES: Final = 64 * 1024
"""Bodies up to this size are sent without waiting for ``100 Continue``. A fault that delays a
request or loses its reply then affects the write itself."""
_CUT_WAIT_S: Final = 1.0


class _HttpConnection(AWSConnection, HTTPConnection):  # type: ignore[misc]
    auto_open = 0


class Transport:
    """One blocking connection to ``address``, which is reopened when necessary.

    Attributes:
        sent_count: the number of requests of which any part may have been sent.
        cuts_body: whether a request ends after half of its body. It then gets an empty response.
    """

    def __init__(self, bucket: Bucket, address: str, timeout_s: float) -> None:
        self._bucket = bucket
        host, port = split_address(address)
        self._address = (host.strip("[]"), port)
        self._timeout_s = timeout_s
        self._http = _HttpConnection(*self._address, blocksize=_SMALL_BYTES)
        self.sent_count = 0
        self.cuts_body = False

    def send(self, request: Any, **_event: Any) -> Any:
        """Return the complete response. This handles botocore's event ``before-send``."""
        try:
            self._connect()
            self.sent_count += 1
            return self._exchange(request)
        except (OSError, HTTPException, ValueError) as error:
            self.close()
            raise HTTPClientError(error=error) from error

    def _connect(self) -> None:
        http = self._http
        if http.sock is not None and not wait_for_read(http.sock, 0):
            return
        self.close()  # an idle connection is readable if the server has closed it
        http.sock = socket.create_connection(self._address, self._timeout_s)
        http.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls := self._bucket.tls:
            http.sock = tls.wrap_socket(http.sock, server_hostname=self._bucket.server_name)

    def _exchange(self, request: Any) -> Any:
        url = urlsplit(request.url)
        target = f"{url.path}?{url.query}" if url.query else url.path
        headers = {"Host": url.netloc, **request.headers}
        if self.cuts_body and request.body:
            headers.pop("Expect", None)
            half = request.body.read(int(headers["Content-Length"]) // 2)
            self._http.request(request.method, target, half, headers)
            self._hang_up()
            return AWSResponse(request.url, 200, {}, _stream(b""))
        if int(headers.get("Content-Length", 0)) <= _SMALL_BYTES:
            headers.pop("Expect", None)
        self._http.request(request.method, target, request.body, headers)
        with self._http.getresponse() as response:
            try:
                body = _stream(response.read())
            except (
                OSError
            ) as error:  # the server may also reset the connection, or leave it open
                raise IncompleteRead(b"") from error
        if request.body and response.status >= 300:
            self.close()  # the server may not have read the request's body
        return AWSResponse(request.url, response.status, response.getheaders(), body)

    def _hang_up(self) -> None:
        """Stop sending, and give the server time to react before the object is read."""
        with contextlib.suppress(OSError):
            self._http.sock.settimeout(min(self._timeout_s, _CUT_WAIT_S))
            self._http.sock.shutdown(socket.SHUT_WR)
            while self._http.sock.recv(_SMALL_BYTES):
                pass
        self.close()

    def close(self) -> None:
        self._http.close()


def _stream(body: bytes) -> HTTPResponse:
    return HTTPResponse(io.BytesIO(body), preload_content=False)
