"""The built-in options that a system may have to honor."""

from __future__ import annotations

from splitbrain.contracts.clients import DriverOptions, LeaseOptions
from splitbrain.contracts.shared_options import ConsistencyOptions, RunOptions


class StandardOptions(ConsistencyOptions, DriverOptions, LeaseOptions):
    """The built-in options that affect a system's clients or its guarantees.

    Read them as in ``StandardOptions.of(spec).read_from``. They include ``isolation``,
    ``read_from``, ``guarantee``, ``driver_retries`` and ``lease_s``. See
    ``splitbrain list options`` for their values.
    """

    @property
    def promise(self) -> str:
        """The option ``guarantee``."""
        return self.guarantee

    @property
    def targets(self) -> tuple[str, ...]:
        """The roles to which random faults are restricted, if any."""
        from splitbrain.nemesis.rotation import RotationOptions

        return RotationOptions.of(self._values).targets or ()

    @property
    def locks(self) -> str | None:
        """How the ``lock`` workload implements its locks."""
        from splitbrain.workloads.lock import LockOptions

        return LockOptions.of(self._values).locks

    @property
    def sql_access(self) -> tuple[str, ...] | None:
        """The ways in which SQL statements find their rows, if the user has selected any."""
        from splitbrain.systems.sql.options import SqlOptions

        return SqlOptions.given(self._values).sql_access

    @property
    def image(self) -> str | None:
        """The container image that the user has selected."""
        from splitbrain.substrates.docker.options import DockerOptions

        return DockerOptions.of(self._values).image

    @property
    def op_timeout(self) -> float | None:
        """The timeout for one operation, if the user has set one."""
        return RunOptions.of(self._values).op_timeout

    @property
    def client_program(self) -> str | None:
        """The command of the program that replaces the system's clients."""
        from splitbrain.systems.client_program.command import ClientProgramOptions

        return ClientProgramOptions.of(self._values).client_program
