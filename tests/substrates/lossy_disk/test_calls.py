"""Which call a trap chooses if it is not given a file or a count."""

import os
from collections import Counter
from types import SimpleNamespace

from splitbrain.substrates.lossy_disk import calls as module
from splitbrain.substrates.lossy_disk.calls import Call, Calls, Trap


def test_every_rare_call_is_used_before_the_steady_ones(monkeypatch):
    clock = SimpleNamespace(now=0.0)

    def tick():
        clock.now += 1e-6
        return clock.now

    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=tick))

    def program():
        for number in range(10_000):
            for _ in range(50):
                clock.now += 0.005
                yield from (Call("write", "log"), Call("fsync", "log"))
            name = f"snap/{number:x}0"
            yield from (Call("create", "tmp"), Call("rename", name, "tmp"), Call("fsync", name))

    calls, stream, struck = Calls(), program(), []
    for _ in range(300):
        calls.count(next(stream))
    for seed in range(12):
        calls.set_traps("f", [Trap(count=0, patience_s=4, seed=seed)])
        while calls.hit("f") is None:
            calls.count(call := next(stream))
            calls.reach(call, "before", os.getpid())
            calls.reach(call, "after", os.getpid())
        hit = calls.remove_traps("f", used=True)
        struck.append((hit.side, hit.call.kind, hit.call.pattern))
    assert set(struck[:3]) == {
        ("before", "create", "tmp"),
        ("before", "rename", "snap/*"),
        ("before", "fsync", "snap/*"),
    }
    assert ("after", "rename", "snap/*") in struck
    assert Counter(pattern for _, _, pattern in struck)["log"] <= 2
