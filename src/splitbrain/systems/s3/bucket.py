"""The location of a bucket, and the URLs of ``--endpoints``."""

from __future__ import annotations

import re
import ssl
from typing import Final

import msgspec

from splitbrain import Endpoint, RequestError, TestSpec

DEFAULT_REGION: Final = "us-east-1"
_SCHEMES: Final = {"https": 443, "http": 80}
_TLS_OPTIONS: Final = ("cafile", "certfile", "keyfile")
_URL_OPTIONS: Final = ("region", "profile", "addressing", *_TLS_OPTIONS)


class Bucket(msgspec.Struct, frozen=True, kw_only=True):
    """A bucket, as one server provides it.

    Attributes:
        directory: the prefix under which runs create their own. It is empty or ends with a slash.
        region: the region for signatures, or "" for the user's default.
        profile: the profile with the credentials, or "" for the user's default.
        addressing: ``path``, or ``virtual`` if the bucket's name is part of the host name.
    """

    host: str
    port: int
    name: str
    directory: str = ""
    region: str = DEFAULT_REGION
    profile: str = ""
    addressing: str = "path"
    tls: ssl.SSLContext | None = None

    @property
    def is_directory_bucket(self) -> bool:
        """Amazon reserves these suffixes for directory buckets and their access points."""
        return self.name.endswith(("--x-s3", "--xa-s3"))

    @property
    def service_url(self) -> str:
        """The URL for boto3. A default port is omitted, because signatures omit it."""
        scheme = "https" if self.tls else "http"
        port = "" if self.port == _SCHEMES[scheme] else f":{self.port}"
        return f"{scheme}://{_bracketed(self.host)}{port}"

    @property
    def server_name(self) -> str:
        """The host that receives the requests, and that its certificate must name."""
        return f"{self.name}.{self.host}" if self.addressing == "virtual" else self.host

    @property
    def address(self) -> str:
        return f"{_bracketed(self.server_name)}:{self.port}"


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def existing_buckets(spec: TestSpec) -> dict[str, Bucket]:
    """Return the bucket of each URL in ``--endpoints``, or raise RequestError."""
    remedy = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead"
    for url in Endpoint.addresses(spec, "a URL", remedy):
        if url.partition("://")[0] not in _SCHEMES:
            raise _invalid("expected https://HOST/BUCKET or http://HOST:PORT/BUCKET")
    buckets = {each.url: _bucket_of(each) for each in Endpoint.parse_all(spec, _SCHEMES)}
    if len({(each.name, each.directory, each.profile) for each in buckets.values()}) > 1:
        raise _invalid("all URLs must have the same bucket, prefix and profile")
    return buckets


def _bucket_of(endpoint: Endpoint) -> Bucket:
    _check_options(endpoint)
    if endpoint.user:
        raise _invalid("it contains a user. Remove it, and set AWS_ACCESS_KEY_ID instead")
    name, *directories = endpoint.path.removesuffix("/").split("/")
    if not re.fullmatch(r"\w[\w.-]*", name, re.ASCII):
        example = f"{endpoint.scheme}://{endpoint.address}/BUCKET"
        raise _invalid(f"expected the name of an existing bucket, as in {example}")
    if {"", ".", ".."}.intersection(directories):
        raise _invalid(f"the path {endpoint.path} has a part that is empty, '.' or '..'")
    addressing = endpoint.options.get("addressing", "path")
    if addressing not in ("path", "virtual"):
        raise _invalid(f"expected addressing=path or addressing=virtual, but got {addressing}")
    is_ip_address = re.fullmatch(r"[\d.]+|.*:.*", endpoint.host)
    if addressing == "virtual" and (is_ip_address or not re.fullmatch(r"[a-z\d-]{3,63}", name)):
        raise _invalid(
            f"addressing=virtual cannot use the host {name}.{endpoint.host}. Use addressing=path"
        )
    return Bucket(
        host=endpoint.host,
        port=endpoint.port,
        name=name,
        directory="".join(f"{directory}/" for directory in directories),
        region=endpoint.options.get("region", ""),
        profile=endpoint.options.get("profile", ""),
        addressing=addressing,
        tls=endpoint.tls_context() if endpoint.scheme == "https" else None,
    )


def _check_options(endpoint: Endpoint) -> None:
    for name, value in endpoint.options.items():
        if name not in _URL_OPTIONS:
            raise _invalid(
                f"unknown option {name!r}. The options are {', '.join(_URL_OPTIONS)}"
            )
        if not value:
            raise _invalid(f"the option {name} has no value")
        if name in _TLS_OPTIONS and endpoint.scheme != "https":
            raise _invalid(f"the option {name} requires https://")
        if name == "keyfile" and "certfile" not in endpoint.options:
            raise _invalid("the option keyfile requires certfile")


def _invalid(problem: str) -> RequestError:
    return RequestError(f"invalid URL in --endpoints: {problem}")
