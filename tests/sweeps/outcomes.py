"""Tests that fail in each of the ways that pytest and its plugins offer. See test_outcomes.py.

Each name begins with the result of a sweep in which only a fault makes the test go wrong. With
WRONG=always, it goes wrong without a fault. With PLAIN=1, it runs without splitbrain.
"""

import asyncio
import contextlib
import itertools
import os
import threading
import time
import unittest
import warnings

import pytest
import redis

import splitbrain as sb

if os.environ.get("PLAIN"):

    class StandIn:
        def eventually(self, check):
            return check()

        act = eventually

        def race(self, *actions):
            return [action() for action in actions]

    @pytest.fixture
    def sweep():
        return StandIn()

    def goes_wrong(sweep):
        return True

else:
    STACK = sb.Stack({"cache": sb.Service("redis")})
    pytestmark = pytest.mark.sweep(STACK, faults=["lost-reply"], recovery_s=0.1)

    def goes_wrong(sweep):
        """Perform an action, and return whether the test should fail."""
        address = sweep.url("cache")

        def increment():
            with redis.Redis.from_url(address) as client:
                client.incr("hits")

        return not sweep.act(increment).ok or os.environ.get("WRONG") == "always"


class TestCase(unittest.TestCase):
    is_wrong = False

    @pytest.fixture(autouse=True)
    def _use_sweep(self, sweep):
        self.sweep = sweep

    def test_invalid_assertion(self):
        assert not goes_wrong(self.sweep)

    def test_unknown_error(self):
        if goes_wrong(self.sweep):
            raise KeyError

    def test_invalid_sub_test(self):
        is_wrong = goes_wrong(self.sweep)
        with self.subTest("first"):
            assert not is_wrong

    def test_invalid_several_cleanups(self):
        if goes_wrong(self.sweep):
            for _ in range(4):
                self.addCleanup(self.fail, "cleanup")

    def test_invalid_tear_down(self):
        self.is_wrong = goes_wrong(self.sweep)

    def tearDown(self):
        assert not self.is_wrong

    @unittest.expectedFailure
    def test_xfail_expected_failure(self):
        assert not goes_wrong(self.sweep)

    @unittest.expectedFailure
    def test_failure_unexpected_success(self):
        goes_wrong(self.sweep)

    def test_valid_new_test_case(self):
        assert "is_used" not in vars(self)
        self.is_used = goes_wrong(self.sweep)


class TestAsync(unittest.IsolatedAsyncioTestCase):
    @pytest.fixture(autouse=True)
    def _use_sweep(self, sweep):
        self.sweep = sweep

    async def test_invalid_coroutine(self):
        await asyncio.sleep(0)
        assert not goes_wrong(self.sweep)


class TestPlainClass:
    def test_valid_new_instance(self, sweep):
        assert not vars(self)
        self.is_used = goes_wrong(sweep)


def test_invalid_subtest(sweep, subtests):
    is_wrong = goes_wrong(sweep)
    with subtests.test("fails"):
        assert not is_wrong
    with subtests.test("passes"):
        pass


def test_invalid_subtest_before_a_skip(sweep, subtests):
    if goes_wrong(sweep):
        with subtests.test():
            pytest.fail("wrong")
        pytest.skip()


def test_invalid_soft_assertion(sweep, check):
    check.is_false(goes_wrong(sweep))


def test_invalid_soft_assertion_before_a_check(sweep, check):
    check.is_false(goes_wrong(sweep))
    sweep.eventually(lambda: None)


def test_invalid_soft_assertion_in_a_check(sweep, check):
    is_wrong = goes_wrong(sweep)

    @sweep.eventually
    def is_right():
        check.is_false(is_wrong)


def test_invalid_soft_assertion_in_an_action(sweep, check):
    is_wrong = goes_wrong(sweep)
    sweep.act(lambda: check.is_false(is_wrong))


def test_invalid_soft_assertion_in_a_race(sweep, check):
    is_wrong = goes_wrong(sweep)
    sweep.race(lambda: None, lambda: check.is_false(is_wrong))


@pytest.mark.skipif(bool(os.environ.get("PLAIN")), reason="requires a second try")
def test_valid_soft_failures_in_an_early_try(sweep, check, subtests):
    goes_wrong(sweep)
    tries = itertools.count()

    @sweep.eventually
    def is_late():
        number = next(tries)
        with subtests.test():
            assert number
        check.is_true(number)


def test_invalid_caught_check(sweep):
    is_wrong = goes_wrong(sweep)
    with contextlib.suppress(AssertionError):
        sweep.eventually(lambda: not is_wrong)
    assert not os.environ.get("PLAIN")


def test_invalid_exception_group(sweep):
    if goes_wrong(sweep):
        raise ExceptionGroup("tasks", [KeyError(), ExceptionGroup("inner", [AssertionError()])])


@pytest.fixture
def errors(sweep):
    errors = []
    yield errors
    if errors:
        raise errors[0]


def test_invalid_teardown(sweep, errors):
    if goes_wrong(sweep):
        errors.append(AssertionError("an invariant"))


def test_unknown_teardown(sweep, errors):
    if goes_wrong(sweep):
        errors.append(KeyError())


def test_unknown_exit(sweep):
    if goes_wrong(sweep):
        raise SystemExit(0)


@pytest.mark.filterwarnings("error::UserWarning")
def test_unknown_warning(sweep):
    if goes_wrong(sweep):
        warnings.warn("wrong", stacklevel=1)


@pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")
def test_unknown_thread_exception(sweep):
    if goes_wrong(sweep):
        thread = threading.Thread(target=lambda: 1 / 0)
        thread.start()
        thread.join()


@pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")
def test_unknown_unraisable_exception(sweep):
    class Broken:
        def __del__(self):
            raise KeyError

    if goes_wrong(sweep):
        Broken()


@pytest.mark.xfail(strict=True, raises=AssertionError)
def test_xfail_known_bug(sweep):
    assert not goes_wrong(sweep)


@pytest.mark.xfail
def test_xfail_soft_failures(sweep, check, subtests):
    is_wrong = goes_wrong(sweep)
    with subtests.test():
        assert not is_wrong
    check.is_false(is_wrong)


@pytest.mark.xfail(raises=KeyError)
def test_invalid_other_than_the_known_bug(sweep):
    assert not goes_wrong(sweep)


@pytest.mark.xfail(strict=True)
def test_failure_fixed_bug(sweep):
    goes_wrong(sweep)


@pytest.mark.timeout(3)
def test_timeout_in_an_action(sweep):
    if goes_wrong(sweep):
        sweep.act(lambda: time.sleep(100))


@pytest.mark.timeout(3, func_only=True)
def test_timeout_in_an_async_check(sweep):
    if goes_wrong(sweep):
        sweep.eventually(
            lambda: time.sleep(100) if os.environ.get("PLAIN") else asyncio.sleep(100)
        )


@pytest.mark.timeout(3)
def test_timeout_that_is_caught(sweep, check):
    if goes_wrong(sweep):
        with check:
            time.sleep(100)


_FAILURES = itertools.count()


@pytest.mark.timeout(3)
def test_timeout_after_a_failure(sweep):
    if goes_wrong(sweep):
        assert next(_FAILURES)
        time.sleep(100)
