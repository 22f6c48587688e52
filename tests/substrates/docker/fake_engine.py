"""A proxy for the real Docker engine that can reject requests, drop connections or hang."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import socket
import threading
from pathlib import Path
from typing import Any

REAL = "/var/run/docker.sock"


class FakeEngine:
    """A Unix socket that forwards each request to Docker, unless the request matches a rule.

    Attributes:
        rules: pairs of a pattern for "METHOD path" and an action. An action is a (status, message)
            pair, ``hang`` or ``die``.
        dead: whether the engine has died. If so, every connection is closed immediately.
        requests: the "METHOD path" of every request received.
    """

    def __init__(self, path: Path, *rules: tuple[str, Any]) -> None:
        self.rules = list(rules)
        self.dead = False
        self.requests: list[str] = []
        self.url = f"unix://{path}"
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.bind(str(path))
        self._socket.listen(64)
        self._released = threading.Event()
        self._open: list[socket.socket] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        """Stop accepting connections, and release all hanging requests."""
        self._released.set()
        self._socket.close()

    def cut(self) -> None:
        """Close every open connection."""
        while self._open:
            with contextlib.suppress(OSError):
                self._open.pop().shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            self._open.append(connection)
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            stream = connection.makefile("rb")
            method_and_path = stream.readline().decode().split()
            if len(method_and_path) < 2 or self.dead:
                return
            headers = http.client.parse_headers(stream)
            body = stream.read(int(headers.get("Content-Length") or 0))
            request_line = f"{method_and_path[0]} {method_and_path[1]}"
            self.requests.append(request_line)
            for pattern, action in self.rules:
                if re.search(pattern, request_line):
                    self._misbehave(connection, action)
                    return
            self._forward(connection, method_and_path, headers, body)

    def _misbehave(self, connection: socket.socket, action: Any) -> None:
        if action == "hang":
            self._released.wait()
        elif action == "die":
            self.dead = True
        else:
            status, message = action
            text = json.dumps({"message": message}).encode()
            connection.sendall(_head(status, len(text)) + text)

    def _forward(
        self, client: socket.socket, request_parts: list[str], headers: Any, body: bytes
    ) -> None:
        engine = http.client.HTTPConnection("localhost")
        engine.sock = socket.socket(socket.AF_UNIX)
        with contextlib.closing(engine):
            engine.sock.connect(REAL)
            request_headers = {k: v for k, v in headers.items() if k.lower() != "connection"}
            engine.request(
                request_parts[0],
                request_parts[1],
                body,
                {**request_headers, "Connection": "close"},
            )
            response = engine.getresponse()
            kind = response.headers.get("Content-Type", "application/json")
            client.sendall(_head(response.status, response.length, kind))
            while not self.dead and (chunk := response.read1()):
                client.sendall(chunk if response.length is not None else _chunk(chunk))
            if response.length is None:
                client.sendall(_chunk(b""))


def _chunk(part: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(part), part)


def _head(status: int, length: int | None, kind: str = "application/json") -> bytes:
    chunked = "Transfer-Encoding: chunked\r\n"
    size = chunked if length is None else f"Content-Length: {length}\r\n"
    lines = f"HTTP/1.1 {status} {http.client.responses.get(status, 'Odd')}\r\n"
    return f"{lines}Content-Type: {kind}\r\n{size}Connection: close\r\n\r\n".encode()
