"""A Kubernetes operator for minitikv clusters that are declared as a custom resource.

    resource        the custom resource: its names, its spec, and its definition and schema
    manifests       what an administrator applies: the definition, RBAC rules and the operator
    objects         the Pods, volume claims and Service of a cluster
    observed        builds a ClusterState from Kubernetes and the placement driver
    rollout         chooses the next step: from ``reconcile.plan``, or replacing an outdated Pod
    status          the resource's status and conditions
    api             calls to the Kubernetes API and to the placement driver
    reconciliation  observes a cluster once, and takes the next step
    operator        repeats the reconciliation for each cluster, using kopf

All modules except the last three are free of side effects.

Stores are individual Pods, not a StatefulSet. A StatefulSet always removes the Pod with the highest
number, but the operator must be able to remove any store that is lost or drained.
"""
