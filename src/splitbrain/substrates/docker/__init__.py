"""The ``docker`` substrate, which runs each node in a container on one Docker engine."""

from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.docker.substrate import DockerSubstrate

SUBSTRATES = {"docker": DockerSubstrate}
OPTIONS = DockerOptions.declarations()
