"""The object stores that splitbrain starts."""

import socket

import pytest

import splitbrain as sb
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec

PLAIN_WRITES = {"guarantee": "read-after-write", "skip-requests": "multipart,copy,copy-from"}
"""Avoids the known bugs of the servers."""
PLUGIN = """
import splitbrain as sb

class Minio(sb.SystemUnderTest):
    client = sb.Versioned
    options = {"list-quorum": "The plugin's own.", "bucket-versioning": "Also its own."}

    def program(self, spec, node, links):
        return sb.Program(name="own", argv=("true",))

SYSTEMS = {"minio": Minio}
"""


def run(workload, system, store, **settings):
    defaults = {"on": "local", "nodes": 1, "concurrency": 4, "rate": 40, "seed": 1}
    try:
        return sb.run(workload, system=system, results_dir=store, **defaults | settings)
    except sb.NotInstalled as error:
        pytest.skip(str(error))


@pytest.mark.processes
@pytest.mark.deep_except("minio")
@pytest.mark.parametrize("system", ["minio", "seaweedfs", "garage"])
def test_the_users_variables_have_no_effect(system, tmp_path, monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for name in ("AWS_ENDPOINT_URL", "http_proxy", "HTTPS_PROXY"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{closed.getsockname()[1]}")
        for name in (
            "AWS_PROFILE",
            "AWS_DEFAULTS_MODE",
            "MINIO_SITE_REGION",
            "GARAGE_RPC_SECRET",
        ):
            monkeypatch.setenv(name, "wrong")
        result = run("objects", system, tmp_path, time_limit=2, options=PLAIN_WRITES)
    assert result.valid, str(result)


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize(("system", "nodes"), [("minio", 4), ("seaweedfs", 3), ("garage", 3)])
@pytest.mark.usefixtures("network_namespaces")
def test_cluster_forms_again_after_all_nodes_are_killed(system, nodes, tmp_path):
    faults = [(2, 3, "kill", "all", {})]
    result = run(
        "objects",
        system,
        tmp_path,
        nodes=nodes,
        faults=faults,
        time_limit=5,
        on="netns",
        options=PLAIN_WRITES,
    )
    # A MinIO node that has just restarted sometimes reports that an existing object is missing.
    is_known_bug = system == "minio" and str(result).startswith("INVALID: stale read")
    assert result.valid or is_known_bug, str(result)


def test_a_plugin_named_minio_keeps_its_system_and_options(tmp_path):
    path = tmp_path / "own_minio.py"
    path.write_text(PLUGIN)
    catalog = catalogs.load([str(path)], catalogs.builtin())
    options = {"minio.list-quorum": "own", "minio.bucket-versioning": "own"}
    settings = {"workload": "register", "system": "minio", "on": "local", "options": options}
    test = resolve(make_spec(settings, catalog), catalog)
    assert type(test.system).__name__ == "Minio"
    assert options.items() <= test.spec.options.items()
