"""Clients in any language: a user's program that speaks lines of JSON (``--client-program``)."""

from splitbrain.systems.client_program.client_adapter import (
    ClientProgramOptions,
    ClientProgramSystem,
)

SYSTEMS = {ClientProgramSystem.name: ClientProgramSystem}
OPTIONS = ClientProgramOptions.declarations()
