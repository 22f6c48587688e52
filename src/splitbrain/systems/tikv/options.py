"""The options of the system ``tikv``."""

from __future__ import annotations

from splitbrain.contracts.option import option
from splitbrain.systems.minitikv.options import TxnClientOptions


class TikvOptions(TxnClientOptions, owner="tikv"):
    ca: str | None = option(
        None,
        "For TLS, the certificate file of the authority that signed the servers' certificates.",
    )
    cert: str | None = option(None, "For TLS, the file with the client's certificate.")
    key: str | None = option(None, "For TLS, the file with the client's private key.")
    mixed_keys: bool = option(
        False, "Allow the test to mix raw keys and transactional keys in one cluster."
    )
