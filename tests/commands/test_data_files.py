"""A system's ``data_files``, which select the files that ``truncate`` and ``bit-flip`` damage."""

from __future__ import annotations

import json

import pytest

PLUGIN = """
import sys

import splitbrain as sb

SERVER = '''
import http.server, os, sys
host, port = sys.argv[1].split(":")
os.makedirs(sys.argv[2] + "/deep/er", exist_ok=True)
open(sys.argv[2] + "/deep/er/1.log", "a").write("x" * 100)
os.path.islink(sys.argv[2] + "/far") or os.symlink(sys.argv[3], sys.argv[2] + "/far")
http.server.HTTPServer((host, int(port)), None).serve_forever()
'''


class Client:
    def __init__(self, address, timeout_s):
        self.kept = {}

    def get(self, key):
        return self.kept.get(key)

    def put(self, key, value):
        self.kept[key] = value


class Logs(sb.SystemUnderTest):
    client = Client
    server = sb.Server(data_files=(PATTERN,))

    def program(self, spec, node, links):
        argv = (sys.executable, "-c", SERVER, node.address, node.data_dir, FAR)
        return sb.Program(name="logs", argv=argv)


SYSTEMS = {"logs": Logs}
"""


@pytest.fixture
def truncated(tmp_path, invoke):
    """Inject ``truncate`` with a file pattern, and return its proof of effect or the error."""

    def run(pattern):
        far = tmp_path / "far"
        far.mkdir()
        (far / "mine.txt").write_text("unrelated data")
        plugin = tmp_path / "logs.py"
        plugin.write_text(
            PLUGIN.replace("PATTERN", repr(pattern)).replace("FAR", repr(str(far)))
        )
        faults = tmp_path / "faults.jsonl"
        faults.write_text('{"time_ns": 200000000, "f": "start-truncate", "targets": ["n1"]}\n')
        result = invoke(
            "run", "register", "--load", plugin, "--system", "logs", "--nodes", 1,
            "--concurrency", 1, "--time-limit", 2, "--faults", faults,
        )  # fmt: skip
        assert (far / "mine.txt").read_text() == "unrelated data"
        if result.exit_code in (2, 4):
            return result.output
        history = (tmp_path / "store" / "latest" / "history.jsonl").read_text().splitlines()
        proofs = [json.loads(line)["value"]["proof"] for line in history if '"proof"' in line]
        return proofs[0][0]["observed"]

    return run


@pytest.mark.processes
def test_pattern_matches_files_in_subdirectories(truncated):
    assert truncated("**/*.log").startswith("1.log (100 bytes) ends at byte")


@pytest.mark.processes
def test_unmatched_pattern_lists_the_existing_files(truncated):
    message = truncated("**/*.txt")  # the only match is behind a symlink
    assert message.endswith("matches data_files (**/*.txt); the node has deep/er/1.log")


def test_pattern_outside_the_data_directory_is_rejected(truncated):
    assert "'../*', which may be outside it" in truncated("../*")
