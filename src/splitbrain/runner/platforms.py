"""Decides which tests can run on a platform other than Linux."""

from __future__ import annotations

from splitbrain.contracts.substrate_traits import traits_of
from splitbrain.env.platforms import LINUX_AND_MACOS, MACOS, current_platform, platform_problem


def substrate_problem(substrate: str, *, has_endpoints: bool = False) -> str | None:
    """Return why this platform cannot run tests on the substrate, or None if it can."""
    traits = traits_of(substrate)
    if traits.is_simulated:
        return platform_problem("simulation", LINUX_AND_MACOS)
    if traits.takes_endpoints and has_endpoints and not traits.controls_endpoints:
        return platform_problem("testing existing servers", LINUX_AND_MACOS)
    problem = platform_problem(f"the substrate {substrate}")
    if current_platform() == MACOS:
        return f"{problem}, or use --on sim for minitikv or --endpoints for existing servers"
    return problem
