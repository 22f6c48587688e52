"""Neither reads nor other functions show that a failing write has recovered."""

from splitbrain import Op
from splitbrain.harness.write_recovery import WriteRecovery


def test_each_function_must_succeed_again():
    recovery = WriteRecovery(answers=())

    def complete(f, error=None):
        recovery.observe(Op(process=0, type="fail" if error else "ok", f=f, error=error))

    complete("write")
    complete("write", "read-only")
    recovery.begin_wait()
    for f in ["cas", *["read"] * 1000]:
        complete(f)
    assert (recovery.is_complete, recovery.lasting_error) == (False, "")
    complete("write", "read-only")
    assert recovery.lasting_error == "read-only"
    complete("write")
    assert (recovery.is_complete, recovery.lasting_error) == (True, "")
