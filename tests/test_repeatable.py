"""Every pytest session uses the same random values, so that failures are reproducible anywhere."""

from __future__ import annotations

import pytest

pytest_plugins = "pytester"

SUITE = """
import secrets
from hypothesis import given, settings, strategies as st

@settings(max_examples=5)
@given(st.integers())
def test_examples(number):
    print("drawn", number)

def test_seeds():
    print("drawn", secrets.randbelow(1_000_000))
"""


@pytest.mark.deep
def test_two_sessions_draw_the_same_random_values(
    pytester: pytest.Pytester, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    conftest = request.config.rootpath / "tests" / "conftest.py"
    pytester.makeconftest(conftest.read_text())
    monkeypatch.setenv("PYTHONPATH", str(request.config.rootpath))
    pytester.makepyfile(SUITE)

    def run_suite(*arguments: str) -> list[str]:
        result = pytester.runpytest_subprocess("-s", "-p", "no:cacheprovider", *arguments)
        result.assert_outcomes(passed=2)
        return [line for line in result.outlines if "drawn" in line or "base seed" in line]

    first = run_suite()
    assert len(first) > 5
    assert run_suite() == first
    assert run_suite("--hypothesis-profile=explore") != first
