"""The ``kubernetes`` substrate, whose nodes are pods that already run a database.

- ``pods``, ``storage``, ``services``, ``exits``, ``permissions``, ``manifests``   pure rules
- ``kubectl``, ``selection``, ``logs``      what is read from the API server
- ``volume_usage``, ``admission``, ``probe_policy``   checks before the first fault
- ``own_pods``, ``helper``, ``relay``       splitbrain's pods, which run the code in ``remote``
- ``testbed``, ``node``, ``net``, ``attachment``   the nodes and links of a run
- ``hunted_pods``                           the pods between the runs of a hunt
"""

from splitbrain.substrates.kubernetes.options import KubernetesOptions
from splitbrain.substrates.kubernetes.substrate import KubernetesSubstrate

SUBSTRATES = {"kubernetes": KubernetesSubstrate}
OPTIONS = KubernetesOptions.declarations()
