"""Which requests are allowed, and how pages display an untrusted results directory."""

import pytest
from starlette.testclient import TestClient

from splitbrain.results.serve.application import StoreViews, application
from splitbrain.results.serve.guards import Access
from splitbrain.results.store_index.index import StoreIndex

from .conftest import HOSTILE, RUNS

SERVER = "http://127.0.0.1:8080"


@pytest.fixture
def client_with(store, tmp_path):
    def client_with(**access):
        app = application(
            StoreViews(store, StoreIndex(store, cache=tmp_path)), Access(**access)
        )
        return TestClient(app, base_url=SERVER, follow_redirects=False)

    return client_with


@pytest.mark.parametrize(
    "path",
    [
        "/files/out", "/files/up/secret", "/files/../secret", "/files/%2e%2e/secret",
        "/files/..%2fsecret", "/files//etc/passwd", "/files/%00", f"/files/{'x' * 300}",
        "/runs/up", "/runs/../secret", "/compare?run=up&run=latest", "/nothing",
    ],
)  # fmt: skip
def test_paths_outside_the_results_directory_are_not_found(client_with, path):
    response = client_with().get(path)
    assert response.status_code == 404
    assert "secret\n" not in response.text


def test_files_are_served_unchanged_in_a_sandbox(client_with, store):
    client = client_with()
    for path in ("latest/report.html", "strange/20260101T000000.000/page.html"):
        response = client.get(f"/files/{path}")
        assert response.content == (store / path).read_bytes()
        assert response.headers["content-type"] == "text/html; charset=utf-8"
        assert response.headers["content-security-policy"] == "sandbox allow-scripts"
        assert response.headers["x-content-type-options"] == "nosniff"
    log = client.get("/files/latest/logs/n1.log")
    assert log.headers["content-type"].startswith("text/plain")
    assert log.headers["content-security-policy"] == "sandbox allow-scripts"


def test_other_hosts_and_methods_are_rejected(client_with):
    client = client_with(hosts=("localhost", "127.0.0.1", "ci.example"))
    for host in ("localhost:9000", "127.0.0.1", "CI.example:80"):
        assert client.get("/", headers={"host": host}).status_code == 200
    for host in ("rebound.example", "127.0.0.1.rebound.example", "192.0.2.1", ""):
        assert client.get("/", headers={"host": host}).status_code == 400
    everywhere = client_with(any_address=True)
    assert everywhere.get("/", headers={"host": "192.0.2.1:8080"}).status_code == 200
    assert everywhere.get("/", headers={"host": "rebound.example"}).status_code == 400
    assert client.head("/").status_code == 200
    for method in ("POST", "PUT", "DELETE", "OPTIONS"):
        assert client.request(method, "/").status_code == 405


def test_only_the_token_or_its_cookie_grants_access(client_with):
    client = client_with(token="T; ö")
    for path in ("/", "/files/latest/spec.json", "/?token=wrong", "/?token="):
        assert client.get(path).status_code == 403
    client.cookies.set("splitbrain", "wrong")
    assert client.get("/").status_code == 403
    client.cookies.clear()
    login = client.get("/", params={"q": "a b", "token": "T; ö"})
    assert login.status_code == 303
    assert login.headers["location"] == "/?q=a+b"
    cookie = login.headers["set-cookie"].lower()
    assert "httponly" in cookie
    assert "samesite=lax" in cookie
    assert client.get("/").status_code == 200
    redirect = client_with(token="T").get(f"{SERVER}//other.example/?token=T")
    assert redirect.headers["location"] == "/other.example/"


def test_stored_text_is_escaped_and_unreadable_runs_show_the_reason(client_with):
    client = client_with()
    page = client.get("/", params={"q": HOSTILE})
    policy = page.headers["content-security-policy"]
    assert "default-src 'none'" in policy
    assert "'unsafe-inline'" not in policy.partition("script-src")[2].partition(";")[0]
    pages = [page.text, client.get("/").text, client.get(f"/{HOSTILE}").text]
    pages.append(client.get("/runs/strange/20260101T000000.000").text)
    for text in pages:
        assert HOSTILE not in text
        assert "&lt;img" in text
    list_page = pages[1]
    assert "broken/20260101T000000.000" in list_page
    assert "invalid test spec" in list_page
    for time in RUNS.values():
        assert f'href="/runs/register/{time}"' in list_page
