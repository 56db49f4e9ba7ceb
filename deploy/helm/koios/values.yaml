replicas: 3

image:
  repository: koios      # where you pushed the image of `deploy/build image`
  tag: ""                # default: the appVersion of the chart
  pullPolicy: IfNotPresent
imagePullSecrets: []
fullnameOverride: ""

# The content of prometheus.yml, as a mapping or as text (`config: |`, --set-file). Text reaches the pods unchanged.
# A change restarts the pods, one at a time.
config:
  global:
    scrape_interval: 30s
# Rule files by name, e.g. {my-rules.yml: {groups: [...]}}, or as text.
ruleFiles: {}
# URLs, in addition to `alerting` of `config`. dns+http://alertmanager-operated:9093 means all pods of that headless Service.
alertmanagers: []

# A Job that checks the new flags and files with the new image, before Helm changes anything.
configCheck:
  enabled: true
  podAnnotations: {}     # in addition to those of the nodes
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {cpu: 1, memory: 512Mi}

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

grafana:
  namespace: ""          # of the ConfigMaps with dashboards and data source; default: that of the release
  # A ConfigMap with the label grafana_datasource. Further keys are those of Grafana, e.g. name, isDefault and jsonData.
  datasource:
    enabled: false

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
  # Credentials, unless the service account has a workload identity.
  envSecret: ""          # a Secret whose keys become variables, e.g. AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
  googleKey:             # a Secret with the JSON key of a Google service account
    secret: ""
    key: key.json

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
externalUrl: ""          # for links in alerts; a proxy must remove its path from requests. Default: the host of the Ingress

# Koios has no login by default, so all who reach these routes can read and write.
ingress:
  enabled: false
  className: ""
  hosts: []              # e.g. [metrics.example.org]
  tlsSecret: ""
  paths: [/]             # e.g. only [/api/v1/write]
  pathType: Prefix
  annotations: {}
# A route of the Gateway API. If externalUrl has a path, the route expects it before `paths`, and removes it.
httpRoute:
  enabled: false
  parentRefs: []         # e.g. [{name: public, namespace: gateways}]
  hostnames: []
  paths: [/]
  filters: []
  timeouts: {}           # e.g. {request: 130s}
  annotations: {}

# Queries between clusters, with mutual TLS.
sites:
  tlsSecret: ""          # a Secret with tls.crt, tls.key and ca.crt
  serve: false           # a Service for other sites; every client of gRPC then needs a certificate of that CA
  service:
    type: LoadBalancer
    port: 10901
    annotations: {}
    loadBalancerSourceRanges: []
  endpoints: []          # the sites to query, e.g. [{address: "eu.example.org:10901"}]; also serverName
  localRules: null       # true: rules read only this release. false: all sites. null: only this release if it has data of its own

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

# For about 400,000 scraped series on three nodes, as extrapolated in docs/operate/sizing.md.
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
