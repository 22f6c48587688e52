"""The options of the ``tikv`` system."""

from __future__ import annotations

from splitbrain.contracts.option import option
from splitbrain.systems.minitikv.options import TxnClientOptions


class TikvOptions(TxnClientOptions, owner="tikv"):
    ca: str | None = option(
        None,
        "File with the certificate of the CA that signed the servers' certificates. Enables "
        "TLS.",
    )
    cert: str | None = option(None, "File with the client's TLS certificate.")
    key: str | None = option(None, "File with the client's TLS private key.")
    mixed_keys: bool = option(
        False, "Allow the test to mix raw keys and transactional keys in one cluster."
    )
