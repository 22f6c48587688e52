"""Reads the whole state of an application. Whatever cannot be read is named, and never ends a sweep."""

from __future__ import annotations

import asyncio
import sqlite3
from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlsplit
from weakref import WeakKeyDictionary

from splitbrain.env.install_hints import install_hint
from splitbrain.sweeps.applications.application import ProgramFiles, SweptApplication
from splitbrain.sweeps.calls import CLIENT
from splitbrain.sweeps.states.changes import StateChange, unsupported_text
from splitbrain.sweeps.states.files import add_changed_files
from splitbrain.sweeps.states.servers import READERS, ServerAccess
from splitbrain.sweeps.states.tables import Tables

_latest_reads: Final = WeakKeyDictionary[SweptApplication, deque[Tables]]()
"""The tables at the beginning and the end of an attempt, which the next one is likely to repeat."""


@dataclass
class ApplicationState:
    """The data at one time.

    Attributes:
        files: by the service and its node.
        unread: why the data of a service is unknown.
        unsupported: the servers of a kind that has no reader.
        limits: what else is unknown, as texts for the verdict.
    """

    tables: Tables = field(default_factory=dict)
    files: dict[tuple[str, str], ProgramFiles] = field(default_factory=dict)
    unread: dict[str, str] = field(default_factory=dict)
    unsupported: set[str] = field(default_factory=set)
    limits: set[str] = field(default_factory=set)


async def read_state(
    application: SweptApplication, queues: Collection[str]
) -> ApplicationState:
    """Read all servers and files. The proxy reports none of these calls."""
    state = ApplicationState()
    latest = _latest_reads.setdefault(application, deque(maxlen=2))

    async def read_server(service: str, url: str) -> None:
        reader = READERS.get(urlsplit(url).scheme)
        if reader is None:
            state.unsupported.add(service)
            return
        try:
            tables = await asyncio.to_thread(
                reader.read, ServerAccess(service, url, queues, state.limits, list(latest))
            )
        except ImportError:
            hint = install_hint(f"splitbrain[{reader.extra}]")
            state.unread[service] = f"that requires a driver. {hint}"
        except Exception as error:  # noqa: BLE001 - each driver has its own errors
            state.unread[service] = _reason(error)
        else:
            state.tables |= tables

    async def read_files(service: str, node: str) -> None:
        try:
            state.files[service, node] = await application.read_files(node)
        except Exception as error:  # noqa: BLE001 - as above
            state.unread[service] = _reason(error)

    if application.action_files is not None:
        await read_files(CLIENT, CLIENT)
    await asyncio.gather(
        *(read_server(service, url) for service, url in application.server_urls().items()),
        *(
            read_files(service, node)
            for service, nodes in application.services.items()
            for node in nodes
            if node in application.programs
        ),
    )
    latest.append(state.tables)
    return state


def _reason(error: Exception) -> str:
    first_line, _, _ = str(error).partition("\n")
    return first_line or type(error).__name__


def change_between(before: ApplicationState, after: ApplicationState) -> StateChange:
    """Compare two states of one attempt. This blocks."""
    change = StateChange(unread=before.unread | after.unread, unsupported=after.unsupported)
    change.add_tables(before.tables, after.tables)
    change.limits |= (
        before.limits | after.limits | set(map(unsupported_text, after.unsupported))
    )
    for service, node in sorted(before.files.keys() & after.files.keys()):
        old, new = before.files[service, node], after.files[service, node]
        try:
            add_changed_files(change, service, old.contents, new.contents, new.placeholder)
        except sqlite3.Error as error:
            change.unread[service] = f"SQLite reported: {error}"
    return change
