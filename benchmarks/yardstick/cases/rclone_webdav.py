"""rclone 1.61.1, ``serve webdav``: a kill during a PUT destroys the previous contents of the file.

Cause: the local backend's ``Object.Update`` opens the destination with O_TRUNC.
Fix: release 1.63.1, which writes a small upload to a ".partial" file and renames it.
"""

from urllib.request import Request, urlopen

import pytest

import splitbrain as sb

SERVER = "rclone serve webdav {data} --addr {host}:{port} --config /dev/null"


@pytest.mark.sweep(sb.Stack({"dav": sb.Service(command=SERVER, passive=True)}), recovery_s=1)
def test_a_file_has_its_old_or_its_new_contents(sweep: sb.Sweep) -> None:
    url = f"{sweep.url('dav')}/notes.txt"

    def put(contents: bytes) -> None:
        urlopen(Request(url, data=contents, method="PUT"), timeout=10).close()

    put(b"old")
    upload = sweep.act(lambda: put(b"new"))

    @sweep.eventually
    def file_is_intact() -> None:
        with urlopen(url, timeout=10) as response:
            contents = response.read()
        assert contents == b"new" or (contents == b"old" and not upload.ok)
