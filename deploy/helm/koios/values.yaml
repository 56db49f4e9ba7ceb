replicas: 3

image:
  repository: koios      # where you pushed the image of `deploy/build image`
  tag: ""                # default: the appVersion of the chart
  pullPolicy: IfNotPresent
imagePullSecrets: []
fullnameOverride: ""

# The content of prometheus.yml. A change restarts the pods, one at a time.
config:
  global:
    scrape_interval: 30s
# Rule files by name, e.g. {my-rules.yml: {groups: [...]}}, or as text.
ruleFiles: {}

# Jobs that the chart adds to `config`.
scrape:
  self: true             # the pods of this release, as job "koios"
  annotatedPods: true    # pods with prometheus.io/scrape: "true"; also prometheus.io/port, path and scheme

# Read the PrometheusRule, ServiceMonitor, PodMonitor, Probe and ScrapeConfig objects of the Prometheus operator.
operatorObjects:
  enabled: false
  namespaces: []         # default: all that rbac.clusterWide allows
  selector: ""           # by label, e.g. release=monitoring
  readSecrets: false     # for objects that refer to credentials; allows reading all Secrets of these namespaces

# Settings of the operator's Prometheus object, written as under prometheus.prometheusSpec of kube-prometheus-stack:
# intervals, limits, externalLabels, serviceDiscoveryRole, scrapeClasses, selectors, remoteWrite, additionalScrapeConfigs
# and more. values.schema.json lists all. They win over `config`, and their lists are added to those of `config`.
prometheusSpec: {}

mixin:
  rules: true            # alerts and recording rules for Koios itself
  dashboards: false      # a ConfigMap with the label grafana_dashboard, for the sidecar of Grafana

persistence:
  enabled: true
  size: 50Gi
  storageClass: ""       # default: that of the cluster
retention: ""            # without an object store; default 15d

# An object store in the format of Thanos: `config`, or a Secret that has it under `key`.
objectStore:
  config: {}
  existingSecret: ""
  key: objstore.yml

cluster:
  name: ""               # default: "default"
  # A Secret with the key "secret". Default: generated once. Needed with `helm template` and Argo CD,
  # which would generate another one each time.
  existingSecret: ""
  zones: true            # the zone of a pod is the label topology.kubernetes.io/zone of its node

rbac:
  create: true
  clusterWide: true      # false: only the namespace of the release
  # Allow scraping kubelets through the API server (nodes/proxy). That also allows running commands in all pods, so "auto"
  # allows it only if a job of the configuration has a path below /api/v1/nodes/.
  nodeProxy: auto        # auto, true or false
  extraRules: []         # further rules for the role of discovery, e.g. for a target behind kube-rbac-proxy
serviceAccount:
  create: true
  name: ""
  annotations: {}

service:
  type: ClusterIP
  port: 9090
  annotations: {}
externalUrl: ""          # for links in alerts; a proxy must remove its path from requests

# For another Prometheus that watches Koios.
serviceMonitor:
  enabled: false
  labels: {}

# Lets only pods of this release reach the ports for gossip and gRPC.
networkPolicy:
  enabled: false
  grpcFrom: []           # further peers, e.g. a Thanos querier

podDisruptionBudget:
  enabled: true
# An upper limit. A restart takes seconds; a pod that is scaled away without an object store copies its blocks first.
terminationGracePeriodSeconds: 3600
minReadySeconds: 10

resources:
  requests: {cpu: 250m, memory: 1Gi}

antiAffinity: preferred  # one pod for each Kubernetes node: preferred, required or none
affinity: {}             # merged with antiAffinity
topologySpreadConstraints: []   # default: evenly over the zones, if possible
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}

# With TLS or logins on the HTTP port: fields for the httpGet of the probes, e.g. {scheme: HTTPS}, and flags for
# `koios cluster safe-to-stop`, e.g. [--url=https://localhost:9090].
probeHttpGet: {}
preStopArgs: []

extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
