"""The script that finds the data of a pod, in a plain container."""

import pytest

from splitbrain.substrates.docker.image import image_tag
from splitbrain.substrates.kubernetes.volume_usage import _SCRIPT

pytestmark = pytest.mark.docker


@pytest.mark.parametrize(("action", "root"), [("true", "used"), ("rm /orders", "unused")])
def test_a_file_outside_the_volume_counts_unless_it_is_deleted(client, action, root):
    command = f'exec 5<>/data/values 6<>/orders; {action}; sh -c "$0" sh / /data; true'
    output = client.containers.run(
        image_tag(),
        entrypoint=["sh", "-c", command, _SCRIPT],
        tmpfs={"/data": ""},
        network_mode="none",
        remove=True,
    )
    assert output.decode().split() == [root, "used"]
