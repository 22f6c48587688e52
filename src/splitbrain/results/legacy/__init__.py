"""Upgrades the files of earlier releases as they are read, so that other code sees only one format.

    statements, anomalies   result.json up to 0.2, which has explanations only as sentences
    plugin_fields           result.json with a plugin's fields under names that are now taken
    specs                   spec.json, with options that were renamed or removed
    hunts                   hunt.json, whose findings had no ID and other counts
    events                  events.jsonl, which did not mark the polled changes of role

This is the only code that parses a checker's text.  Its patterns describe files that already exist,
so they are literals that must not follow later changes of wording.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.checkers.verdict import Result
from splitbrain.env.nesting import decode_record
from splitbrain.results.legacy.anomalies import upgrade_anomaly
from splitbrain.results.legacy.plugin_fields import remove_plugin_fields
from splitbrain.results.legacy.statements import recover_statement
from splitbrain.results.stored_result import StoredResult, with_fields


def read_result(data: bytes) -> StoredResult:
    """Decode the ``result.json`` of any version."""
    try:
        result = decode_record(data, StoredResult)
    except msgspec.ValidationError:
        fields = decode_record(data, dict[str, Any])
        remove_plugin_fields(fields)
        result = msgspec.convert(fields, StoredResult)
    return result if result.typed_text else with_fields(_upgrade(result), typed_text=True)


def _upgrade(result: Result, checker: str = "") -> Result:
    return msgspec.structs.replace(
        result,
        anomalies=tuple(upgrade_anomaly(anomaly, result) for anomaly in result.anomalies),
        checkers={name: _upgrade(part, name) for name, part in result.checkers.items()},
        statement=recover_statement(result, checker),
    )
