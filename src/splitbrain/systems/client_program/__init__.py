"""Clients in any language: programs that use the JSON-lines protocol (``--client-program``)."""

from splitbrain.contracts.clients import OperationOptions
from splitbrain.systems.client_program.client_adapter import AnyServers
from splitbrain.systems.client_program.command import ClientProgramOptions

SYSTEMS = {AnyServers.name: AnyServers}
OPTIONS = {**ClientProgramOptions.declarations(), **OperationOptions.declarations()}
