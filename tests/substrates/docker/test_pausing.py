"""Requests that Docker rejects because its record of a container is briefly out of date."""

import docker.errors
import pytest

from splitbrain.substrates.docker import pausing
from splitbrain.substrates.docker.image import image_tag

pytestmark = [pytest.mark.docker, pytest.mark.deep]


def test_a_rejected_request_is_repeated_while_the_container_runs(client, monkeypatch):
    container = client.containers.run(image_tag(), ["sleep", "infinity"], detach=True)
    try:
        # The record changes during the first delay, as it does when a late event arrives.
        late_events = [container.pause]
        with monkeypatch.context() as patch:
            patch.setattr(pausing, "sleep", lambda _: late_events and late_events.pop()())
            pausing.unpause(client.api, container.id)
        assert not late_events
        assert container.exec_run("true").exit_code == 0
        container.kill()
        container.wait()
        with pytest.raises(docker.errors.APIError):
            pausing.pause(client.api, container.id)
    finally:
        container.remove(force=True)
