"""The commands that pages suggest can be pasted into a shell."""

import html
import re
import shlex
import shutil
from urllib.parse import quote

import pytest

from .test_links import RUN, client_of


@pytest.mark.parametrize(("name", "prefix"), [("it's $(a); b", ""), ("-x", "./")])
def test_the_report_command_keeps_its_path(name, prefix, store, tmp_path):
    results, path = tmp_path / "results", RUN.replace("register", name)
    shutil.copytree(store / RUN, results / path, ignore=shutil.ignore_patterns("*.html"))
    page = client_of(results).get(f"/runs/{quote(path)}").text
    argument = html.unescape(re.search("<code>splitbrain report (.*?)</code>", page)[1])
    assert shlex.split(argument) == [prefix + path]
