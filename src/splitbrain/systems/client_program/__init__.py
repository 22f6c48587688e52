"""Clients in any language: a user's program that speaks lines of JSON (``--client-program``)."""

from splitbrain.contracts.option import Option
from splitbrain.systems.client_program.client_adapter import OPTION, ClientProgramSystem

SYSTEMS = {ClientProgramSystem.name: ClientProgramSystem}

OPTIONS = {OPTION: Option(words="command that speaks to the system for us: --client-program")}
