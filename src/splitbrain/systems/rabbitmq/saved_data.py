"""Saves and restores a running broker by calling ``splitbrain_saved.erl`` inside it.

The calls use ``erl_call``, a small C program that comes with Erlang and starts no Erlang VM. The
compiled module and the saved states are files in the node's configuration directory, so that they
outlive a restart of the broker.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from functools import partial
from importlib.resources import files
from typing import Final
from urllib.parse import unquote

from splitbrain import HostError, Node, Unsupported
from splitbrain.systems.rabbitmq.settings import Version

_MODULE: Final = "splitbrain_saved"
_OLDEST: Final = (3, 10)
_NEWEST: Final = (4, 2)
"""The module calls internal functions, which another release series may have changed."""
_TIMEOUT_S: Final = 600.0
_EVALUATE: Final = """
command -v erl_call >/dev/null || PATH=$PATH:$(dirname "$(readlink -f "$(command -v erl)")")
printf '%s\\n' "$2" | HOME=$0 erl_call -address "$1" -R -e
"""
"""Some installations link only ``erl`` into the PATH. The cookie is a file in ``HOME``."""
_RESULT: Final = re.compile(r'\{ok, "(ok|unsupported|failed) ?(.*)"\}', re.DOTALL)


class SavedBroker:
    """The saved states of the broker that accepts Erlang connections at ``address``."""

    def __init__(self, node: Node, address: str) -> None:
        self._node = node
        self._address = address
        self._module = f"{node.config_dir}/{_MODULE}"
        self._count = 0

    async def save(self, version: Version) -> Callable[[], Awaitable[None]]:
        if not _OLDEST <= version <= _NEWEST:
            raise Unsupported("this version of RabbitMQ cannot be saved while it runs")
        if not self._count:
            await self._compile()
        self._count += 1
        path = f"{self._module}.{self._count}"
        await self._run("save", path)
        return partial(self._run, "restore", path)

    async def add_login(self, user: str, password: str, vhost: str) -> None:
        """Create a user that may do everything in a virtual host. Later states include both."""
        user, password, vhost = (_binary(text) for text in (user, password, vhost))
        await self._evaluate(
            f'rabbit_vhost:add({vhost}, <<"splitbrain">>), '
            f'ok = rabbit_auth_backend_internal:add_user({user}, {password}, <<"splitbrain">>), '
            f"ok = rabbit_auth_backend_internal:set_permissions({user}, {vhost}, "
            '<<".*">>, <<".*">>, <<".*">>, <<"splitbrain">>), "ok".'
        )

    async def _compile(self) -> None:
        source = files(__package__).joinpath(f"{_MODULE}.erl").read_bytes()
        await self._node.put(f"{self._module}.erl", source)
        options = f"[{{outdir, {_string(self._node.config_dir)}}}, return_errors]"
        try:
            await self._evaluate(
                f'{{ok, _}} = compile:file({_string(self._module)}, {options}), "ok".'
            )
        except HostError as error:  # this installation has no erl_call, or no compiler
            raise Unsupported(str(error)) from error

    async def _run(self, action: str, path: str) -> None:
        await self._evaluate(
            f"erlang:module_loaded({_MODULE}) orelse code:load_abs({_string(self._module)}), "
            f"{_MODULE}:run({action}, {_string(path)})."
        )

    async def _evaluate(self, expressions: str) -> None:
        argv = ("sh", "-c", _EVALUATE, self._node.data_dir, self._address, expressions)
        result = await self._node.exec(argv, timeout_s=_TIMEOUT_S)
        output = (result.out + result.err).decode(errors="replace").strip()
        match = _RESULT.match(output)
        outcome, detail = match.groups() if match else ("failed", output)
        if outcome == "unsupported":
            raise Unsupported(detail)
        if outcome == "failed":
            raise HostError(f"RabbitMQ reported: {' '.join(unquote(detail).split())}")


def _string(text: str) -> str:
    """Return an Erlang expression for a file name, whose encoding depends on the broker's locale.

    >>> _string("/a")
    'unicode:characters_to_list(<<47,97>>, file:native_name_encoding())'
    """
    return f"unicode:characters_to_list({_binary(text)}, file:native_name_encoding())"


def _binary(text: str) -> str:
    return f"<<{','.join(map(str, text.encode()))}>>"
