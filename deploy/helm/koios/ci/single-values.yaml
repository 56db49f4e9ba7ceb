# One pod without a volume, with rights in its own namespace only.
replicas: 1
persistence: {enabled: false}
rbac: {clusterWide: false}
podDisruptionBudget: {enabled: false}
antiAffinity: none
retention: 2d
