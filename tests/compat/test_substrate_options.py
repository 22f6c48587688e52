"""The released option classes of the substrates keep their attributes and validation."""

import pytest

from splitbrain.contracts.spec import TestSpec as Spec
from splitbrain.errors import RequestError
from splitbrain.substrates.docker.options import Options as DockerOptions
from splitbrain.substrates.local.testbed import Options as LocalOptions
from splitbrain.substrates.real.testbed import flag
from splitbrain.substrates.ssh.options import Options as SshOptions


def spec(options: dict) -> Spec:
    return Spec(workload="register", nodes=("n1",), options=options)


def test_old_local_options_still_work() -> None:
    assert LocalOptions.from_spec(spec({})) == LocalOptions()
    given = spec({"clients": "cut", "port-base": 2000})
    assert LocalOptions.from_spec(given) == LocalOptions(clients=True, port_base=2000)
    assert flag(spec({"proxies": "false"}), "proxies", default=True) is False


def test_old_docker_options_still_work() -> None:
    assert DockerOptions.from_spec(spec({})) == DockerOptions()
    assert DockerOptions.from_spec(spec({"memory": "256m"})).memory == 256 << 20
    DockerOptions(memory=256 << 20).check()
    with pytest.raises(RequestError, match="option memory applies only to containers"):
        DockerOptions(containers=("a",), memory=256 << 20).check()


def test_old_ssh_options_still_work() -> None:
    options = SshOptions.from_spec(spec({"hosts": "n2=b own=yes; n1=a own=yes"}))
    assert [entry.name for entry in options.hosts] == ["n1"]
    assert options == SshOptions(hosts=options.hosts, port=20160)
