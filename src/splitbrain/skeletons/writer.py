"""Fills in the templates of this package: a plugin for a new system, and a test of it."""

from __future__ import annotations

import importlib.util
import keyword
from pathlib import Path

import msgspec
from jinja2 import Environment, PackageLoader, StrictUndefined

from splitbrain.errors import HostError, RequestError
from splitbrain.runner.catalog import Catalog

_STAND_IN_ADDRESS = "127.0.0.1:8000"


class Written(msgspec.Struct, frozen=True, kw_only=True):
    """What was written.

    Attributes:
        system: its name for ``--system``.
        plugin: the file for ``--load``.
        test: the file for pytest.
        first: the first command to type: it tests the server that comes with splitbrain.
    """

    system: str
    plugin: Path
    test: Path
    first: str


def write_system(
    name: str, directory: Path, catalog: Catalog, *, endpoints: bool, sql: bool
) -> Written:
    """Write both files into ``directory``; neither if one of them exists.

    Args:
        name: letters, digits and _; a - becomes _ in the files' names.
        catalog: its names cannot be used again.
        endpoints: whether the system runs already, instead of being started by the test.
        sql: whether it speaks SQL, instead of having keys and values.

    Raises:
        RequestError: the name is malformed or taken.
        HostError: the directory cannot be written to.
    """
    name = name.replace("-", "_")
    system = name.lower().replace("_", "-")
    written = Written(
        system=system,
        plugin=directory / f"{name}.py",
        test=directory / f"test_{name}.py",
        first=_first_command(name, system, endpoints=endpoints, sql=sql),
    )
    _check_free(name, written, catalog)
    templates = Environment(  # noqa: S701 - it writes Python
        loader=PackageLoader("splitbrain", "skeletons"),
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    template_values = {
        "system": system,
        "file": written.plugin.name,
        "first": written.first,
        "class": "".join(part[:1].upper() + part[1:] for part in name.split("_")),
        "endpoints": endpoints,
        "sql": sql,
    }
    for path, template in (
        (written.plugin, "sql.py.j2" if sql else "kv.py.j2"),
        (written.test, "test.py.j2"),
    ):
        try:
            path.write_text(templates.get_template(template).render(template_values))
        except OSError as error:
            raise HostError(f"{path}: {error.strerror}") from error
    return written


def _first_command(name: str, system: str, *, endpoints: bool, sql: bool) -> str:
    """The first command, with line breaks so that it can be pasted from the plug-in's docstring."""
    run = f"splitbrain run {'append' if sql else 'register'} --load {name}.py --system {system}"
    if not endpoints:
        return f"{run} \\\n    --nodes 1 --nemesis kill,pause --time-limit 20"
    return (
        f"python3 -m splitbrain.skeletons.stand_in {_STAND_IN_ADDRESS} /tmp &\n"
        f"{run} \\\n    --endpoints {_STAND_IN_ADDRESS} --time-limit 10"
    )


def _check_free(name: str, written: Written, catalog: Catalog) -> None:
    is_identifier = name.isascii() and name.isidentifier() and name[0].isalpha()
    if not is_identifier or keyword.iskeyword(name):
        raise RequestError(
            f"name {name!r}: it becomes a Python file, so letters, digits and _ are needed, "
            "such as my_store"
        )
    if written.system in catalog.systems:
        raise RequestError(
            f"name {name!r}: splitbrain has a system {written.system}; choose another name, or see "
            f"splitbrain run register --system {written.system}"
        )
    for path in (written.plugin, written.test):
        if path.exists():
            raise RequestError(f"{path} is there already; choose another name, or remove it")
    if importlib.util.find_spec(name) is not None:
        raise RequestError(
            f"name {name!r}: {name}.py would hide the Python module {name}; choose another name, "
            f"such as my_{name}"
        )
