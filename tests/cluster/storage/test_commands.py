"""The effect of commands on the state, tested against a dict."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.storage.columns import Column, Columns
from splitbrain.cluster.storage.commands import (
    Batch,
    Cas,
    Delete,
    DeleteRange,
    Outcome,
    Put,
    decode_command,
    encode_command,
    execute,
    key_outside,
    raw_pairs,
)

keys = st.sampled_from([b"", b"a", b"b", b"bb", b"c\xff", b"\xff"])
values = st.sampled_from([b"", b"1", b"2"])
maybe = st.none() | values
commands = st.one_of(
    st.builds(Put, keys, values),
    st.builds(Delete, keys),
    st.builds(Cas, keys, maybe, maybe),
    st.builds(DeleteRange, keys, keys),
    st.lists(st.tuples(st.just(Column.RAW), keys, maybe), max_size=3).map(
        lambda writes: Batch(tuple(writes))
    ),
)


def execute_on_dict(model: dict[bytes, bytes], command) -> Outcome:
    if isinstance(command, Put):
        model[command.key] = command.value
    elif isinstance(command, Delete):
        model.pop(command.key, None)
    elif isinstance(command, DeleteRange):
        for key in list(model):
            if command.start <= key and (not command.end or key < command.end):
                del model[key]
    elif isinstance(command, Batch):
        for _, key, v in command.writes:
            model.pop(key, None) if v is None else model.update({key: v})
    else:
        value = model.get(command.key)
        if value == command.previous:
            if command.value is None:
                model.pop(command.key, None)
            else:
                model[command.key] = command.value
        return Outcome(value == command.previous, value)
    return Outcome(True, None)


@given(st.lists(commands, max_size=40), keys, keys, st.integers(0, 4))
def test_commands_behave_like_a_dict(script, start, end, limit):
    state, model = Columns(), {}
    for command in script:
        assert decode_command(encode_command(command)) == command
        assert execute(state, command) == execute_on_dict(model, command)
    assert len(state) == len(model)
    assert all(state.get(Column.RAW, key) == model.get(key) for key in model)
    pairs_in_range = sorted(
        (k, v) for k, v in model.items() if k >= start and (not end or k < end)
    )
    assert list(raw_pairs(state, start, end, limit=limit)) == pairs_in_range[:limit]
    reversed_pairs = sorted(
        ((k, v) for k, v in model.items() if end <= k < start), reverse=True
    )
    assert (
        list(raw_pairs(state, start, end, limit=limit, reverse=True)) == reversed_pairs[:limit]
    )


@given(commands, keys, keys)
def test_key_outside_detects_commands_that_reach_beyond_the_region(command, start, end):
    region = Region(1, start, end)
    old_model = dict.fromkeys(sorted([b"", b"a", b"b", b"bb", b"c\xff", b"\xff"]), b"old")
    if isinstance(command, DeleteRange):
        ends_outside = bool(end) and (not command.end or command.end > end)
        expected = ends_outside or not region.covers(command.start)
    else:
        new_model = dict(old_model)
        command_keys = (
            [write[1] for write in command.writes]
            if isinstance(command, Batch)
            else [command.key]
        )
        execute_on_dict(new_model, command)
        changed = [key for key in old_model if new_model.get(key) != old_model[key]]
        assert all(key in command_keys for key in changed)
        expected = not all(region.covers(key) for key in command_keys)
    assert (key_outside(command, region) is not None) is expected
