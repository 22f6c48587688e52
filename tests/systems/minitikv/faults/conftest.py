"""These tests reuse the simulated cluster from the nemesis tests."""

from tests.nemesis.conftest import local, pytest_pyfunc_call, sim, stand  # noqa: F401
