apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# The kubelet exits instead of changing a kernel parameter.
protectKernelDefaults: true
# Anonymous requests are safe only because the container has no network.
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
clusterDNS: [10.200.0.1]
clusterDomain: cluster.local
resolvConf: ""
failSwapOn: false
failCgroupV1: false
oomScoreAdj: 0
volumePluginDir: /var/lib/flex
# Images cannot be pulled again, and measuring disk usage costs CPU time.
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 10Mi}
localStorageCapacityIsolation: false
volumeStatsAggPeriod: 1h
