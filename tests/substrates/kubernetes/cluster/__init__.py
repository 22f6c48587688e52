"""A real Kubernetes cluster with three kubelets, in one Docker container that has no network.

It pulls no images, and does not use splitbrain, so tests can use it to prove what a fault did.
The nodes have their own network, mount and PID namespaces, and share the machine's kernel and clock.

    10.200.0.1       the API server and DNS
    10.200.0.1N      node N
    10.244.N.0/24    the pods of node N
    10.96.0.0/16     Services

For the command line, run ``python -m tests.substrates.kubernetes.cluster --help``.
"""

from .cluster import Cluster
from .deployments import Deployment
from .prerequisites import missing_prerequisite
from .tools import ClusterError, wait_until

__all__ = ["Cluster", "ClusterError", "Deployment", "missing_prerequisite", "wait_until"]
