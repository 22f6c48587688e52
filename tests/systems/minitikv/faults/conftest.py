"""These tests run on the simulated cluster of the nemesis's tests."""

from tests.nemesis.conftest import local, pytest_pyfunc_call, sim, stand  # noqa: F401
