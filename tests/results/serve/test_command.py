"""``splitbrain serve`` as a command."""

import socket
import ssl
import sys
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import HTTPCookieProcessor, HTTPSHandler, build_opener, urlopen

import pytest
from click.testing import CliRunner

from splitbrain.cli import main
from tests.certificates import certificate


def test_serve_prints_its_address_and_exits_on_ctrl_c(serving, store):
    with serving(store) as link:
        assert urlsplit(link).hostname == "127.0.0.1"
        assert b"register" in urlopen(link).read()


def test_non_loopback_address_gets_a_generated_token(serving, store):
    with serving(store, "--host", "0.0.0.0", "--unencrypted") as link:
        address = f"http://127.0.0.1:{urlsplit(link).port}/"
        with pytest.raises(HTTPError, match="403"):
            urlopen(address)
        visitor = build_opener(HTTPCookieProcessor())
        assert b"register" in visitor.open(f"{address}?{urlsplit(link).query}").read()
        assert b"register" in visitor.open(address).read()


def test_a_certificate_encrypts_the_token_and_its_cookie(serving, store, tmp_path):
    cert, key = certificate(tmp_path, "server")
    flags = ("--host", "0.0.0.0", "--certfile", str(cert), "--keyfile", str(key))
    with serving(store, *flags) as link:
        url, cookies = urlsplit(link), HTTPCookieProcessor()
        visitor = build_opener(
            cookies, HTTPSHandler(context=ssl.create_default_context(cafile=cert))
        )
        assert (
            b"register"
            in visitor.open(f"{url.scheme}://127.0.0.1:{url.port}/?{url.query}").read()
        )
        assert [cookie.secure for cookie in cookies.cookiejar] == [True]


@pytest.mark.parametrize(
    ("options", "code", "message"),
    [
        (["--port", "{taken}"], 4, "port {taken} on 127.0.0.1 is already in use. Choose another"),
        (["--host", "192.0.2.7"], 4, "192.0.2.7 is not an address of this machine"),
        (["--host", "0.0.0.0", "--port", "0"], 2, "--host 0.0.0.0 accepts connections from other"),
        (["--certfile", __file__], 2, "cannot load --certfile"),
        (["--results-dir", "nowhere"], 2, "nowhere: no such directory. Specify the results directory"),
    ],
)  # fmt: skip
def test_startup_errors_are_one_line(store, options, code, message):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        arguments = [option.format(taken=port) for option in options]
        result = CliRunner().invoke(main, ["serve", "--results-dir", str(store), *arguments])
    assert result.exit_code == code
    assert result.stderr.startswith(f"splitbrain: {message.format(taken=port)}")
    assert result.stderr.count("\n") == 1


def test_missing_extra_prints_the_install_command(monkeypatch, store):
    monkeypatch.setitem(sys.modules, "starlette", None)
    result = CliRunner().invoke(main, ["serve", "--results-dir", str(store)])
    assert result.exit_code == 4
    assert "To install it, run: " in result.stderr
    assert "'uvicorn" in result.stderr
