"""Generates a system file, or a plugin and its test, from the templates of this package."""

from __future__ import annotations

import builtins
import importlib.util
import keyword
from collections.abc import Mapping
from pathlib import Path

import msgspec
from jinja2 import Environment, PackageLoader, StrictUndefined

from splitbrain.errors import HostError, RequestError
from splitbrain.runner.catalog import Catalog
from splitbrain.systems.toml.form import NAME

_STAND_IN_ADDRESS = "127.0.0.1:8000"
_TEMPLATE_NAMES = ("Client", "ClassVar", "HTTPConnection", "HTTPException", "SYSTEMS")


class Written(msgspec.Struct, frozen=True, kw_only=True):
    """The files that ``write_system`` generated.

    Attributes:
        system: the name to pass to ``--system``.
        plugin: the file to pass to ``--load``.
        test: the pytest file.
        first: the first command to try, which tests the stand-in server.
    """

    system: str
    plugin: Path
    test: Path
    first: str


def write_system(
    name: str, directory: Path, catalog: Catalog, *, endpoints: bool, sql: bool
) -> Written:
    """Write a plugin and its test into ``directory``. Write nothing if either file exists.

    Args:
        name: consists of letters, digits, ``_`` and ``-``. File names use ``_`` for ``-``.
        catalog: the known systems, whose names cannot be reused.
        endpoints: generate a plugin for an existing cluster, which the test does not start.
        sql: generate a plugin for a SQL database instead of a key-value store.

    Raises:
        RequestError: the name is invalid or already in use.
        HostError: the directory is not writable.
    """
    name = name.replace("-", "_")
    system = name.lower().replace("_", "-")
    written = Written(
        system=system,
        plugin=directory / f"{name}.py",
        test=directory / f"test_{name}.py",
        first=_first_command(name, system, endpoints=endpoints, sql=sql),
    )
    _validate_name(name, written, catalog)
    template_values = {
        "system": system,
        "file": written.plugin.name,
        "first": written.first,
        "class": _class_name(name),
        "endpoints": endpoints,
        "sql": sql,
    }
    for path, template in (
        (written.plugin, "sql.py.j2" if sql else "kv.py.j2"),
        (written.test, "test.py.j2"),
    ):
        _write(path, template, template_values)
    return written


def write_system_file(name: str, directory: Path) -> Path:
    """Write splitbrain.toml into ``directory``, and return its path. Raises like ``write_system``."""
    path = directory / "splitbrain.toml"
    if not NAME.fullmatch(name):
        raise RequestError(f"invalid name {name!r}: expected a word such as my-store")
    if path.exists() or path.is_symlink():
        raise RequestError(f"{path} already exists. Edit or remove it.")
    _write(path, "system.toml.j2", {"system": name})
    return path


def _write(path: Path, template: str, values: Mapping[str, object]) -> None:
    templates = Environment(  # noqa: S701  # the output is not HTML
        loader=PackageLoader("splitbrain", "skeletons"),
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    try:
        path.write_text(templates.get_template(template).render(values), encoding="utf-8")
    except OSError as error:
        raise HostError(f"{path}: {error.strerror}") from error


def _class_name(name: str) -> str:
    """Return the name of the system's class, which must not hide one that the plugin uses."""
    title = "".join(part[:1].upper() + part[1:] for part in name.split("_"))
    return f"{title}System" if title in _TEMPLATE_NAMES or hasattr(builtins, title) else title


def _first_command(name: str, system: str, *, endpoints: bool, sql: bool) -> str:
    """Return the first command to try, wrapped to fit the plugin's docstring."""
    run = f"splitbrain run {'append' if sql else 'register'} --load {name}.py --system {system}"
    if not endpoints:
        return f"{run} \\\n    --nodes 1 --nemesis kill,pause --time-limit 20"
    return (
        f"python3 -m splitbrain.skeletons.stand_in {_STAND_IN_ADDRESS} /tmp &\n"
        f"{run} \\\n    --endpoints {_STAND_IN_ADDRESS} --time-limit 10"
    )


def _validate_name(name: str, written: Written, catalog: Catalog) -> None:
    is_identifier = name.isascii() and name.isidentifier() and name[0].isalpha()
    if not is_identifier or keyword.iskeyword(name):
        raise RequestError(
            f"invalid name {name!r}: expected a Python module name made of letters, digits "
            "and _, such as my_store"
        )
    if written.system in catalog.systems:
        raise RequestError(
            f"the name {name!r} is taken by the system {written.system}, which splitbrain "
            "already supports. Choose another name, or test the existing system with: "
            f"splitbrain run register --system {written.system}"
        )
    for path in (written.plugin, written.test):
        if path.exists() or path.is_symlink():
            raise RequestError(f"{path} already exists. Remove it, or choose another name.")
    if importlib.util.find_spec(name) is not None:
        raise RequestError(
            f"invalid name {name!r}: {name}.py would shadow the Python module {name}. Choose "
            f"another name, such as my_{name}."
        )
