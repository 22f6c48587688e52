"""Clients in any language: programs that use the JSON-lines protocol (``--client-program``)."""

from splitbrain.systems.client_program.client_adapter import (
    AnyServers,
    ClientProgramOptions,
)

SYSTEMS = {AnyServers.name: AnyServers}
OPTIONS = ClientProgramOptions.declarations()
