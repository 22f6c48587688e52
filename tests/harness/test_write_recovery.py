"""Neither reads nor other functions show that a failing write has recovered."""

import pytest

from splitbrain import Op
from splitbrain.harness.write_recovery import WriteRecovery


@pytest.mark.parametrize("failing", ["write", "cas", "delete"])
def test_each_function_must_succeed_again(failing):
    recovery = WriteRecovery(answers=())

    def complete(f, error=None):
        recovery.observe(Op(process=0, type="fail" if error else "ok", f=f, error=error))

    complete(failing)
    complete(failing, "read-only")
    recovery.begin_wait()
    for f in ["put", *["read"] * 1000]:
        complete(f)
    assert (recovery.is_complete, recovery.lasting_error) == (False, "")
    complete(failing, "read-only")
    assert recovery.lasting_error == "read-only"
    complete(failing)
    assert (recovery.is_complete, recovery.lasting_error) == (True, "")


@pytest.mark.parametrize(
    ("has_written", "is_recovered"),
    [(["cas"], False), (["cas", "delete"], False), (["cas", "write"], True)],
)
def test_a_mismatch_is_enough_only_if_another_function_can_show_that_writes_work(
    has_written, is_recovered
):
    recovery = WriteRecovery(answers=("cas-mismatch",))
    for f in has_written:
        recovery.observe(Op(process=0, type="ok", f=f))
    recovery.observe(Op(process=0, type="fail", f="cas", error="read-only"))
    recovery.begin_wait()
    recovery.observe(Op(process=0, type="fail", f="cas", error="cas-mismatch: found 3"))
    assert recovery.is_complete == is_recovered
