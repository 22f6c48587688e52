"""The substrate of containers: each node of a testbed is a container of one Docker engine."""

from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.docker.substrate import DockerSubstrate

SUBSTRATES = {"docker": DockerSubstrate}
OPTIONS = DockerOptions.declarations()
