"""Defines the container image of the Kubernetes operator."""

from splitbrain.substrates.package_tree import OPERATOR
from splitbrain.substrates.wheels import Variant

OPERATOR_VARIANT = Variant("operator", OPERATOR, extra="kubernetes")
