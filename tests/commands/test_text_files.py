"""Handwritten files can use any common encoding and line ending."""

from __future__ import annotations

import codecs
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from splitbrain.campaigns.drill.form import read_form
from splitbrain.campaigns.drill.seeds import read_seeds
from splitbrain.errors import RequestError
from splitbrain.history.formats import read
from splitbrain.runner.schedule import find_schedule
from splitbrain.substrates.ssh.hosts import choose_hosts
from splitbrain.systems.minitikv.system import MinitikvSystem

SAVED: dict[str, Callable[[str], bytes]] = {
    "UTF-8 with BOM": lambda text: codecs.BOM_UTF8 + text.encode(),
    "CR LF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "no final newline": lambda text: text.rstrip("\n").encode(),
}
DRILL = """\
# each night
[[scenario]]
name = "regístro"
workload = "register"
seeds = "1..3"
"""
SEEDS = """\
[nightly."a b"]
7 = { verdict = "invalid" }
"""
HOSTS = """\
# the lab
n1=test@10.0.0.11:2222 key=~/.ssh/lab sudo=yes  # the fast one

10.0.0.12
"""
FAULTS = """\
// at three seconds
{"time_ns":3000000000,"f":"start-kill","targets":["n1"],"id":"k1"}

{"time_ns":6000000000,"f":"stop-kill","targets":["n1"],"id":"k1"}
"""
ETCD = """\
INFO  jepsen.util - 0\t:invoke\t:write\t1
INFO  jepsen.util - 0\t:ok\t:write\t1
"""
KV = """\
{:process 0, :type :invoke, :f :put, :key "é", :value "1"}
{:process 0, :type :ok, :f :put, :key "é", :value "1"}
"""


def scenarios(path: Path) -> Any:
    form, problems = read_form(path)
    return form.scenarios, problems


def schedule(path: Path) -> Any:
    return find_schedule(str(path), MinitikvSystem()).faults


READERS: dict[str, tuple[str, Callable[[Path], Any]]] = {
    "drill": (DRILL, scenarios),
    "seeds": (SEEDS, read_seeds),
    "hosts": (HOSTS, lambda path: choose_hosts([], str(path), own=True)),
    "faults": (FAULTS, schedule),
    "etcd": (ETCD, lambda path: read(path).history),
    "kv": (KV, lambda path: read(path).history),
}


@pytest.mark.parametrize("name", READERS)
def test_encoding_and_line_endings_do_not_change_the_content(name: str, tmp_path: Path) -> None:
    text, reader = READERS[name]
    path = tmp_path / "file"
    path.write_bytes(text.encode())
    expected = reader(path)
    assert expected
    for encoding, encode in SAVED.items():
        path.write_bytes(encode(text))
        assert reader(path) == expected, encoding


@pytest.mark.parametrize("name", READERS)
def test_legacy_code_page_is_rejected_with_the_line(name: str, tmp_path: Path) -> None:
    text, reader = READERS[name]
    path = tmp_path / "file"
    last = '{"id":"Prüfung"}' if name == "faults" else "# Prüfung"
    path.write_bytes(text.encode() + f"\n{last}\n".encode("cp1252"))
    with pytest.raises(RequestError) as caught:
        reader(path)
    line = text.count("\n") + 2
    assert f"file:{line}: " in str(caught.value)
    assert "UTF-8" in str(caught.value)


@pytest.mark.parametrize("name", READERS)
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_utf16_is_rejected_by_name(name: str, encoding: str, tmp_path: Path) -> None:
    text, reader = READERS[name]
    (tmp_path / "file").write_text(text, encoding)
    with pytest.raises(RequestError, match=r"UTF-16\. Save it as UTF-8"):
        reader(tmp_path / "file")


def test_schedule_can_be_a_json_array(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text('[{"time_ns":3.0,"f":"stop-kill"},{"time_ns":"1","f":"start-kill"}]')
    assert [(fault.time_ns, fault.f) for fault in schedule(path)] == [
        (1, "start-kill"),
        (3, "stop-kill"),
    ]
    path.write_text('[{"time_ns":3,"f":"stop-kill"},{"time_ns":1,"f":"kill"}]')
    with pytest.raises(RequestError, match=r"\(fault 2\): got f='kill'"):
        schedule(path)
