"""The adapter for a ``result.json`` that splitbrain 0.2 or earlier wrote.

Those versions stored explanations only as sentences.  This package recovers the typed fields from
them, and is the only code that parses a checker's text.  Its patterns describe files that already
exist, so they are literals that must not follow later changes of wording.
"""

from __future__ import annotations

import msgspec

from splitbrain.checkers.verdict import Result
from splitbrain.results.legacy.anomalies import upgrade_anomaly
from splitbrain.results.legacy.statements import recover_statement
from splitbrain.results.stored_result import StoredResult, decode_result, with_fields


def read_result(data: bytes) -> StoredResult:
    """Decode the ``result.json`` of any version."""
    return upgraded(decode_result(data, StoredResult))


def upgraded(result: StoredResult) -> StoredResult:
    """Return a result that was read from a file, with the fields that its version did not store."""
    return result if result.typed_text else with_fields(_upgrade(result), typed_text=True)


def _upgrade(result: Result, checker: str = "") -> Result:
    return msgspec.structs.replace(
        result,
        anomalies=tuple(upgrade_anomaly(anomaly, result) for anomaly in result.anomalies),
        checkers={name: _upgrade(part, name) for name, part in result.checkers.items()},
        statement=recover_statement(result, checker),
    )
