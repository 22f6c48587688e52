"""The bundled systems, as the commands and plugins of earlier releases use them."""

from __future__ import annotations

import pytest

from splitbrain.errors import NotInstalled
from splitbrain.runner.catalog import builtin
from splitbrain.runner.request import Request


def test_rabbitmq_accepts_the_trigger_that_hunts_have_stored() -> None:
    settings = {"workload": "queue", "system": "rabbitmq", "on": "local", "nemesis": "kill"}
    request = Request({**settings, "options": {"at": "leader-change"}}, catalog=builtin())
    try:
        test = request.test(1)
    except NotInstalled as error:
        pytest.skip(str(error))
    assert test.spec.options["at"] == "leader-change"
