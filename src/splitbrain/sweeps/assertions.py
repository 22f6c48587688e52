"""Recognizes failed assertions. The process of a suite's tests needs this without the rest."""

from __future__ import annotations


def is_assertion(error: BaseException) -> bool:
    """Whether an exception is a failed check, one from ``pytest.fail``, or a group that has one."""
    return assertion_in(error) is not None


def assertion_in(error: BaseException) -> BaseException | None:
    if isinstance(error, BaseExceptionGroup):
        assertions = (assertion_in(member) for member in error.exceptions)
        return next((member for member in assertions if member is not None), None)
    # The subclasses of Failed, such as that of pytest.xfail, end a test for other reasons.
    if isinstance(error, AssertionError) or type(error).__name__ == "Failed":
        return error
    return None
