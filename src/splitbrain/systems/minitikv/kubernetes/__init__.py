"""minitikv on Kubernetes: an operator for clusters that are declared as a custom resource.

    resource    the custom resource: its names, its spec, and its definition with the schema
    manifests   what an administrator applies: the definition, the operator's permissions, the operator
    objects     the Pod, volume claim and Service of a cluster's nodes
    observed    from what Kubernetes and the placement driver report to a ClusterState
    rollout     the next step: that of ``reconcile.plan``, or the replacement of an outdated Pod
    status      the resource's status, with its conditions
    api         the calls to the Kubernetes API and to the placement driver
    look        one reconciliation: observe a cluster, and take the step that follows
    operator    repeats this for each cluster, on kopf

All but the last three are pure.

Stores are single Pods, not a StatefulSet: a StatefulSet always removes the Pod with the highest number,
but here any store may have to go, because it is lost or has been drained.
"""
