"""The allowlist of session variables and their values.

A value is accepted only if it is implemented, or if it cannot affect any supported statement.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec
from pymysql.constants import ER

from splitbrain.cluster.frontends.sql.errors import SqlError, unsupported
from splitbrain.cluster.frontends.sql.strings import PACKET_BYTES_MAX
from splitbrain.cluster.frontends.sql.values import (
    LITERAL,
    SYSTEM_TEXT,
    UNSIGNED,
    Collation,
    Expression,
    Type,
    constant,
)

VERSION: Final = "8.0.36-splitbrain"
CHARACTERISTICS: Final = ("transaction_isolation", "transaction_read_only")

_LEVELS: Final = ("READ-UNCOMMITTED", "READ-COMMITTED", "REPEATABLE-READ", "SERIALIZABLE")
_ALIASES: Final = {
    "tx_isolation": "transaction_isolation",
    "tx_read_only": "transaction_read_only",
}
_CHARSETS: Final = {"utf8mb4": "\U0010ffff", "utf8mb3": "\uffff", "ascii": "\x7f"}
"""The highest code point in each character set. Text beyond it is rejected."""
_COLLATIONS: Final[Mapping[str, Collation]] = {
    "nopad_bin": "nopad",
    "0900_bin": "nopad",
    "bin": "pad",
    "general_ci": "general",
    "unicode_ci": "other",
    "unicode_520_ci": "other",
    "0900_ai_ci": "other",
}
_TRADITIONAL: Final = (
    "STRICT_TRANS_TABLES",
    "STRICT_ALL_TABLES",
    "NO_ZERO_IN_DATE",
    "NO_ZERO_DATE",
    "ERROR_FOR_DIVISION_BY_ZERO",
    "TRADITIONAL",
    "NO_AUTO_CREATE_USER",
    "NO_ENGINE_SUBSTITUTION",
)
_MODES: Final = (
    "ONLY_FULL_GROUP_BY",
    "NO_DIR_IN_CREATE",
    "NO_KEY_OPTIONS",
    "NO_TABLE_OPTIONS",
    "NO_FIELD_OPTIONS",
    "NO_AUTO_VALUE_ON_ZERO",
    *_TRADITIONAL[:4],
    "ALLOW_INVALID_DATES",
    *_TRADITIONAL[4:],
)
"""The values of sql_mode, in the order in which MariaDB lists them."""

# Each validator returns the value to store, or raises a ValueError that lists the accepted values.


def _switch(value: Any) -> bool:
    text = str(value).upper()
    if type(value) is int and value in (0, 1):
        return bool(value)
    if text not in ("ON", "OFF"):
        raise ValueError("ON or OFF")
    return text == "ON"


def _off(value: Any) -> bool:
    if _switch(value):
        raise ValueError("OFF")
    return False


def _seconds(value: Any, least: int = 1) -> int:
    if type(value) is not int or not least <= value <= 31536000:
        raise ValueError(f"an integer from {least} to 31536000")
    return value


def _level(value: Any) -> str:
    if str(value).upper() not in _LEVELS:
        raise ValueError(", ".join(_LEVELS))
    return str(value).upper()


def _charset(value: Any) -> str:
    name = re.sub(r"^utf8$", "utf8mb3", str(value).lower())
    if name not in _CHARSETS:
        raise ValueError(", ".join(_CHARSETS))
    return name


def _collation(value: Any) -> str:
    charset, _, rules = str(value).lower().partition("_")
    if rules not in _COLLATIONS or (
        charset != "utf8mb4" and rules not in ("bin", "general_ci")
    ):
        raise ValueError(", ".join(f"utf8mb4_{rules}" for rules in _COLLATIONS))
    return f"{_charset(charset)}_{rules}"


def _modes(value: Any) -> str:
    if type(value) is int and value == 0:  # an empty bit mask
        return ""
    modes = set(str(value).upper().split(",")) - {""}
    if not modes <= set(_MODES):
        raise ValueError(f"any of {', '.join(_MODES)}")
    if "TRADITIONAL" in modes:
        modes.update(_TRADITIONAL)
    return ",".join(mode for mode in _MODES if mode in modes)


def _time_zone(value: Any) -> str:
    text = re.sub(r"(?<=[-+:])(?=[0-9]\b)", "0", str(value).upper())
    if not re.fullmatch(r"SYSTEM|(?!-00:00)[-+](0[0-9]|1[0-2]):[0-5][0-9]|\+13:00", text):
        raise ValueError("SYSTEM or an offset such as +00:00")
    return text


_SESSION_VARIABLES: Final[Mapping[str, tuple[Any, Callable[[Any], Any]]]] = {
    "autocommit": (True, _switch),
    "transaction_isolation": ("REPEATABLE-READ", _level),
    "transaction_read_only": (False, _switch),
    "character_set_client": ("utf8mb4", _charset),
    "character_set_connection": ("utf8mb4", _charset),
    "character_set_results": (
        "utf8mb4",
        lambda value: None if value is None else _charset(value),
    ),
    "collation_connection": ("utf8mb4_nopad_bin", _collation),
    "sql_mode": ("STRICT_TRANS_TABLES", _modes),
    "sql_safe_updates": (False, _off),
    "net_read_timeout": (30, _seconds),
    "net_write_timeout": (60, _seconds),
    "wait_timeout": (28800, _seconds),
    # These control features that are not implemented, such as foreign keys and metadata locks.
    "foreign_key_checks": (True, _switch),
    "interactive_timeout": (28800, _seconds),
    "lock_wait_timeout": (31536000, lambda value: _seconds(value, 0)),
    "sql_auto_is_null": (False, _switch),
    "sql_notes": (True, _switch),
    "time_zone": ("SYSTEM", _time_zone),
    "unique_checks": (True, _switch),
}
"""Each variable's default value and validator."""

_FIXED_SESSION_VARIABLES: Final[Mapping[str, Any]] = {
    "auto_increment_increment": 1,
    "character_set_server": "utf8mb4",
    "collation_server": "utf8mb4_nopad_bin",
    "innodb_snapshot_isolation": True,
    "max_allowed_packet": PACKET_BYTES_MAX,
    "sql_require_primary_key": True,
}
_SERVER_VARIABLES: Final[Mapping[str, Any]] = {
    "init_connect": "",
    "innodb_rollback_on_timeout": True,
    "license": "Apache-2.0",
    "lower_case_table_names": 0,
    "performance_schema": False,
    "port": 0,
    "read_only": False,
    "system_time_zone": "UTC",
    "version": VERSION,
    "version_comment": "splitbrain: MySQL front end for minitikv",
}
_DEFAULTS: Final[Mapping[str, Any]] = {
    **_SERVER_VARIABLES,
    **_FIXED_SESSION_VARIABLES,
    **{name: default for name, (default, _) in _SESSION_VARIABLES.items()},
}


def canonical_name(name: str) -> str:
    """Return a variable's canonical name. Raise SqlError if it is unknown."""
    name = _ALIASES.get(name.lower(), name.lower())
    if name not in _DEFAULTS:
        raise SqlError(
            ER.UNKNOWN_SYSTEM_VARIABLE,
            f"Unknown or unsupported system variable '{name}'; SHOW VARIABLES lists the supported ones",
        )
    return name


class Variables(msgspec.Struct, frozen=True):
    """A session's variables. They are immutable, so a failed SET changes nothing."""

    values: Mapping[str, Any] = msgspec.field(default_factory=lambda: _DEFAULTS)

    def __getitem__(self, name: str) -> Any:
        return self.values[name]

    @property
    def literal_type(self) -> Type:
        """The type of a string literal."""
        collation = _COLLATIONS[self["collation_connection"].partition("_")[2]]
        return Type("text", collation=collation, coercibility=LITERAL)

    @property
    def is_strict(self) -> bool:
        return "STRICT" in self["sql_mode"]

    def check_characters(self, text: str, *names: str) -> None:
        """Reject text that MariaDB would alter when converting it to these character sets."""
        for name in names:
            charset = self[f"character_set_{name}"] or "utf8mb4"
            if charset == "utf8mb4" or text.isascii():
                continue
            for character in text:
                if character > _CHARSETS[charset] and not "\udc80" <= character <= "\udcff":
                    raise unsupported(
                        f"using the character {character!r} with the character set {charset}",
                        "run SET NAMES utf8mb4 to switch the connection to full Unicode",
                    )

    def read(self, reference: str) -> Expression:
        """Return the value of ``@@name`` or ``@@scope.name``."""
        scope, _, name = reference.rpartition(".")
        name = canonical_name(name)
        is_session = scope in ("session", "local") and name not in _SERVER_VARIABLES
        if scope not in ("", "global") and not is_session:
            raise unsupported(f"@@{reference}", f"use @@{name}")
        value = _DEFAULTS[name] if scope == "global" else self[name]
        if isinstance(value, int):
            return constant(
                Type("integer", is_switch=True) if type(value) is bool else UNSIGNED, int(value)
            )
        return constant(SYSTEM_TEXT, value)

    def changed(self, name: str, value: Any) -> Variables:
        """Return the variables after ``SET name = value``."""
        if name not in _SESSION_VARIABLES:
            raise unsupported(f"changing the variable '{name}'", "the variable is read-only")
        check = _SESSION_VARIABLES[name][1]
        try:
            value = check(value)
        except ValueError as error:
            if check not in (_switch, _level):
                raise unsupported(f"{name} = {value!r:.200}", f"use {error}") from None
            raise SqlError(
                ER.WRONG_VALUE_FOR_VAR,
                f"Variable '{name}' can't be set to the value of '{value!s:.200}'; "
                f"the supported values are {error}",
            ) from None
        values = {**self.values, name: value}
        if name == "character_set_connection":
            values["collation_connection"] = f"{value}_nopad_bin"
        elif name == "collation_connection":
            values["character_set_connection"] = value.partition("_")[0]
        return Variables(values)

    def with_names(self, charset: str, collation: str) -> Variables:
        """Return the variables after ``SET NAMES charset [COLLATE collation]``."""
        try:
            charset = _charset(charset)
            if collation and not _collation(collation).startswith(f"{charset}_"):
                raise ValueError(f"a collation of {charset}")
        except ValueError as error:
            raise unsupported(
                f"SET NAMES {charset:.40} {collation:.40}", f"use {error}"
            ) from None
        variables = self
        for name in ("client", "connection", "results"):
            variables = variables.changed(f"character_set_{name}", charset)
        return variables.changed("collation_connection", collation) if collation else variables

    def rows(self) -> list[tuple[str, str]]:
        """Return all variables as SHOW VARIABLES lists them."""
        names = {**{name: name for name in self.values}, **_ALIASES}
        return [(name, _display_value(self[names[name]])) for name in sorted(names)]


def _display_value(value: Any) -> str:
    if isinstance(value, bool):
        return "ON" if value else "OFF"
    return "" if value is None else str(value)
