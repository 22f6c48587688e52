"""Masks secrets in the text that splitbrain stores. Every writer calls ``mask``.

A *secret* is the value of a variable with a secret name, or the password in a URL. The variables
are those of this process, and those that were passed to ``add_variables``.

>>> add_variables({"SHOP_TOKEN": "k3Tq-91xz", "PGPASSWORD": "postgres"})
>>> mask({"error": "k3Tq-91xz was rejected by postgres://postgres:postgres@db"})
{'error': '*** was rejected by postgres://postgres:***@db'}

This module imports only the standard library, because ``errors`` uses it.
"""

from __future__ import annotations

import functools
import html
import itertools
import json
import os
import re
import shlex
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, TypeVar, cast
from urllib.parse import quote, unquote

T = TypeVar("T")

_SECRET_NAME: Final = re.compile(
    r"(?!.*_(FILE|PATH|DIR)$).*(PASSWORD|PASSWD|PASSPHRASE|SECRET|CREDENTIAL|APIKEY|_PWD$"
    r"|TOKEN(_|$)|(^|_)(PASS|KEY|AUTH)$)",
    re.IGNORECASE,
)
_SHORT: Final = re.compile(r".{0,5}|[0-9]{1,10}", re.DOTALL)
"""A value that also occurs in unrelated text, such as a time."""
_WORDS: Final = re.compile(r"[A-Za-z _-]+")
_SOURCE_SUFFIXES: Final = (".py", ".j2", ".js", ".css")
_URL_PASSWORDS: Final = (
    re.compile(r"""(://[^/:\s"]*:)([^/?#\s"<>]+)(?=@)"""),
    re.compile(r"""(password=(?<=[?&;]password=))([^&;#\s"'<>\\]+)"""),
)
_PLACEHOLDER: Final = re.compile(r"\$?\{.*\}|\$[A-Z_][A-Z0-9_]*|\$\(.*|%s|\*+")
_REFERENCE: Final = re.compile(r"\$\{secret:(\w+)\}")
_QUOTED: Final = re.compile(r"""'[^']*'|"'"|"\$\{?(\w+)(?::\?\})?["]""")


class _Secrets:
    """What this process has learned. A secret stays one after its variable has been removed."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._environment: dict[Any, Any] = {}
        self._origins: dict[str, str] = {}
        self._public: set[str] = set()
        self._aliases: dict[str, str] = {}
        self._texts: list[str] | None = None

    def add(self, variables: Mapping[str, str], *, with_urls: bool = False) -> None:
        with self._lock:
            for name, value in variables.items():
                for text in _secrets_in(name, value, with_urls=with_urls):
                    if text not in self._origins:
                        self._origins[text] = name
                        self._texts = None

    def publish(self, names: Iterable[str]) -> None:
        with self._lock:
            self._public.update(names)
            self._texts = None

    def texts(self) -> list[str]:
        """Return the texts to mask, the longest first."""
        # Each event of a run is masked, and decoding the whole environment would be too slow.
        environment = getattr(os.environ, "_data", os.environ)
        with self._lock:
            if environment != self._environment:
                self._environment = dict(environment)
                self.add(dict(os.environ), with_urls=True)
            if self._texts is None:
                public = "\0".join([*self._public, *self._origins.values()])
                private = (text for text in self._origins if text not in public)
                self._texts = sorted(private, key=len, reverse=True)
            return self._texts

    def variable_for(self, text: str) -> str:
        """Return a variable that has this value, or else an unused name for one."""
        for name, value in sorted(os.environ.items()):
            is_secret = _SECRET_NAME.match(name) or name == self._origins.get(text)
            if value == text and is_secret and name.isidentifier():
                return name
        with self._lock:
            if text not in self._aliases:
                stem = re.sub(r"\W|^\d", "_", self._origins.get(text, "URL_PASSWORD"))
                if not _SECRET_NAME.match(stem):
                    stem += "_PASSWORD"
                names = itertools.chain([stem], (f"{stem}_{n}" for n in itertools.count(2)))
                taken = {*os.environ, *self._aliases.values()}
                self._aliases[text] = next(name for name in names if name not in taken)
                self.add({self._aliases[text]: text})
            return self._aliases[text]


_secrets = _Secrets()


def _secrets_in(name: str, value: str, *, with_urls: bool) -> Iterator[str]:
    """Yield the secrets of a variable, also as URLs, JSON and HTML escape them.

    Args:
        with_urls: include a whole URL that has a password, so that a command can name its variable.
    """
    passwords = [
        match[2]
        for pattern in _URL_PASSWORDS
        for match in pattern.finditer(value)
        if not _PLACEHOLDER.fullmatch(match[2])
    ]
    texts = [*passwords, *map(unquote, passwords)]
    if _SECRET_NAME.match(name) or (passwords and with_urls):
        texts += [value, *map(str.strip, value.splitlines())]
    for text in texts:
        if not (_SHORT.fullmatch(text) or _PLACEHOLDER.fullmatch(text) or _is_own_word(text)):
            yield from (text, quote(text, safe="", errors="surrogateescape"), html.escape(text))
            yield from (json.dumps(text, ensure_ascii=each)[1:-1] for each in (True, False))


@functools.cache
def _is_own_word(text: str) -> bool:
    """Whether splitbrain's source has this word, such as ``postgres`` or ``invalid``.

    It is then public, and masking it could damage a file format or a page.
    """
    if not _WORDS.fullmatch(text):
        return False
    paths = (
        path for path in Path(__file__).parent.rglob("*") if path.suffix in _SOURCE_SUFFIXES
    )
    return any(text.encode() in path.read_bytes() for path in paths)


def add_variables(variables: Mapping[str, str]) -> None:
    """Also mask the secrets in the environment of a program that the test runs."""
    _secrets.add(variables)


def add_public_names(*names: str) -> None:
    """Do not mask any part of these names, on which the readers of stored files depend."""
    _secrets.publish(names)


def secret_values() -> list[bytes]:
    """Return the secrets of all variables, to find them in files that must not be changed."""
    return [_encode(text) for text in _secrets.texts()]


def mask(value: T, *, restorable: bool = False) -> T:
    """Replace each secret in a text, or in the texts of nested collections and records, by ``***``.

    The keys of mappings stay. Bytes keep their length, so that offsets in a log remain valid. If
    there is no secret, the result is ``value`` itself.

    Args:
        restorable: write a reference to a variable instead, which ``restore`` resolves.
    """
    texts = _secrets.texts()

    def replacement(secret: str) -> str:
        return f"${{secret:{_secrets.variable_for(secret)}}}" if restorable else "***"

    def visit(item: Any) -> Any:
        if isinstance(item, str):
            return _replace(item, texts, replacement)
        if isinstance(item, bytes):
            text = item.decode(errors="surrogateescape")
            masked = _replace(text, texts, lambda secret: "*" * len(_encode(secret)))
            return item if masked is text else _encode(masked)
        return _map_children(item, visit)

    return cast("T", visit(value))


def _encode(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def _replace(text: str, secrets: Iterable[str], replacement: Callable[[str], str]) -> str:
    def without_password(match: re.Match[str]) -> str:
        return (
            match[0] if _PLACEHOLDER.fullmatch(match[2]) else match[1] + replacement(match[2])
        )

    masked = text
    for secret in secrets:
        if secret in masked:
            masked = masked.replace(secret, replacement(secret))
    for pattern in _URL_PASSWORDS:
        masked = pattern.sub(without_password, masked)
    return text if masked == text else masked


def _map_children(item: Any, function: Callable[[Any], Any]) -> Any:
    """Apply a function to the members of a collection or a record. Copy it only if one changes."""
    fields = getattr(item, "__struct_fields__", None) or getattr(item, "_fields", None)
    if fields:
        children = {name: getattr(item, name) for name in fields}
    elif isinstance(item, Mapping):
        children = dict(item)
    elif isinstance(item, list | tuple):
        children = dict(enumerate(item))
    else:
        return item
    mapped = {key: function(child) for key, child in children.items()}
    if all(mapped[key] is child for key, child in children.items()):
        return item
    if fields:
        return type(item)(**mapped)
    return mapped if isinstance(item, Mapping) else type(item)(mapped.values())


class UnsetVariable(LookupError):
    """A stored text refers to a variable that is not set."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"the environment variable {name} is not set. It replaces a secret that the test was "
            "given, but that was not stored. Set it to that secret"
        )


def restore(text: str) -> str:
    """Resolve the references that ``mask`` has written, or raise UnsetVariable."""

    def value(reference: re.Match[str]) -> str:
        if reference[1] not in os.environ:
            raise UnsetVariable(reference[1])
        return os.environ[reference[1]]

    return _REFERENCE.sub(value, text)


def masked_command(words: Iterable[str]) -> str:
    """Join words as ``shlex.join`` does, but with a variable in place of each secret.

    If the variable is not set now, the command also requires the shell to check that it is.

    >>> print(masked_command(["redis-cli", "-u", "redis://:pw@db"]))  # doctest: +ELLIPSIS
    redis-cli -u redis://:"${URL_PASSWORD...:?}"@db
    """

    def quoted(word: str) -> str:
        parts = _REFERENCE.split(word)
        parts[::2] = [part and shlex.quote(part) for part in parts[::2]]
        parts[1::2] = [
            f'"${name}"' if name in os.environ else f'"${{{name}:?}}"' for name in parts[1::2]
        ]
        return "".join(parts) or "''"

    return " ".join(map(quoted, mask(list(words), restorable=True)))


def command_words(command: str) -> list[str]:
    """Split a result of ``masked_command``. Its variables become references for ``restore``.

    Raises:
        ValueError: a quote is not closed.
    """
    return shlex.split(
        _QUOTED.sub(lambda match: f"${{secret:{match[1]}}}" if match[1] else match[0], command)
    )
