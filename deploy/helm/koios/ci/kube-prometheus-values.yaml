# In place of the Prometheus of kube-prometheus, in its namespace.
operatorObjects: {enabled: true, readSecrets: true}
serviceMonitor: {enabled: true}
scrape: {self: false, annotatedPods: false}
mixin: {dashboards: true}
prometheusSpec: {evaluationInterval: 30s, serviceDiscoveryRole: EndpointSlice}
config:
  alerting:
    alertmanagers:
      - dns_sd_configs:
          - {names: [alertmanager-operated], type: A, port: 9093}
