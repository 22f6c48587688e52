"""JSON lines histories remain readable after any crash of the writer."""

import os

import pytest

from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.env.random import Random
from splitbrain.errors import HostError, MalformedFile
from splitbrain.history.history import History
from splitbrain.history.jsonl import JsonlWriter, encode_op, read_history, write_history
from splitbrain.history.op import Op


def history(calls=8):
    shape = HistoryProfile(
        calls=calls, functions=("read", "write", "cas", "append"), crash=0.2, refuse=0.1,
        observe=True, keys=2, values=3,
    )  # fmt: skip
    return synthetic(Random(5).stream("jsonl"), shape)


def test_equal_ops_encode_to_equal_bytes():
    first = Op(process=0, type="ok", f="read", ext={"b": 1, "a": {"z": 1, "y": 2}})
    second = Op(process=0, type="ok", f="read", ext={"a": {"y": 2, "z": 1}, "b": 1})
    assert encode_op(first) == encode_op(second)
    assert b"key" not in encode_op(first)


def test_a_truncated_file_yields_its_complete_lines(tmp_path):
    """Truncate a small file at every byte, even mid-character, and a larger one at random."""
    stream, path = Random(1).stream("cut"), tmp_path / "h.jsonl"
    non_ascii = Op(index=8, process=9, type="invoke", f="write", value="häß€𝄞")
    for ops in ([*history()[:8], non_ascii], list(history(300))):
        data = b"".join(encode_op(op) + b"\n" for op in ops)
        is_small = len(data) < 2_000
        for end in (
            range(len(data) + 1)
            if is_small
            else [stream.randrange(len(data)) for _ in range(20)]
        ):
            path.write_bytes(data[:end])
            read_back, notes = read_history(path)
            lines = data[: end + 1].count(
                b"\n"
            )  # a line that is only missing its newline counts
            assert list(read_back) == ops[:lines]
            torn = end > 0 and data[end - 1 : end] != b"\n" != data[end : end + 1]
            assert [f"h.jsonl:{lines + 1}:" in note for note in notes] == [True] * torn


def test_only_flushed_records_reach_the_file(tmp_path):
    path, h = tmp_path / "h.jsonl", history(50)
    writer = JsonlWriter(path)
    for op in h[:30]:
        writer.write(op)
    assert path.read_bytes() == b""
    writer.flush()
    assert list(read_history(path)[0]) == list(h[:30])
    for op in h[30:]:
        writer.write(op)
    writer.close()
    writer.close()
    assert read_history(path)[0] == h


def test_a_batch_is_one_write_and_a_short_write_is_continued(tmp_path, monkeypatch):
    sizes, write, h = [], os.write, history(5)
    for name, length in (("whole", None), ("short", 7)):
        monkeypatch.setattr(
            os,
            "write",
            lambda fd, data, length=length: sizes.append(1) or write(fd, data[:length]),
        )
        with JsonlWriter(tmp_path / name) as writer:
            for op in h:
                writer.write(op)
        assert len(sizes) == 1 if length is None else len(sizes) > 20
        assert read_history(tmp_path / name)[0] == h


@pytest.mark.parametrize(
    ("lines", "number", "message"),
    [
        ([b'{"process":0,"type":"invoke","f":"r"}', b"{oops"], 2, "invalid JSON"),
        ([b'{"process":0,"type":"begin","f":"r"}'], 1, "'begin' for field type"),
        ([b'{"process":[1],"type":"ok","f":"r"}'], 1, "field process.*number or a name"),
        ([b'{"process":0,"type":"ok"}'], 1, "missing required field `f`"),
        ([b"7"], 1, "not an operation"),
        ([b'{"process":0,"type":"ok","f":"r"}'], 1, "without an open invocation"),
        (
            [b"", *[b'{"index":4,"process":0,"type":"invoke","f":"r"}'] * 2],
            3,
            "index 4 was already used",
        ),
        ([b'{"process":0,"type":"invoke","f":"\xff"}'], 1, "invalid UTF-8"),
    ],
)
def test_errors_identify_the_malformed_line(tmp_path, lines, number, message):
    path = tmp_path / "h.jsonl"
    path.write_bytes(b"".join(line + b"\n" for line in lines))
    with pytest.raises(MalformedFile, match=message) as caught:
        read_history(path)
    assert caught.value.line == number
    assert str(caught.value).startswith(f"{path}:{number}: ")
    assert "\n" not in str(caught.value)


def test_missing_files_and_unwritable_paths_are_reported(tmp_path):
    with pytest.raises(MalformedFile, match="cannot read the file"):
        read_history(tmp_path / "none")
    with pytest.raises(HostError, match="cannot open"):
        JsonlWriter(tmp_path / "no" / "such" / "h.jsonl")
    with pytest.raises(HostError, match="cannot write"):
        write_history(tmp_path, History())


def test_a_full_disk_is_a_host_error(tmp_path):
    if not os.path.exists("/dev/full"):
        pytest.skip("needs /dev/full")
    writer = JsonlWriter("/dev/full")
    writer.write(Op(process=0, type="invoke", f="read"))
    with pytest.raises(HostError, match="No space left"):
        writer.flush()
    writer.close()


def test_equal_extra_fields_are_stored_once(tmp_path):
    values = ["1", "1", "true", "1.0"]
    lines = [
        f'{{"process":{n},"type":"invoke","f":"read","table":{value}}}\n'
        for n, value in enumerate(values)
    ]
    path = tmp_path / "history.jsonl"
    path.write_text("".join(lines))
    ops = read_history(path)[0]
    assert ops[0].ext is ops[1].ext
    assert [type(op.ext["table"]) for op in ops] == [int, int, bool, float]
