"""minitikv on Kubernetes: an operator for clusters that are declared as a custom resource.

    names       rules for the names of clusters, namespaces and images
    spec        the spec of the custom resource: a ClusterSpec, and the resources of the Pods
    resource    the definition of the custom resource, with its schema
    manifests   what an administrator applies: the definition, the operator's permissions, the operator
    fields      the standard fields of Kubernetes objects
    objects     the Pod, volume claim and Service of a cluster's nodes
    problems    why a Pod cannot run
    observed    from what Kubernetes and the placement driver report to a ClusterState
    rollout     the next step: that of ``reconcile.plan``, or the replacement of an outdated Pod
    status      the resource's status, with its conditions
    api         the few calls of the Kubernetes API that steps need
    driver      the placement driver's requests
    look        one reconciliation: observe a cluster, and take the step that follows
    operator    repeats this for each cluster, on kopf

All but the last four are pure.

Stores are single Pods, not a StatefulSet: a StatefulSet always removes the Pod with the highest number,
but here any store may have to go, because it is lost or has been drained.
"""
