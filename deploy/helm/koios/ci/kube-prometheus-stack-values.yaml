# In place of the Prometheus of kube-prometheus-stack, in its namespace. Here the release of the stack is named "monitoring".
operatorObjects: {enabled: true, readSecrets: true, selector: release=monitoring}
serviceMonitor: {enabled: true, labels: {release: monitoring}}
scrape: {self: false, annotatedPods: false}
mixin: {dashboards: true}
retention: 10d
config:
  global: {evaluation_interval: 30s}
  alerting:
    alertmanagers:
      - dns_sd_configs:
          - {names: [alertmanager-operated], type: A, port: 9093}

# Replace this example by what your values of the stack have under prometheus.prometheusSpec.
prometheusSpec:
  externalLabels: {cluster: production}
  serviceDiscoveryRole: EndpointSlice
  podMonitorSelectorNilUsesHelmValues: false
  scrapeClasses:
    - name: default
      default: true
      attachMetadata: {node: true}
      relabelings:
        - {action: Replace, sourceLabels: [__meta_kubernetes_pod_node_name], regex: (.+), targetLabel: node}
  # remoteWrite:
  #   - url: https://metrics.example.com/api/v1/write
  #     basicAuth:
  #       username: {name: remote-write, key: username}
  #       password: {name: remote-write, key: password}
